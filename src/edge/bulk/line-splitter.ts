/**
 * Splits a byte stream into lines at each line feed. The last line does not need one. The carriage return of a CRLF
 * stays in the line, where it is white space for JSON. A line that lies within a single chunk is not copied.
 *
 * A line longer than `bytesMax` is reported once and then skipped. At most `bytesMax` bytes of such a line are ever
 * buffered.
 */
const lineFeed = 0x0a
/** This much of a line that is too long is retained, which is enough to see how the line begins. */
const headBytesMax = 64

export class LineSplitter {
  /** The line that `next` or `finish` has found. After 'too-long', only the first bytes of the line. */
  line: Buffer = Buffer.alloc(0)
  readonly #bytesMax: number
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
    this.#chunk = chunk
    this.#offset = 0
  }

  next(): 'line' | 'too-long' | 'more' {
    for (;;) {
      const lineFeedAt = this.#chunk.indexOf(lineFeed, this.#offset)
      if (lineFeedAt < 0) return this.#carryOver()
      const part = this.#chunk.subarray(this.#offset, lineFeedAt)
      this.#offset = lineFeedAt + 1
      if (this.#skipping) {
        this.#skipping = false
        continue
      }
      if (this.#carryBytes + part.length > this.#bytesMax) {
        this.#endLongLine(part)
        return 'too-long'
      }
      this.#endLine(this.#carryBytes === 0 ? part : Buffer.concat([...this.#carry, part]))
      return 'line'
    }
  }

  /** Ends the stream. Returns 'line' if a last line without a line ending remains, and 'more' otherwise. */
  finish(): 'line' | 'more' {
    if (this.#carryBytes === 0) return 'more'
    this.#endLine(Buffer.concat(this.#carry))
    return 'line'
  }

  /** Buffers the incomplete line at the end of the current chunk, so that the next chunk can complete it. */
  #carryOver(): 'too-long' | 'more' {
    const part = this.#chunk.subarray(this.#offset)
    this.#offset = this.#chunk.length
    if (this.#skipping || part.length === 0) return 'more'
    if (this.#carryBytes + part.length > this.#bytesMax) {
      this.#endLongLine(part)
      this.#skipping = true
      return 'too-long'
    }
    this.#carry.push(part)
    this.#carryBytes += part.length
    return 'more'
  }

  #endLongLine(part: Buffer): void {
    this.#endLine(Buffer.concat([...this.#carry, part], Math.min(this.#bytesMax, headBytesMax)))
  }

  #endLine(line: Buffer): void {
    this.line = line
    this.#carry = []
    this.#carryBytes = 0
  }
}
