/**
 * Predicts the text that a JSON column returns. A column either keeps the written text, or parses it and prints it again.
 * The prediction covers what `JSON.stringify` writes and what the column has returned, except for unusual numbers.
 */
import { type NonNull, unknown, type ValueType } from '../table-contract.ts'
import { text } from './value-types.ts'

/** MariaDB refuses 32 levels, and the other engines allow more. */
const depthMax = 31
/** Printing a longer text takes about as long as a round trip. A key of this length also fits MySQL's 65,535 bytes. */
const printedLengthMax = 20_000
const tokens = /"[^"\\]*(?:\\.[^"\\]*)*"|[-\d][\d.eE+-]*|[[\]{}]/g

/** Parses the text, unless an engine may refuse it, or `isPlain` refuses one of its strings or numbers. */
function parse(json: string, isPlain: (token: string) => boolean): unknown {
  let parsed: unknown
  try {
    parsed = JSON.parse(json)
  } catch {
    return unknown
  }
  let depth = 0
  for (const token of json.match(tokens) ?? []) {
    if (token === '[' || token === '{') depth++
    else if (token === ']' || token === '}') depth--
    else if (!isPlain(token)) return unknown
    if (depth > depthMax) return unknown
  }
  return parsed
}

/** An engine may refuse the escape of a zero, of half a surrogate pair, or of a character that its encoding lacks. */
const hasPlainEscapes = (token: string): boolean => !token.includes('\\u') || !/\\u(?!00[01])|\\u0000/.test(token.replaceAll('\\\\', ''))

/** Creates the type of a column that checks a text of the type `base`, and keeps it: `json` on PostgreSQL and MariaDB. */
export const verbatimJson = (base: ValueType): ValueType => ({
  ...base,
  store: (value) => (typeof value === 'string' && parse(value, hasPlainEscapes) !== unknown ? base.store(value) : unknown),
})

/**
 * Creates the type of PostgreSQL's `jsonb` or MySQL's `json`, which print alike. `digitsMax` is the number of digits that
 * the engine is certain to keep in a number.
 */
export function printedJson(lengthMax = printedLengthMax, digitsMax = Number.POSITIVE_INFINITY): ValueType {
  const base = text(Math.min(lengthMax, printedLengthMax))
  const isPlainNumber = (token: string): boolean =>
    String(Number(token)) === token && !token.includes('e') && token.replace(/\D/g, '').length <= digitsMax
  const isPlain = (token: string): boolean => (token.startsWith('"') ? hasPlainEscapes(token) : isPlainNumber(token))
  // A write is predicted several times in a row.
  let last: readonly [written: NonNull, stored: string | typeof unknown] = ['', unknown]
  const store: ValueType['store'] = (value) => {
    if (value === last[0]) return last[1]
    const parsed = typeof value === 'string' && base.store(value) !== unknown ? parse(value, isPlain) : unknown
    last = [value, parsed === unknown ? unknown : print(parsed)]
    return last[1]
  }
  return { store, fold: () => null }
}

/** Prints a space after each comma and colon. Keys are ordered by their length in bytes, and then by their bytes. */
function print(value: unknown): string {
  if (typeof value !== 'object' || value === null) return JSON.stringify(value)
  if (Array.isArray(value)) return `[${value.map(print).join(', ')}]`
  const members = Object.entries(value).map(([key, each]) => ({ key: Buffer.from(key), text: `${JSON.stringify(key)}: ${print(each)}` }))
  members.sort((a, b) => a.key.length - b.key.length || a.key.compare(b.key))
  return `{${members.map((member) => member.text).join(', ')}}`
}
