/**
 * Turns the line ends of a stream into line feeds, wherever its chunks are cut.
 *
 * JSON allows a carriage return as white space inside a line, so not every one
 * ends a line. The first line with text decides:
 *
 *   undecided  -- a line feed, also after one or two of them ->  lf
 *   undecided  -- a carriage return inside brackets ---------->  lf
 *   undecided  -- any other carriage return ------------------>  cr
 *
 * With lf, chunks pass untouched. With cr, each of CR, LF and CRLF ends a line.
 */
const lineFeed = 0x0a
const carriageReturn = 0x0d

export class LineEndingNormalizer {
  #style: 'undecided' | 'lf' | 'cr' = 'undecided'
  #afterReturn = false
  /** A second carriage return waits for the next byte: a text mode writes CRLF as CR CR LF. */
  #hasPendingReturn = false
  #hasText = false
  #depth = 0
  #inString = false
  #escaped = false

  feed(chunk: Buffer): Buffer {
    if (this.#style === 'lf') return chunk
    if (this.#style === 'undecided' && !this.#afterReturn && beginsWithPlainLine(chunk)) {
      this.#style = 'lf'
      return chunk
    }
    const out = Buffer.allocUnsafe(chunk.length + 1)
    let length = 0
    for (let at = 0; at < chunk.length; at++) {
      const byte = chunk[at] as number
      const endsPair = this.#afterReturn && byte === lineFeed
      if (this.#style === 'undecided' && this.#afterReturn && this.#hasText) {
        if (this.#hasPendingReturn && !endsPair) out[length++] = lineFeed
        this.#hasPendingReturn = !this.#hasPendingReturn && byte === carriageReturn
        if (this.#hasPendingReturn) continue
      }
      if (this.#style === 'undecided' && this.#decide(byte) === 'lf') {
        length += chunk.copy(out, length, endsPair ? at + 1 : at)
        break
      }
      this.#afterReturn = byte === carriageReturn
      if (!endsPair) out[length++] = this.#afterReturn ? lineFeed : byte
    }
    return out.subarray(0, length)
  }

  #decide(byte: number): string {
    if (byte === lineFeed) {
      if (this.#hasText) this.#style = 'lf'
    } else if (this.#afterReturn && this.#hasText) {
      this.#style = 'cr'
    } else if (byte === carriageReturn) {
      if (this.#depth > 0 && !this.#inString) this.#style = 'lf'
    } else {
      this.#trackJson(byte)
    }
    return this.#style
  }

  #trackJson(byte: number): void {
    // The bytes of a byte order mark are no text.
    if (byte > 0x20 && byte < 0x80) this.#hasText = true
    if (this.#escaped) this.#escaped = false
    else if (byte === 0x22) this.#inString = !this.#inString
    else if (this.#inString) this.#escaped = byte === 0x5c
    else if (byte === 0x5b || byte === 0x7b) this.#depth += 1
    else if (byte === 0x5d || byte === 0x7d) this.#depth -= 1
  }
}

/** The usual request, which needs no copy: an object, and a line feed before any carriage return. */
function beginsWithPlainLine(chunk: Buffer): boolean {
  const lineFeedAt = chunk[0] === 0x7b ? chunk.indexOf(lineFeed) : -1
  return lineFeedAt > 0 && !chunk.subarray(0, lineFeedAt).includes(carriageReturn)
}
