/**
 * Encodes and decodes frames. A frame packs many messages into one socket write.
 *
 *   u32 frame size in bytes | u32 count of numbers | the numbers, u32 each | one UTF-8 text
 *
 * All integers are little-endian. A message is a sequence of numbers and strings. For each string, its length in UTF-16
 * code units is stored among the numbers, and its characters are appended to the frame's single text. So one native
 * call encodes or decodes all strings of a frame. Encoding plus decoding takes 0.2 µs per command, compared with 1.1 µs
 * for one call per string, and 0.7 µs for JSON.
 *
 * A string sliced from a frame keeps the whole frame in memory. So writers start a new frame after `frameUnits` code
 * units.
 */
import { HeadraceError } from '../std/errors/errors.ts'

const headBytes = 8
/** A larger frame is rejected as invalid. */
const frameBytesMax = 256 * 1024 * 1024
/** Leaves space in the frame for the messages that precede the string. */
export const textBytesMax = frameBytesMax - 1024 * 1024
const frameUnits = 64 * 1024

/** A UTF-16 code unit takes at most three bytes in UTF-8, so only very long strings need to be measured. */
export const fitsFrame = (text: string): boolean => text.length * 3 <= textBytesMax || Buffer.byteLength(text) <= textBytesMax

export class FrameWriter {
  #numbers: number[] = []
  #text = ''
  #completeFrames: Buffer[] = []

  begin(kind: number): void {
    if (this.#text.length >= frameUnits) this.#close()
    this.#numbers.push(kind)
  }

  /** Appends an integer from 0 to 2^32 - 1. */
  number(value: number): void {
    this.#numbers.push(value)
  }

  text(value: string): void {
    this.#numbers.push(value.length)
    this.#text += value
  }

  get empty(): boolean {
    return this.#numbers.length === 0 && this.#completeFrames.length === 0
  }

  take(): Buffer {
    this.#close()
    const frames = this.#completeFrames
    this.#completeFrames = []
    return frames.length === 1 ? (frames[0] as Buffer) : Buffer.concat(frames)
  }

  #close(): void {
    const numbers = this.#numbers
    const text = this.#text
    if (numbers.length === 0) return
    const textAt = headBytes + numbers.length * 4
    const frame = Buffer.allocUnsafe(textAt + Buffer.byteLength(text))
    const view = new DataView(frame.buffer, frame.byteOffset, textAt)
    view.setUint32(0, frame.length, true)
    view.setUint32(4, numbers.length, true)
    for (let index = 0; index < numbers.length; index++) view.setUint32(headBytes + index * 4, numbers[index] as number, true)
    frame.write(text, textAt, 'utf8')
    this.#completeFrames.push(frame)
    this.#numbers = []
    this.#text = ''
  }
}

/** Values must be read in the order in which they were written. Reading past the end throws 'link-broken'. */
export class Frame {
  readonly #numbers: DataView
  readonly #text: string
  #at = 0
  #textAt = 0

  constructor(bytes: Buffer) {
    const numbers = bytes.readUInt32LE(4)
    const textAt = headBytes + numbers * 4
    if (textAt > bytes.length) throw protocolError('a frame that is shorter than its declared length')
    this.#numbers = new DataView(bytes.buffer, bytes.byteOffset + headBytes, numbers * 4)
    this.#text = bytes.toString('utf8', textAt)
  }

  get ended(): boolean {
    return this.#at >= this.#numbers.byteLength
  }

  number(): number {
    if (this.ended) throw protocolError('a truncated message')
    const value = this.#numbers.getUint32(this.#at, true)
    this.#at += 4
    return value
  }

  text(): string {
    const from = this.#textAt
    this.#textAt += this.number()
    if (this.#textAt > this.#text.length) throw protocolError('a truncated string')
    return this.#text.slice(from, this.#textAt)
  }
}

/** Splits a byte stream into frames. Data is copied only if a frame spans several chunks. */
export class FrameReader {
  readonly #bytesMax: number
  #pieces: Buffer[] = []
  #bytes = 0
  /** The number of bytes that must be buffered before parsing can continue. */
  #needed = headBytes

  constructor(bytesMax: number = frameBytesMax) {
    this.#bytesMax = bytesMax
  }

  /** Yields the frames that this chunk completes. Throws 'link-broken'. */
  *read(chunk: Buffer): Generator<Frame> {
    let bytes = chunk
    if (this.#bytes > 0) {
      this.#pieces.push(chunk)
      this.#bytes += chunk.length
      if (this.#bytes < this.#needed) return
      bytes = Buffer.concat(this.#pieces, this.#bytes)
    }
    let at = 0
    this.#needed = headBytes
    while (bytes.length - at >= headBytes) {
      const size = bytes.readUInt32LE(at)
      if (size < headBytes || size > this.#bytesMax) throw protocolError(`a frame of ${size} bytes`)
      if (bytes.length - at < size) {
        this.#needed = size
        break
      }
      yield new Frame(bytes.subarray(at, at + size))
      at += size
    }
    this.#bytes = bytes.length - at
    this.#pieces = this.#bytes === 0 ? [] : [bytes.subarray(at)]
  }
}

export function protocolError(what: string): HeadraceError {
  return new HeadraceError('link-broken', `The other side of a link sent invalid data: ${what}.`)
}
