/**
 * Parses JSON that was written by people or by other programs. Invalid JSON is never repaired. It is refused with a
 * message that gives the error, its line and column, and the remedy. The error is located only after `JSON.parse` or
 * `isUtf8` has rejected the input.
 *
 * The exported functions throw 'body-not-json'.
 */
import { isUtf8 } from 'node:buffer'
import { signatureFault, utf8Fault } from './encoding.ts'
import { HeadraceError } from '../errors/errors.ts'
import { errorMessage } from '../errors/thrown-values.ts'
import { findJsonSyntaxError } from './json-syntax-error.ts'

export interface JsonSource {
  /** The name of the input, which starts the error message, for example 'The body'. */
  readonly name: string
  /** The line number, if the text is one line of a larger input. */
  readonly line?: number
  /** The advice if the text contains several JSON values. Default: to keep only one value. */
  readonly severalRemedy?: string
}

export function decodeUtf8(bytes: Buffer, source: JsonSource): string {
  checkUtf8(bytes, source)
  return bytes.toString('utf8')
}

export function checkUtf8(bytes: Buffer, source: JsonSource): void {
  if (isUtf8(bytes)) return
  const fault = signatureFault(bytes) ?? utf8Fault(bytes)
  throw notJsonError(source, bytes.toString('utf8', 0, fault?.at ?? 0), fault?.what ?? 'it is not UTF-8', fault?.remedy ?? 'Use UTF-8.')
}

/** The text may begin with a byte order mark. */
export function parseJson(input: string, source: JsonSource): unknown {
  const text = input.charCodeAt(0) === 0xfeff ? input.replace(/^\ufeff+/, '') : input
  try {
    return JSON.parse(text)
  } catch (error) {
    const signature = signatureFault(Buffer.from(text.slice(0, 4)))
    if (signature !== null) throw notJsonError(source, '', signature.what, signature.remedy)
    const fault = findJsonSyntaxError(text)
    // The syntax is valid, but the value exceeds a limit of the JavaScript engine.
    if (fault === null) throw new HeadraceError('body-not-json', `${source.name} cannot be read: ${errorMessage(error)}`)
    const remedy = fault.kind === 'several' ? (source.severalRemedy ?? fault.remedy) : fault.remedy
    throw notJsonError(source, text.slice(0, fault.at), fault.what, remedy)
  }
}

/** `before` is the text that precedes the error. Lines and columns start at 1, and columns count characters. */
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
