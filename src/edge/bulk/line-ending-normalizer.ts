/**
 * Converts the line endings of a byte stream to line feeds (LF), regardless of where the stream is split into chunks.
 *
 * JSON allows a carriage return (CR) as whitespace inside a line, so a CR does not always end a line. The first line
 * that contains text determines the style:
 *
 *   undecided  -- LF, CR LF or CR CR LF -->  lf
 *   undecided  -- CR inside brackets ----->  lf
 *   undecided  -- any other CR ----------->  cr
 *
 * In the style 'lf', chunks are passed on unchanged. In the style 'cr', each of CR, LF and CRLF ends a line.
 */
const lineFeed = 0x0a
const carriageReturn = 0x0d

export class LineEndingNormalizer {
  #style: 'undecided' | 'lf' | 'cr' = 'undecided'
  #afterReturn = false
  /** A second CR is held back until the next byte, because a program that writes CRLF in text mode produces CR CR LF. */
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
    // Only a visible ASCII character makes a line non-blank, so that a line with just a byte order mark stays blank.
    if (byte > 0x20 && byte < 0x80) this.#hasText = true
    if (this.#escaped) this.#escaped = false
    else if (byte === 0x22) this.#inString = !this.#inString
    else if (this.#inString) this.#escaped = byte === 0x5c
    else if (byte === 0x5b || byte === 0x7b) this.#depth += 1
    else if (byte === 0x5d || byte === 0x7d) this.#depth -= 1
  }
}

/** Detects the common case, in which the chunk does not have to be copied. */
function beginsWithPlainLine(chunk: Buffer): boolean {
  const lineFeedAt = chunk[0] === 0x7b ? chunk.indexOf(lineFeed) : -1
  return lineFeedAt > 0 && !chunk.subarray(0, lineFeedAt).includes(carriageReturn)
}
