/**
 * Cuts a stream of bytes into lines without copying what arrived whole.
 *
 * The stream is UTF-8, or UTF-16 with a byte order mark; lines are UTF-8.
 * `line-endings.ts` says what ends a line; the last one may end with the stream. A
 * line longer than `bytesMax` is reported once and skipped: no more than
 * `bytesMax` bytes of it are ever held.
 */
import { skipByteOrderMarks, Utf8Stream } from '../../std/json/encoding.ts'
import { LineEndingNormalizer } from './line-endings.ts'

const lineFeed = 0x0a
/** What is kept of a line that is too long: enough to tell what kind of text it is. */
const headBytesMax = 64

export class LineSplitter {
  /** After `next` or `finish` gave 'line': where it is. After 'too-long': where its first bytes are. */
  bytes: Buffer = Buffer.alloc(0)
  start = 0
  end = 0
  readonly #bytesMax: number
  readonly #utf8 = new Utf8Stream()
  readonly #lineEndings = new LineEndingNormalizer()
  #chunk: Buffer = Buffer.alloc(0)
  #offset = 0
  #carry: Buffer[] = []
  #carryBytes = 0
  #skipping = false

  constructor(bytesMax: number) {
    this.#bytesMax = bytesMax
  }

  /** Gives the next bytes; only after `next` gave 'more'. */
  feed(chunk: Buffer): void {
    this.#chunk = this.#lineEndings.feed(this.#utf8.feed(chunk))
    this.#offset = 0
  }

  next(): 'line' | 'too-long' | 'more' {
    for (;;) {
      const lineFeedAt = this.#chunk.indexOf(lineFeed, this.#offset)
      if (lineFeedAt < 0) return this.#carryOver()
      const from = this.#offset
      this.#offset = lineFeedAt + 1
      if (this.#skipping) {
        this.#skipping = false
        continue
      }
      if (this.#carryBytes + lineFeedAt - from > this.#bytesMax) {
        this.#cutHead(this.#chunk.subarray(from, lineFeedAt))
        return 'too-long'
      }
      this.#cut(from, lineFeedAt)
      return 'line'
    }
  }

  /** What is left when the stream has ended. */
  finish(): 'line' | 'more' {
    const rest = this.#utf8.finish()
    if (this.#skipping || this.#carryBytes + rest.length === 0) return 'more'
    this.#carry.push(rest)
    this.#carryBytes += rest.length
    this.#cut(this.#chunk.length, this.#chunk.length)
    return 'line'
  }

  /** The line without white space at its end, and without a byte order mark: each of several joined files may have one. */
  text(): Buffer {
    const { bytes } = this
    const start = skipByteOrderMarks(bytes, this.start, this.end)
    let { end } = this
    while (end > start && isBlank(bytes[end - 1])) end -= 1
    return bytes.subarray(start, end)
  }

  /** Keeps the part of a line that the next chunk goes on with. */
  #carryOver(): 'too-long' | 'more' {
    const part = this.#chunk.subarray(this.#offset)
    this.#offset = this.#chunk.length
    if (this.#skipping || part.length === 0) return 'more'
    if (this.#carryBytes + part.length > this.#bytesMax) {
      this.#cutHead(part)
      this.#skipping = true
      return 'too-long'
    }
    this.#carry.push(part)
    this.#carryBytes += part.length
    return 'more'
  }

  #cut(from: number, to: number): void {
    if (this.#carryBytes === 0) {
      this.bytes = this.#chunk
      this.start = from
      this.end = to
      return
    }
    this.#carry.push(this.#chunk.subarray(from, to))
    this.bytes = Buffer.concat(this.#carry)
    this.start = 0
    this.end = this.bytes.length
    this.#clearCarry()
  }

  #cutHead(part: Buffer): void {
    this.bytes = Buffer.concat([...this.#carry, part], Math.min(this.#bytesMax, headBytesMax))
    this.start = 0
    this.end = this.bytes.length
    this.#clearCarry()
  }

  #clearCarry(): void {
    this.#carry = []
    this.#carryBytes = 0
  }
}

function isBlank(byte: number | undefined): boolean {
  return byte === 0x20 || byte === 0x0d || byte === 0x09
}
