/**
 * Reads JSON that people and other programs wrote. What is not JSON is refused
 * with the fault, its line and column, and the remedy; it is never repaired.
 * The fault is looked for only after `JSON.parse` or `isUtf8` has refused.
 */
import { isUtf8 } from 'node:buffer'
import { signatureFault, utf8Fault } from './encoding.ts'
import { HeadraceError } from '../errors/errors.ts'
import { errorMessage } from '../errors/thrown.ts'
import { findJsonSyntaxError } from './json-syntax-error.ts'

export interface JsonSource {
  /** Begins the message: 'The body'. */
  readonly name: string
  /** The number of the line, when the text is one line of many. */
  readonly line?: number
  /** The remedy for several values in one text, where there is a better one than to keep one. */
  readonly severalRemedy?: string
}

/** The text of bytes that must be UTF-8. Throws 'body-not-json'. */
export function decodeUtf8(bytes: Buffer, source: JsonSource): string {
  checkUtf8(bytes, source)
  return bytes.toString('utf8')
}

/** Throws 'body-not-json'. */
export function checkUtf8(bytes: Buffer, source: JsonSource): void {
  if (isUtf8(bytes)) return
  const fault = signatureFault(bytes) ?? utf8Fault(bytes)
  throw notJsonError(source, bytes.toString('utf8', 0, fault?.at ?? 0), fault?.what ?? 'it is not UTF-8', fault?.remedy ?? 'Use UTF-8.')
}

/** Parses a text, which may begin with a byte order mark. Throws 'body-not-json'. */
export function parseJson(input: string, source: JsonSource): unknown {
  const text = input.charCodeAt(0) === 0xfeff ? input.replace(/^\ufeff+/, '') : input
  try {
    return JSON.parse(text)
  } catch (error) {
    const signature = signatureFault(Buffer.from(text.slice(0, 4)))
    if (signature !== null) throw notJsonError(source, '', signature.what, signature.remedy)
    const fault = findJsonSyntaxError(text)
    // JSON that the engine cannot hold.
    if (fault === null) throw new HeadraceError('body-not-json', `${source.name} cannot be read: ${errorMessage(error)}`)
    const remedy = fault.kind === 'several' ? (source.severalRemedy ?? fault.remedy) : fault.remedy
    throw notJsonError(source, text.slice(0, fault.at), fault.what, remedy)
  }
}

/** `before` is the text up to the fault. Lines and columns count from 1, and columns count characters. */
function notJsonError(source: JsonSource, before: string, what: string, remedy: string): HeadraceError {
  let line = source.line ?? 1
  let column = 1
  for (let at = 0; at < before.length; at++) {
    const code = before.charCodeAt(at)
    if (source.line === undefined && (code === 0x0a || (code === 0x0d && before[at + 1] !== '\n'))) {
      line += 1
      column = 1
    } else if (code < 0xdc00 || code > 0xdfff) column += 1
  }
  return new HeadraceError('body-not-json', `${source.name} is not JSON at line ${line}, column ${column}: ${what}. ${remedy}`)
}
