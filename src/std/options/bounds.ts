/**
 * Validates the numeric options that a caller may set, and checks for unknown option names. Numeric options are
 * declared in tables, which define the type, default, allowed range and documentation of each option.
 *
 * Each check throws 'option-invalid', unless its comment names another code.
 */
import { HeadraceError } from '../errors/errors.ts'
import { findUnknownName, unknownNameMessage } from './option-names.ts'

interface Bound {
  readonly default: number
  readonly min: number
  readonly max: number
  /** If true, the value does not have to be an integer. */
  readonly fractions?: boolean | undefined
}

export interface NumberOption extends Bound {
  /** The description of the option in the documentation. */
  readonly about: string
}

export function numberOption(defaultValue: number, min: number, max: number, description: string): NumberOption {
  return { default: defaultValue, min, max, about: description }
}

/** Returns a value for every option in `table`: from `options`, or else from `defaults`, or else the table's own default. */
export function checkBounds<Name extends string>(
  table: { readonly [K in Name]: Bound },
  options: { readonly [K in NoInfer<Name>]?: number | undefined },
  defaults: { readonly [K in NoInfer<Name>]?: number } = {},
): { readonly [K in Name]: number } {
  const bounds = {} as Record<Name, number>
  for (const name of Object.keys(table) as Name[]) {
    const { default: defaultValue, min, max, fractions = false } = table[name]
    const value = options[name] ?? defaults[name] ?? defaultValue
    if (fractions) checkNumber(name, value, min, max)
    else checkInteger(name, value, min, max)
    bounds[name] = value
  }
  return Object.freeze(bounds)
}

export function checkOrder<Name extends string>(bounds: { readonly [K in Name]: number }, low: NoInfer<Name>, high: NoInfer<Name>): void {
  if (bounds[low] <= bounds[high]) return
  throw new HeadraceError('option-invalid', `${high} (${bounds[high]}) must be at least ${low} (${bounds[low]}).`)
}

/** Throws 'option-unknown' with the most similar known name. `accepted` may add internal options, which are never suggested. */
export function checkNames(owner: string, options: object, known: readonly string[], accepted: readonly string[] = known): void {
  const name = findUnknownName(options, accepted)
  if (name === undefined) return
  throw new HeadraceError('option-unknown', unknownNameMessage(owner, name, known), { details: { option: name, known } })
}

export function checkInteger(name: string, value: unknown, min: number, max: number): asserts value is number {
  if (!Number.isSafeInteger(value) || !isInRange(value, min, max)) throw outOfRangeError('whole number', name, value, min, max)
}

function checkNumber(name: string, value: unknown, min: number, max: number): asserts value is number {
  if (!isInRange(value, min, max)) throw outOfRangeError('number', name, value, min, max)
}

const isInRange = (value: unknown, min: number, max: number): boolean => typeof value === 'number' && value >= min && value <= max

function outOfRangeError(kind: string, name: string, value: unknown, min: number, max: number): HeadraceError {
  const found = typeof value === 'number' ? String(value) : typeof value
  return new HeadraceError('option-invalid', `${name} must be a ${kind} from ${min} to ${max}, not ${found}.`, {
    details: { option: name },
  })
}

export function checkBoolean(name: string, value: unknown): asserts value is boolean {
  if (typeof value === 'boolean') return
  throw new HeadraceError('option-invalid', `${name} must be true or false, not ${typeof value}.`, { details: { option: name } })
}
