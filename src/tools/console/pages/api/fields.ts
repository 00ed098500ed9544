/** Turns the JSON Schema of an input into the fields of a form, and the texts of these fields into an input. */
import { sampleInput } from '../../../../std/json/sample-input.ts'

export type Schema = Readonly<Record<string, unknown>>

export interface Field {
  /** The names of the members that lead to the value. Empty if the field is the whole input. */
  readonly path: readonly string[]
  /** A value that is no text, number or choice is entered as JSON. */
  readonly kind: 'text' | 'number' | 'choice' | 'json'
  /** The JSON text of each choice. */
  readonly choices: readonly string[]
  readonly isRequired: boolean
  /** If true, an empty field that is required stands for null. */
  readonly isNullable?: boolean
  /** The type and the bounds, in a few words. */
  readonly hint: string
  readonly description: string | null
  /** The text with which the field starts. */
  readonly sample: string
}

const depthMax = 3

export function fieldsOf(schema: Schema, path: readonly string[] = [], isRequired = true): Field[] {
  const [variant, ...others] = variantsOf(schema).filter(({ type }) => type !== 'null')
  if (variant !== undefined && others.length === 0 && variant['type'] !== 'object') {
    const { anyOf: _anyOf, oneOf: _oneOf, ...common } = schema
    return fieldsOf({ ...common, ...variant }, path, isRequired).map((field) => ({
      ...field,
      isNullable: true,
      hint: `${field.hint}, or null`,
    }))
  }
  const { type, properties, required, description } = schema
  const members = Object.entries((properties ?? {}) as Record<string, Schema>)
  const isRequiredMember = (name: string): boolean => Array.isArray(required) && required.includes(name)
  // An optional object is one field, because an empty field then clearly leaves the whole object out.
  if (type === 'object' && isRequired && path.length < depthMax && (members.length > 0 || (path.length === 0 && properties !== undefined)))
    return members.flatMap(([name, member]) => fieldsOf(member, [...path, name], isRequiredMember(name)))
  const values = type === 'boolean' ? [true, false] : 'const' in schema ? [schema['const']] : schema['enum']
  const choices = Array.isArray(values) ? values.map((value) => JSON.stringify(value)) : []
  const kind = choices.length > 0 ? 'choice' : type === 'string' ? 'text' : type === 'number' || type === 'integer' ? 'number' : 'json'
  const isUnknown = Object.keys(schema).length === 0
  const sample = isRequired ? textOf({ kind }, isUnknown && path.length === 0 ? {} : sampleInput(schema, path.at(-1))) : ''
  return [
    { path, kind, choices, isRequired, hint: hintOf(schema), description: typeof description === 'string' ? description : null, sample },
  ]
}

const variantsOf = ({ type, anyOf, oneOf }: Schema): readonly Schema[] =>
  Array.isArray(type) ? type.map((each: unknown) => ({ type: each })) : ((anyOf ?? oneOf ?? []) as Schema[])

/** Writes the type of a value briefly, as TypeScript would. */
function shapeOf(schema: Schema, depth = 0): string {
  const { type, properties, items } = schema
  const inner = (member: unknown): string => shapeOf((member ?? {}) as Schema, depth + 1)
  if (variantsOf(schema).length > 0)
    return variantsOf(schema)
      .map((variant) => shapeOf(variant, depth))
      .join(' | ')
  if ('const' in schema) return JSON.stringify(schema['const'])
  if (type === 'array') return `${inner(items)}[]`
  if (properties === undefined || depth >= 2) return typeof type === 'string' ? type : 'JSON'
  return `{ ${Object.entries(properties as Schema)
    .map(([name, member]) => `${name}: ${inner(member)}`)
    .join(', ')} }`
}

function hintOf(schema: Schema): string {
  const { format, minimum, maximum, exclusiveMinimum, default: fallback } = schema
  const isBound = (value: unknown): value is number => typeof value === 'number' && Math.abs(value) < Number.MAX_SAFE_INTEGER
  const words = [
    shapeOf(schema),
    format,
    isBound(minimum) && `at least ${minimum}`,
    isBound(exclusiveMinimum) && `above ${exclusiveMinimum}`,
    isBound(maximum) && `at most ${maximum}`,
    fallback !== undefined && `default ${JSON.stringify(fallback)}`,
  ]
  return words.filter(Boolean).join(', ')
}

function textOf({ kind }: Pick<Field, 'kind'>, value: unknown): string {
  if (value === undefined || (value === null && kind !== 'json')) return ''
  return kind === 'text' && typeof value === 'string' ? value : JSON.stringify(value)
}

/** Returns the texts that show an input in the fields. */
export function textsOf(fields: readonly Field[], input: unknown): string[] {
  const memberOf = (value: unknown, name: string): unknown =>
    typeof value === 'object' && value !== null && Object.hasOwn(value, name) ? (value as Schema)[name] : undefined
  return fields.map((field) => textOf(field, field.path.reduce(memberOf, input)))
}

export interface FormInput {
  readonly input: unknown
  /** For each field, why its text cannot be read, or null. */
  readonly problems: readonly (string | null)[]
}

/** An empty field is left out, unless it is a required text or stands for null. */
export function inputOf(fields: readonly Field[], texts: readonly string[]): FormInput {
  const root: Record<string, unknown> = { input: {} }
  const problems = fields.map((field, index) => {
    const text = texts[index] ?? ''
    const names = ['input', ...field.path]
    const parent = names.slice(0, -1).reduce((object, name) => {
      if (!Object.hasOwn(object, name)) define(object, name, {})
      return object[name] as Record<string, unknown>
    }, root)
    if (text === '' && field.isRequired && field.isNullable === true) {
      define(parent, names.at(-1) as string, null)
      return null
    }
    if (field.kind === 'text' ? text === '' && !field.isRequired : text.trim() === '') return null
    const value = parseText(field, text)
    if (value === undefined)
      return field.kind === 'number' ? 'Enter a number, such as 12 or 0.5.' : 'Enter JSON, such as ["a"] or {"a": 1}.'
    define(parent, names.at(-1) as string, value)
    return null
  })
  return { input: root['input'], problems }
}

/** An assignment would change the prototype if the name is `__proto__`. */
const define = (object: object, name: string, value: unknown): unknown =>
  Object.defineProperty(object, name, { value, enumerable: true, writable: true, configurable: true })

function parseText({ kind }: Field, text: string): unknown {
  if (kind === 'text') return text
  if (kind === 'number')
    return /^[+-]?(\d+\.?\d*|\.\d+)(e[+-]?\d+)?$/i.test(text.trim()) && Number.isFinite(Number(text)) ? Number(text) : undefined
  try {
    return JSON.parse(text)
  } catch {
    return undefined
  }
}
