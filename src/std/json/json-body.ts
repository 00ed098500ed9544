/**
 * Reads a JSON text that a stranger wrote.
 *
 * - A byte order mark is dropped, and UTF-16 that has one is read. Other bytes
 *   that are not UTF-8 are refused: to replace them would change the input, and
 *   with it the meaning of a retry.
 * - Nesting is counted on the bytes, before anything is built, so that no
 *   text can exhaust the stack of what looks at the value later.
 * - `__proto__` as a key, and `prototype` inside of `constructor`, are refused:
 *   they poison prototypes as soon as somebody copies the value key by key.
 */
import { utf8Of } from './encoding.ts'
import { HeadraceError } from '../errors/errors.ts'
import { checkUtf8, type JsonSource, parseJson } from './json-input.ts'
import { jsonText } from './json-checks.ts'

const quote = 0x22
const backslash = 0x5c

/** Whether the JSON text from `start` to `end` nests deeper than `max` levels. Brackets inside strings do not count. */
export function isTooDeep(bytes: Uint8Array, start: number, end: number, max: number): boolean {
  // A text that nests n levels has at least n opening brackets and, to be whole, as many closing ones.
  if (end - start < 2 * max) return false
  let depth = 0
  for (let index = start; index < end; index++) {
    const byte = bytes[index] as number
    if (byte === quote) {
      index += 1
      while (index < end && bytes[index] !== quote) index += bytes[index] === backslash ? 2 : 1
    } else if (byte === 0x5b || byte === 0x7b) {
      depth += 1
      if (depth > max) return true
    } else if (byte === 0x5d || byte === 0x7d) {
      depth -= 1
    }
  }
  return false
}

/** Texts that may hold a forbidden key, written plainly or with escapes; all others need no second look. */
function mayHaveForbiddenKey(text: string): boolean {
  return text.includes('"__proto__"') || text.includes('"constructor"') || text.includes('\\u')
}

function hasForbiddenKey(value: unknown): boolean {
  const pending: unknown[] = [value]
  while (pending.length > 0) {
    const item = pending.pop()
    if (typeof item !== 'object' || item === null) continue
    if (Array.isArray(item)) {
      for (const child of item) pending.push(child)
      continue
    }
    for (const key of Object.keys(item)) {
      const child = (item as Record<string, unknown>)[key]
      if (key === '__proto__') return true
      if (key === 'constructor' && typeof child === 'object' && child !== null && Object.hasOwn(child, 'prototype')) return true
      pending.push(child)
    }
  }
  return false
}

const bodySource: JsonSource = {
  name: 'The body',
  severalRemedy: 'Send one value, or send many commands as application/x-ndjson.',
}

/** Bounds the work of `flatName`, which looks for each name in the rest of the text. */
const flatBytesMax = 512
const flatName = /"([A-Za-z]\w*)":(?!.*"\1":)/.source
const flatValue = /"[ !#-[\]-~]*"|0|-?[1-9]\d{0,14}|true|false|null/.source
/**
 * An object of ASCII texts, whole numbers, booleans and nulls, without white space, escapes or a name
 * that comes twice. No check has anything to find in it, and `jsonText` would write it as it is.
 */
const flatObject = new RegExp(`^\\{(?:${flatName}(?:${flatValue})(?:,(?=")|(?=\\}$)))+\\}$`)

/**
 * The JSON text of a body, as `jsonText` writes it. Throws as `parseBody` does.
 *
 * A flat object is only recognised, and parsed once, by the owner. To parse it and write
 * it again here is a tenth of what an order costs an edge.
 */
export function bodyText(bytes: Buffer, depthMax: number, source: JsonSource = bodySource): string {
  const text = bytes.length <= flatBytesMax ? bytes.toString('latin1') : ''
  return flatObject.test(text) ? text : jsonText(parseBody(utf8Of(bytes), depthMax, source))
}

/** Parses UTF-8: a body, or a line of one. Throws 'body-not-json', 'body-too-deep' and 'body-forbidden-key'. */
export function parseBody(bytes: Buffer, depthMax: number, source: JsonSource = bodySource): unknown {
  checkUtf8(bytes, source)
  if (isTooDeep(bytes, 0, bytes.length, depthMax))
    throw new HeadraceError(
      'body-too-deep',
      `The JSON is nested more than ${depthMax} levels deep. Flatten the document, or raise jsonDepthMax.`,
    )
  const text = bytes.toString('utf8')
  const value = parseJson(text, source)
  if (mayHaveForbiddenKey(text) && hasForbiddenKey(value)) throw new HeadraceError('body-forbidden-key')
  return value
}
