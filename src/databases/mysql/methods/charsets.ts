/**
 * Which letters a character set has. The server turns the others into question
 * marks, or refuses the statement, depending on the server and the statement. So
 * it is asked once for each character set, and no such key is sent.
 */
import type { Row } from '../../contract.ts'
import type { Quote } from './values.ts'

export type Holds = (text: string) => boolean

/** Those that the server need not be asked for; null: it has every letter. */
const known: Readonly<Record<string, Holds | null>> = {
  ...Object.fromEntries(['utf8mb4', 'utf16', 'utf16le', 'utf32', 'gb18030', 'binary'].map((name) => [name, null])),
  ...Object.fromEntries(['utf8', 'utf8mb3', 'ucs2'].map((name) => [name, (text: string) => !/[\ud800-\udfff]/.test(text)])),
  ascii: (text) => !/[\u0080-\uffff]/.test(text),
}

/** No other character set has a letter beyond the first plane of Unicode. */
const lettersMax = 0x10000
const isSurrogate = (code: number): boolean => code >= 0xd800 && code <= 0xdfff

export class Charsets {
  readonly #quote: Quote
  readonly #known = new Map(Object.entries(known))

  constructor(quote: Quote) {
    this.#quote = quote
  }

  /** Null: it has every letter. */
  async holds(charset: string, ask: (text: string) => Promise<Row[]>): Promise<Holds | null> {
    const before = this.#known.get(charset)
    if (before !== undefined) return before
    const all = Array.from({ length: lettersMax }, (_, code) => (isSurrogate(code) ? '?' : String.fromCharCode(code))).join('')
    const [row] = await ask(`select convert(convert(${this.#quote(all)} using ${charset}) using utf8mb4) as letters`)
    const letters = String(row?.['letters'])
    const holds: Holds = (text) => {
      for (let at = 0; at < text.length; at++) if (letters[text.charCodeAt(at)] === '?' && text[at] !== '?') return false
      return true
    }
    this.#known.set(charset, holds)
    return holds
  }
}
