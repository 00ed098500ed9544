/**
 * Text as editors and shells save it, turned into UTF-8.
 *
 * Only a byte order mark selects another encoding: UTF-16, which Windows
 * PowerShell writes. Nothing is guessed, and nothing is replaced: half a
 * character of UTF-16 becomes bytes that are not UTF-8, so the reader refuses
 * the text at that place.
 */

const emptyBuffer = Buffer.alloc(0)

/** A surrogate in the form of UTF-8, which forbids it. */
const encodedSurrogate = Buffer.from([0xed, 0xa0, 0x80])

/** Turns a stream into UTF-8, wherever its chunks are cut. A byte order mark stays, as that of UTF-8. Holds 3 bytes at most. */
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

  /** What is left when the stream has ended. */
  finish(): Buffer {
    return this.#pending.length === 0 || this.#encoding === undefined ? this.#pending : encodedSurrogate
  }
}

function encodeUtf8(text: string): Buffer {
  const bytes = Buffer.from(text)
  let from = 0
  let offset = 0
  // Buffer.from has written U+FFFD for each, which has three bytes too.
  for (const { index } of text.matchAll(/\p{Surrogate}/gu)) {
    offset += Buffer.byteLength(text.slice(from, index))
    offset += encodedSurrogate.copy(bytes, offset)
    from = index + 1
  }
  return bytes
}

/** Where the text begins that follows the byte order marks of UTF-8 at `start`. */
export function skipByteOrderMarks(bytes: Buffer, start: number, end: number): number {
  let at = start
  while (bytes[at] === 0xef && at + 2 < end && bytes[at + 1] === 0xbb && bytes[at + 2] === 0xbf) at += 3
  return at
}

/** A whole text in UTF-8, without a byte order mark. The caller still checks that the bytes are valid. */
export function utf8Of(bytes: Buffer): Buffer {
  if ((bytes[0] ?? 0) < 0xef) return bytes
  const stream = new Utf8Stream()
  const text = Buffer.concat([stream.feed(bytes), stream.finish()])
  return text.subarray(skipByteOrderMarks(text, 0, text.length))
}

export interface EncodingFault {
  /** Index of the first wrong byte. */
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

/** What the first bytes say against all that follows them; null when they may begin a text. */
export function signatureFault(bytes: Buffer): EncodingFault | null {
  const head = bytes.toString('hex', 0, 4)
  const found = signatures.find(([hex]) => hex.test(head))
  return found === undefined ? null : { at: 0, what: found[1], remedy: found[2] }
}

/** The first byte that is not UTF-8 (RFC 3629, section 4); null when there is none. */
export function utf8Fault(bytes: Buffer): EncodingFault | null {
  for (let at = 0; at < bytes.length; ) {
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

/** The second byte has narrower bounds where it would make an overlong form, a surrogate, or more than U+10FFFF. */
function isContinuationByte(lead: number, index: number, byte: number): boolean {
  if (index > 1) return byte >= 0x80 && byte <= 0xbf
  return byte >= (lead === 0xe0 ? 0xa0 : lead === 0xf0 ? 0x90 : 0x80) && byte <= (lead === 0xed ? 0x9f : lead === 0xf4 ? 0x8f : 0xbf)
}
