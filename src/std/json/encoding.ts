/**
 * Converts text that was saved by editors and shells to UTF-8.
 *
 * The only other supported encoding is UTF-16, which Windows PowerShell writes. It is recognized only by its byte order
 * mark. The encoding is never guessed, and invalid input is never repaired. An incomplete UTF-16 character is converted
 * to bytes that are invalid UTF-8, so that the parser rejects the text at that position.
 */

const emptyBuffer = Buffer.alloc(0)

/** A surrogate code point in UTF-8 form. UTF-8 forbids surrogates, so this sequence is always invalid. */
const encodedSurrogate = Buffer.from([0xed, 0xa0, 0x80])

/** Converts a stream, regardless of its chunk boundaries. Preserves a byte order mark. Buffers at most 3 bytes between chunks. */
export class Utf8Stream {
  #encoding: 'utf-8' | 'utf-16le' | 'utf-16be' | undefined
  #pending: Buffer = emptyBuffer

  feed(chunk: Buffer): Buffer {
    if (this.#encoding === 'utf-8') return chunk
    const bytes = this.#pending.length === 0 ? chunk : Buffer.concat([this.#pending, chunk])
    this.#pending = emptyBuffer
    if (this.#encoding === undefined) {
      if (bytes.length === 0 || (bytes.length === 1 && (bytes[0] as number) >= 0xfe)) {
        this.#pending = bytes
        return emptyBuffer
      }
      this.#encoding = bytes[0] === 0xff && bytes[1] === 0xfe ? 'utf-16le' : bytes[0] === 0xfe && bytes[1] === 0xff ? 'utf-16be' : 'utf-8'
      if (this.#encoding === 'utf-8') return bytes
    }
    const bigEndian = this.#encoding === 'utf-16be'
    let end = bytes.length - (bytes.length % 2)
    const endsInPair = end > 0 && ((bytes[bigEndian ? end - 2 : end - 1] as number) & 0xfc) === 0xd8
    if (endsInPair) end -= 2
    this.#pending = Buffer.from(bytes.subarray(end))
    const units = bigEndian ? Buffer.from(bytes.subarray(0, end)).swap16() : bytes.subarray(0, end)
    return encodeUtf8(units.toString('utf16le'))
  }

  /** Returns the remaining output at the end of the stream. */
  finish(): Buffer {
    return this.#pending.length === 0 || this.#encoding === undefined ? this.#pending : encodedSurrogate
  }
}

function encodeUtf8(text: string): Buffer {
  const bytes = Buffer.from(text)
  let from = 0
  let offset = 0
  // `Buffer.from` has replaced each unpaired surrogate with U+FFFD. Overwrite that with invalid UTF-8, which the parser rejects.
  for (const { index } of text.matchAll(/\p{Surrogate}/gu)) {
    offset += Buffer.byteLength(text.slice(from, index))
    offset += encodedSurrogate.copy(bytes, offset)
    from = index + 1
  }
  return bytes
}

/** Returns the index at which the text begins. */
export function skipByteOrderMarks(bytes: Buffer, start: number, end: number): number {
  let at = start
  while (bytes[at] === 0xef && at + 2 < end && bytes[at + 1] === 0xbb && bytes[at + 2] === 0xbf) at += 3
  return at
}

/** Converts a complete text to UTF-8 without a byte order mark. The caller must still check that the bytes are valid. */
export function utf8Of(bytes: Buffer): Buffer {
  if ((bytes[0] ?? 0) < 0xef) return bytes
  const stream = new Utf8Stream()
  const text = Buffer.concat([stream.feed(bytes), stream.finish()])
  return text.subarray(skipByteOrderMarks(text, 0, text.length))
}

export interface EncodingFault {
  /** The index of the first invalid byte. */
  readonly at: number
  readonly what: string
  readonly remedy: string
}

const signatures: readonly (readonly [hex: RegExp, what: string, remedy: string])[] = [
  [/^1f8b/, 'the bytes are compressed with gzip', 'Decompress them first.'],
  [/^28b52ffd/, 'the bytes are compressed with Zstandard', 'Decompress them first.'],
  [/^504b0304/, 'the bytes are a ZIP archive or a spreadsheet', 'Unpack the archive, or export the data as JSON.'],
  [/^(?:0000feff|00[2-7]|[2-7].00|000000[2-7])/, 'the text is UTF-32, or UTF-16 without a byte order mark', 'Save it as UTF-8.'],
]

/** Detects from the first bytes that the input is not text, for example because it is compressed or is UTF-32. */
export function signatureFault(bytes: Buffer): EncodingFault | null {
  const head = bytes.toString('hex', 0, 4)
  const found = signatures.find(([hex]) => hex.test(head))
  return found === undefined ? null : { at: 0, what: found[1], remedy: found[2] }
}

/** Finds the first byte that is not valid UTF-8 (RFC 3629, section 4). Returns null if all bytes are valid. */
export function utf8Fault(bytes: Buffer): EncodingFault | null {
  for (let at = 0; at < bytes.length;) {
    const lead = bytes[at] as number
    const length = lead < 0x80 ? 1 : lead < 0xc2 ? 0 : lead < 0xe0 ? 2 : lead < 0xf0 ? 3 : lead < 0xf5 ? 4 : 0
    let valid = Math.min(length, 1)
    while (valid < length && isContinuationByte(lead, valid, bytes[at + valid] ?? 0)) valid += 1
    if (length > 0 && valid === length) {
      at += length
      continue
    }
    if (at + valid === bytes.length || (lead === 0xed && ((bytes[at + 1] ?? 0) & 0xe0) === 0xa0))
      return { at, what: 'a character is incomplete, or is not UTF-8', remedy: 'Check whether the text was cut, and save it as UTF-8.' }
    const what = `the byte 0x${lead.toString(16).toUpperCase()} is not UTF-8`
    return { at, what, remedy: 'Save the text as UTF-8, not as Latin-1 or Windows-1252.' }
  }
  return null
}

/** Some lead bytes narrow the range of the second byte, to exclude overlong forms, surrogates, and values above U+10FFFF. */
function isContinuationByte(lead: number, index: number, byte: number): boolean {
  if (index > 1) return byte >= 0x80 && byte <= 0xbf
  return byte >= (lead === 0xe0 ? 0xa0 : lead === 0xf0 ? 0x90 : 0x80) && byte <= (lead === 0xed ? 0x9f : lead === 0xf4 ? 0x8f : 0xbf)
}
