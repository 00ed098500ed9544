/**
 * Parses JSON from an untrusted client.
 *
 * - A byte order mark is removed. Input that is not UTF-8 is refused, because replacing invalid bytes would change the
 *   input, and so change which requests count as retries of the same command.
 * - The nesting depth is checked on the raw bytes before parsing, so that no input can overflow the stack of code that
 *   processes the value later.
 * - The key `__proto__`, and the key `prototype` inside `constructor`, are refused. They cause prototype pollution as
 *   soon as any code copies the value key by key.
 */
import { HeadraceError } from '../errors/errors.ts'
import { decodeUtf8, parseJson } from './parse-json.ts'
import { jsonText } from './json-checks.ts'

const quote = 0x22
const backslash = 0x5c

/** Brackets inside strings do not count. */
export function isTooDeep(bytes: Uint8Array, start: number, end: number, max: number): boolean {
  // A short text cannot be too deep: valid JSON with n levels has at least n opening and n closing brackets.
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

/** Checks the text for forbidden keys, literal or with escapes. Only if it may have one must the parsed value be searched. */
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

/** Returns the JSON text of a request body, in the form that `jsonText` produces. Throws the same errors as `parseBody`. */
export function bodyText(bytes: Buffer, depthMax: number): string {
  return jsonText(parseBody(bytes, depthMax))
}

/** Parses a body, or one line of a body. Throws 'body-not-json', 'body-too-deep' or 'body-forbidden-key'. */
export function parseBody(bytes: Buffer, depthMax: number, name = 'The body'): unknown {
  const text = decodeUtf8(bytes, name)
  if (isTooDeep(bytes, 0, bytes.length, depthMax))
    throw new HeadraceError(
      'body-too-deep',
      `The JSON is nested more than ${depthMax} levels deep. Flatten the document, or raise jsonDepthMax.`,
    )
  const value = parseJson(text, name)
  if (mayHaveForbiddenKey(text) && hasForbiddenKey(value)) throw new HeadraceError('body-forbidden-key')
  return value
}
