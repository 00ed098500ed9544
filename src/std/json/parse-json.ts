/**
 * Decodes and parses JSON that people or other programs wrote. Invalid input is never repaired.
 *
 * Both functions accept a byte order mark, and throw 'body-not-json'. `name` starts the error message, for example
 * 'The body'. The errors reach logs and dead letters, so they never contain any of the input.
 */
import { HeadraceError } from '../errors/errors.ts'
import { errorMessage } from '../errors/thrown-values.ts'

const decoder = new TextDecoder('utf-8', { fatal: true })

export function decodeUtf8(bytes: Uint8Array, name: string): string {
  try {
    return decoder.decode(bytes)
  } catch {
    throw new HeadraceError('body-not-json', `${name} is not UTF-8. Save it as uncompressed text in UTF-8.`)
  }
}

export function parseJson(text: string, name: string): unknown {
  try {
    return JSON.parse(text.replace(/^\ufeff/, ''))
  } catch (error) {
    // V8's message may quote the input, so only its position is passed on, and the error does not become the cause.
    const position = / at position \d+(?= \(line \d+ column \d+\)$)/.exec(errorMessage(error))?.[0] ?? ''
    throw new HeadraceError('body-not-json', `${name} is not JSON${position}.`)
  }
}
