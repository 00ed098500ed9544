/**
 * Bounds that a caller may set: whole numbers within limits, in tables that give
 * type, default, check and documentation; and the check of the names of options.
 */
import { HeadraceError } from '../errors/errors.ts'
import { findUnknownName, unknownNameMessage } from './option-names.ts'

/** What is checked of a bound. */
interface Bound {
  readonly default: number
  readonly min: number
  readonly max: number
  /** Not only whole numbers. */
  readonly fractions?: boolean | undefined
}

export interface NumberOption extends Bound {
  /** For the documentation. */
  readonly about: string
}

export function numberOption(defaultValue: number, min: number, max: number, description: string): NumberOption {
  return { default: defaultValue, min, max, about: description }
}

/** Every bound of the table, as given, or by `defaults`, or by its own default. Throws 'option-invalid'. */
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

/** Throws 'option-invalid' when the lower of two bounds is above the higher. */
export function checkOrder<Name extends string>(bounds: { readonly [K in Name]: number }, low: NoInfer<Name>, high: NoInfer<Name>): void {
  if (bounds[low] <= bounds[high]) return
  throw new HeadraceError('option-invalid', `${high} (${bounds[high]}) must be at least ${low} (${bounds[low]}).`)
}

/**
 * Refuses a name that is not known, with the nearest one that is. Throws 'option-unknown'.
 * `accepted` may add internal options, which the message does not offer.
 */
export function checkNames(owner: string, options: object, known: readonly string[], accepted: readonly string[] = known): void {
  const name = findUnknownName(options, accepted)
  if (name === undefined) return
  throw new HeadraceError('option-unknown', unknownNameMessage(owner, name, known), { details: { option: name, known } })
}

/** Throws 'option-invalid', naming the option and its limits. */
export function checkInteger(name: string, value: unknown, min: number, max: number): asserts value is number {
  if (!Number.isSafeInteger(value) || !isInRange(value, min, max)) throw outOfRangeError('whole number', name, value, min, max)
}

/** As `checkInteger`, for a number that may have a fraction. */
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

/** Throws 'option-invalid' unless it is true or false. */
export function checkBoolean(name: string, value: unknown): asserts value is boolean {
  if (typeof value === 'boolean') return
  throw new HeadraceError('option-invalid', `${name} must be true or false, not ${typeof value}.`, { details: { option: name } })
}
