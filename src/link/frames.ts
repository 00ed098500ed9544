/**
 * Frames: many messages in one write.
 *
 *   u32 bytes of the frame | u32 how many numbers | the numbers, u32 each | one UTF-8 text
 *
 * All integers are little-endian. A message is a row of numbers and texts; a
 * text stands among the numbers as its length in UTF-16 units, and its
 * characters in the one text of the frame. So a frame is encoded and decoded by
 * one native call, whatever it holds: 0.2 µs a command, there and back, where a
 * call for each text took 1.1 µs, and JSON 0.7 µs.
 *
 * Texts that were cut out of a frame keep the whole frame in memory; writers
 * therefore begin a new one after `frameUnits`.
 */
import { HeadraceError } from '../std/errors/errors.ts'

const headBytes = 8
/** Bytes of one frame; a longer one is taken for garbage. */
const frameBytesMax = 256 * 1024 * 1024
/** Bytes of one text, so that its frame has room for the messages before it. */
export const textBytesMax = frameBytesMax - 1024 * 1024
/** UTF-16 units after which a frame ends and the next begins. */
const frameUnits = 64 * 1024

/** A UTF-16 unit takes three bytes at most, so few texts have to be measured. */
export const fitsFrame = (text: string): boolean => text.length * 3 <= textBytesMax || Buffer.byteLength(text) <= textBytesMax

export class FrameWriter {
  #numbers: number[] = []
  #text = ''
  #completeFrames: Buffer[] = []

  /** Begins a message. */
  begin(kind: number): void {
    if (this.#text.length >= frameUnits) this.#close()
    this.#numbers.push(kind)
  }

  /** A whole number up to 2^32 - 1. */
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

  /** Everything since the last call, as bytes. */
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

/** The messages of one frame, read in the order in which they were written. Every read throws 'link-broken' past the end. */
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

/** Cuts a stream of bytes into frames, and copies only what arrived in pieces. */
export class FrameReader {
  readonly #bytesMax: number
  #pieces: Buffer[] = []
  #bytes = 0
  /** Bytes without which nothing more can be read. */
  #needed = headBytes

  constructor(bytesMax: number = frameBytesMax) {
    this.#bytesMax = bytesMax
  }

  /** The frames that are complete with this chunk. Throws 'link-broken'. */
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
