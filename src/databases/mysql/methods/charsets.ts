/**
 * Determines which characters a character set can encode. Depending on the server and the statement, an unsupported
 * character either becomes a question mark or makes the statement fail. So the server is queried once per character
 * set, and keys with unsupported characters are never sent.
 */
import type { Row } from '../../contract.ts'
import type { Quote } from './values.ts'

export type CanEncode = (text: string) => boolean

/** These sets need no query. Null means that the set can encode every character. */
const builtInCharsets: Readonly<Record<string, CanEncode | null>> = {
  ...Object.fromEntries(['utf8mb4', 'utf16', 'utf16le', 'utf32', 'gb18030', 'binary'].map((name) => [name, null])),
  ...Object.fromEntries(['utf8', 'utf8mb3', 'ucs2'].map((name) => [name, (text: string) => !/[\ud800-\udfff]/.test(text)])),
  ascii: (text) => !/[\u0080-\uffff]/.test(text),
}

/** Only the sets in `builtInCharsets` can encode characters beyond Unicode's Basic Multilingual Plane. */
const codePointsMax = 0x10000
const isSurrogate = (code: number): boolean => code >= 0xd800 && code <= 0xdfff

export class Charsets {
  readonly #quote: Quote
  readonly #encodabilityTests = new Map(Object.entries(builtInCharsets))

  constructor(quote: Quote) {
    this.#quote = quote
  }

  /** Returns null if the set can encode every character. */
  async canEncodeFor(charset: string, query: (text: string) => Promise<Row[]>): Promise<CanEncode | null> {
    const cached = this.#encodabilityTests.get(charset)
    if (cached !== undefined) return cached
    const allCharacters = Array.from({ length: codePointsMax }, (_, code) => (isSurrogate(code) ? '?' : String.fromCharCode(code))).join('')
    const [row] = await query(`select convert(convert(${this.#quote(allCharacters)} using ${charset}) using utf8mb4) as letters`)
    const roundTripped = String(row?.['letters'])
    const canEncode: CanEncode = (text) => {
      for (let at = 0; at < text.length; at++) if (roundTripped[text.charCodeAt(at)] === '?' && text[at] !== '?') return false
      return true
    }
    this.#encodabilityTests.set(charset, canEncode)
    return canEncode
  }
}
