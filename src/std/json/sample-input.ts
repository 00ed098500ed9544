/**
 * Builds an input that matches a JSON Schema, for an example that the user can copy. This is not a general data
 * generator. It always picks the simplest value of each type.
 */
type Schema = Readonly<Record<string, unknown>>

/** Values that are nested deeper become null. */
const depthMax = 5

const samplesByFormat = new Map<unknown, string>([
  ['date', '2030-01-31'],
  ['date-time', '2030-01-31T12:00:00Z'],
  ['email', 'ann@example.com'],
  ['uri', 'https://example.com/'],
  ['uuid', '7c9e6679-7425-40de-944b-e07fc1f90ae7'],
])

export function sampleInput(schema: unknown, name = 'value', depth = 0): unknown {
  if (typeof schema !== 'object' || schema === null || depth > depthMax) return null
  const { const: constant, default: defaultValue, examples, enum: choices, anyOf, oneOf } = schema as Schema
  if (constant !== undefined) return constant
  if (defaultValue !== undefined) return defaultValue
  if (Array.isArray(examples) && examples.length > 0) return examples[0]
  if (Array.isArray(choices) && choices.length > 0) return choices[0]
  const variants = anyOf ?? oneOf
  if (Array.isArray(variants)) return sampleInput(variants[0], name, depth)
  return sampleOfType(schema as Schema, name, depth)
}

function sampleOfType(schema: Schema, name: string, depth: number): unknown {
  const { type, minimum, maximum, exclusiveMinimum, minLength, maxLength, properties, required, items, minItems } = schema
  switch (Array.isArray(type) ? type[0] : type) {
    case 'object': {
      const requiredNames = new Set(Array.isArray(required) ? (required as string[]) : [])
      const members = Object.entries((properties ?? {}) as Schema).filter(([member]) => requiredNames.has(member))
      return Object.fromEntries(members.map(([member, memberSchema]) => [member, sampleInput(memberSchema, member, depth + 1)]))
    }
    case 'array':
      return typeof minItems === 'number' && minItems > 0 ? [sampleInput(items, name, depth + 1)] : []
    case 'integer':
    case 'number':
      return sampleNumber(minimum ?? (typeof exclusiveMinimum === 'number' ? exclusiveMinimum + 1 : undefined), maximum)
    case 'boolean':
      return true
    case 'null':
      return null
    default:
      return samplesByFormat.get(schema['format']) ?? sampleText(name, minLength, maxLength)
  }
}

function sampleNumber(minimum: unknown, maximum: unknown): number {
  const low = typeof minimum === 'number' && minimum > Number.MIN_SAFE_INTEGER ? minimum : 1
  return typeof maximum === 'number' ? Math.min(Math.max(low, 1), maximum) : Math.max(low, 1)
}

/** Returns a sample string that is derived from the field's name, such as "sku-1" for the field `sku`. */
function sampleText(name: string, minLength: unknown, maxLength: unknown): string {
  const text = `${name.toLowerCase().replace(/[^a-z0-9]+/g, '-')}-1`
  const padded = typeof minLength === 'number' ? text.padEnd(minLength, '1') : text
  return typeof maxLength === 'number' ? padded.slice(0, maxLength) : padded
}
