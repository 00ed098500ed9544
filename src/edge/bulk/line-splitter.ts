/**
 * Splits a byte stream into lines. A line that lies within a single chunk is not copied.
 *
 * The stream is UTF-8, or UTF-16 with a byte order mark. The lines are always UTF-8. `line-ending-normalizer.ts` defines the line
 * endings, and the last line does not need one.
 *
 * A line longer than `bytesMax` is reported once and then skipped. At most `bytesMax` bytes of such a line are ever
 * buffered.
 */
import { skipByteOrderMarks, Utf8Stream } from '../../std/json/encoding.ts'
import { LineEndingNormalizer } from './line-ending-normalizer.ts'

const lineFeed = 0x0a
/** This much of a line that is too long is retained, which is enough to detect the file's format. */
const headBytesMax = 64

export class LineSplitter {
  /**
   * After `next` or `finish` has returned 'line', the line is the range from `start` to `end` in this buffer. After
   * 'too-long', the range holds only the first bytes of the line.
   */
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

  /** The previous chunk must be used up, which is the case when `next` has returned 'more'. */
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

  /** Ends the stream. Returns 'line' if a last line without a line ending remains, and 'more' otherwise. */
  finish(): 'line' | 'more' {
    const rest = this.#utf8.finish()
    if (this.#skipping || this.#carryBytes + rest.length === 0) return 'more'
    this.#carry.push(rest)
    this.#carryBytes += rest.length
    this.#cut(this.#chunk.length, this.#chunk.length)
    return 'line'
  }

  /**
   * Removes trailing whitespace and leading byte order marks. If files were concatenated, any line can start with such
   * a mark.
   */
  text(): Buffer {
    const { bytes } = this
    const start = skipByteOrderMarks(bytes, this.start, this.end)
    let { end } = this
    while (end > start && isBlank(bytes[end - 1])) end -= 1
    return bytes.subarray(start, end)
  }

  /** Buffers the incomplete line at the end of the current chunk, so that the next chunk can complete it. */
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
