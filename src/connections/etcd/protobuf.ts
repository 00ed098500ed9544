/**
 * The subset of protobuf that etcd's messages need.
 *
 * For any input bytes, decoding must terminate, use no more memory than `messageBytesMax`, and either return a value or
 * throw 'engine-failed'.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import { FrameDecoder } from '../grpc.ts'

export const messageBytesMax = 32 * 1024 * 1024
const varintBytesMax = 10
const wireTypes = { varint: 0, fixed64: 1, bytes: 2, fixed32: 5 } as const
const emptyBuffer: Buffer = Buffer.alloc(0)

/** A protobuf field number and its value. A field whose value is `undefined` is omitted. */
export type Field = readonly [number, bigint | number | boolean | string | Buffer | undefined]

const unreadableError = (what: string): HeadraceError =>
  new HeadraceError('engine-failed', `A response from etcd cannot be read: ${what}. Check that its url points to the client port of etcd.`)

export function encode(fields: readonly Field[]): Buffer {
  let capacity = 0
  for (const [, value] of fields) capacity += 2 * varintBytesMax + (isBytes(value) ? Buffer.byteLength(value) : 0)
  const bytes = Buffer.allocUnsafe(capacity)
  let at = 0
  for (const [number, value] of fields) {
    if (value === undefined) continue
    at = writeVarint(bytes, at, number * 8 + (isBytes(value) ? wireTypes.bytes : wireTypes.varint))
    at = writeVarint(bytes, at, isBytes(value) ? Buffer.byteLength(value) : value)
    if (isBytes(value)) at += typeof value === 'string' ? bytes.write(value, at) : value.copy(bytes, at)
  }
  return bytes.subarray(0, at)
}

const isBytes = (value: Field[1]): value is string | Buffer => typeof value === 'string' || typeof value === 'object'

/** Writes a varint at offset `from`, and returns the offset after its last byte. */
function writeVarint(bytes: Buffer, from: number, value: bigint | number | boolean): number {
  if (typeof value === 'number' && value >= 0 && value < 128) return bytes.writeUInt8(value, from)
  let at = from
  let rest = BigInt.asUintN(64, BigInt(value))
  for (; rest > 127n; rest >>= 7n) bytes[at++] = Number(rest & 127n) | 128
  return bytes.writeUInt8(Number(rest), at)
}

/** A field that is absent or has an unexpected wire type reads as its default value, which is 0 or empty. */
export class Message {
  readonly #integers = new Map<number, bigint>()
  readonly #parts = new Map<number, Buffer[]>()

  constructor(bytes: Buffer) {
    let at = 0
    const varint = (): bigint => {
      let value = 0n
      for (let index = 0; index < varintBytesMax; index++) {
        const byte = bytes[at++]
        if (byte === undefined) throw unreadableError('a number is cut off')
        value |= BigInt(byte & 127) << BigInt(7 * index)
        if (byte < 128) return value
      }
      throw unreadableError('a number is too long')
    }
    const take = (length: number): Buffer => {
      if (length > bytes.length - at) throw unreadableError('a field is cut off')
      at += length
      return bytes.subarray(at - length, at)
    }
    while (at < bytes.length) {
      const tag = varint()
      const [number, type] = [Number(tag >> 3n), Number(tag & 7n)]
      if (type === wireTypes.varint) this.#integers.set(number, BigInt.asIntN(64, varint()))
      else if (type === wireTypes.bytes) {
        const parts = this.#parts.get(number) ?? []
        parts.push(take(Number(varint())))
        this.#parts.set(number, parts)
      } else if (type === wireTypes.fixed64) take(8)
      else if (type === wireTypes.fixed32) take(4)
      else throw unreadableError(`a field has the wire type ${type}`)
    }
  }

  integer(number: number): bigint {
    return this.#integers.get(number) ?? 0n
  }

  flag(number: number): boolean {
    return this.integer(number) !== 0n
  }

  bytes(number: number): Buffer {
    return this.#parts.get(number)?.at(-1) ?? emptyBuffer
  }

  text(number: number): string {
    return this.bytes(number).toString()
  }

  message(number: number): Message {
    return new Message(this.bytes(number))
  }

  messages(number: number): Message[] {
    return (this.#parts.get(number) ?? []).map((part) => new Message(part))
  }
}

export const createFrameDecoder = (): FrameDecoder => new FrameDecoder(messageBytesMax, unreadableError)
