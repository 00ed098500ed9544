/**
 * The binary encoding of a cached value for the shared store:
 *
 *     byte 0       format version, always 1
 *     byte 1       kind (0 value, 1 null, 2 undefined), plus 4 if compressed
 *     bytes 2..9   duration of the load in milliseconds, float64
 *     byte 10      length of the format name (serializer id and namespace era), then the name
 *     1 byte       number of tags, then for each tag: length (2 bytes), tag, length (1 byte), stamp
 *     the rest     the value, as the serializer wrote it
 *
 * The era is a token that `clear()` changes. A stamp is a string that changes when its tag is invalidated without a
 * version.
 */
import { deflateRawSync, inflateRawSync } from 'node:zlib'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'

const format = 1
const nameOffset = 11
const kinds = { value: 0, null: 1, undefined: 2 } as const
const compressedBit = 4

/** A larger value cannot have been written by this cache. */
const unpackedBytesMax = 1024 ** 3

export interface Envelope {
  readonly value: unknown
  readonly loadMs: number
  readonly tags: readonly { readonly tag: string; readonly stamp: string }[]
}

/** `unpack` needs the same `name`. Throws 'cache-value-invalid' if the serializer cannot write the value. */
export function pack({ value, loadMs, tags }: Envelope, serializer: Serializer, name: string, compressOverBytes: number): Uint8Array {
  let kind: number = value === null ? kinds.null : value === undefined ? kinds.undefined : kinds.value
  let payload: Uint8Array = kind === kinds.value ? write(value, serializer) : new Uint8Array(0)
  if (payload.length > compressOverBytes) {
    const packed = deflateRawSync(payload, { level: 1 })
    if (packed.length < payload.length) {
      payload = packed
      kind |= compressedBit
    }
  }
  const header = Buffer.alloc(nameOffset)
  header[0] = format
  header[1] = kind
  header.writeDoubleLE(loadMs, 2)
  header[10] = name.length
  const parts: Uint8Array[] = [header, Buffer.from(name, 'latin1'), Uint8Array.of(tags.length)]
  for (const { tag, stamp } of tags) {
    const name = Buffer.from(tag)
    const mark = Buffer.from(stamp, 'latin1')
    parts.push(Uint8Array.of(name.length >> 8, name.length & 255), name, Uint8Array.of(mark.length), mark)
  }
  parts.push(payload)
  return Buffer.concat(parts)
}

function write(value: unknown, serializer: Serializer): Uint8Array {
  try {
    return serializer.write(value)
  } catch (error) {
    throw new HeadraceError(
      'cache-value-invalid',
      `The serializer '${serializer.id}' cannot write the value: ${errorMessage(error)}. Return plain data, or give the namespace another serializer.`,
      { cause: error },
    )
  }
}

/** Returns null if the bytes are corrupt, or have another format than `name`. */
export function unpack(bytes: Uint8Array, serializer: Serializer, name: string): Envelope | null {
  try {
    const body = asBuffer(bytes)
    const kind = body[1]
    const nameBytes = body[10]
    if (body[0] !== format || kind === undefined || nameBytes === undefined || !hasFormatName(body, nameBytes, name)) return null
    const loadMs = body.readDoubleLE(2)
    let offset = nameOffset + nameBytes
    let tagsLeft = body.readUInt8(offset++)
    const tags: { tag: string; stamp: string }[] = []
    for (; tagsLeft > 0; tagsLeft--) {
      const tagEnd = offset + 2 + body.readUInt16BE(offset)
      const stampEnd = tagEnd + 1 + body.readUInt8(tagEnd)
      tags.push({ tag: body.toString('utf8', offset + 2, tagEnd), stamp: body.toString('latin1', tagEnd + 1, stampEnd) })
      offset = stampEnd
    }
    return { value: read(kind, body.subarray(offset), serializer), loadMs, tags }
  } catch {
    return null
  }
}

/** Compares the format name in place, without allocating a string, because this runs on every hit in the shared store. */
function hasFormatName(body: Buffer, nameBytes: number, name: string): boolean {
  if (nameBytes !== name.length) return false
  for (let index = 0; index < nameBytes; index++) {
    if (body[nameOffset + index] !== name.charCodeAt(index)) return false
  }
  return true
}

function read(kind: number, payload: Uint8Array, serializer: Serializer): unknown {
  if ((kind & 3) === kinds.null) return null
  if ((kind & 3) === kinds.undefined) return undefined
  return serializer.read((kind & compressedBit) === 0 ? payload : inflateRawSync(payload, { maxOutputLength: unpackedBytesMax }))
}

/**
 * Converts values to and from bytes for the shared store. The `id` is registered with the namespace, so apps that share
 * a namespace must use the same id.
 */
export interface Serializer {
  /**
   * The name of the format, with a version if the format has changed, for example 'json' or 'msgpack-2'. At most 32
   * visible ASCII characters.
   */
  readonly id: string
  /**
   * Serializes a value.
   *
   * ```ts
   * write: (value) => v8.serialize(value),
   * ```
   *
   * Throws if the value cannot be serialized.
   */
  write(value: unknown): Uint8Array
  /**
   * Deserializes a value.
   *
   * ```ts
   * read: (bytes) => v8.deserialize(bytes),
   * ```
   *
   * Throws if the bytes are not in this serializer's format.
   */
  read(bytes: Uint8Array): unknown
}

/** A serializer for plain JSON. A Date is read back as a string, and a Map as `{}`. */
export const json: Serializer = Object.freeze({
  id: 'json',
  write(value: unknown): Uint8Array {
    const text = JSON.stringify(value) as string | undefined
    if (text === undefined) throw new TypeError(`JSON cannot represent a value of type ${typeof value}`)
    return Buffer.from(text)
  },
  read(bytes: Uint8Array): unknown {
    return JSON.parse(asBuffer(bytes).toString())
  },
})

/** Does not copy the bytes. */
function asBuffer(bytes: Uint8Array): Buffer {
  return Buffer.isBuffer(bytes) ? bytes : Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength)
}
