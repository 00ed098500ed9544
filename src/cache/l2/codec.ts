/**
 * A value as bytes for the shared store:
 *
 *     byte 0       format, 1
 *     byte 1       kind (0 value, 1 null, 2 undefined), + 4 when compressed
 *     bytes 2..9   how long the load took, in milliseconds, float64
 *     byte 10      length of the format's name (serializer and era), then the name
 *     1 byte       number of tags, then for each: 2 bytes length, tag, 1 byte length, stamp
 *     the rest     the value, as the serializer wrote it
 */
import { deflateRawSync, inflateRawSync } from 'node:zlib'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown.ts'

const format = 1
const nameOffset = 11
const kinds = { value: 0, null: 1, undefined: 2 } as const
const compressedBit = 4

/** A value that grows beyond this when it is unpacked is not ours. */
const unpackedBytesMax = 1024 ** 3

export interface Envelope {
  readonly value: unknown
  readonly loadMs: number
  readonly tags: readonly { readonly tag: string; readonly stamp: string }[]
}

/** `name` is what a reader must give to read it. Throws 'cache-value-invalid' when the serializer cannot write the value. */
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

/** Null when the bytes were not written under this name, or are damaged. */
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

/** Compared in place: this is part of every hit in the store. */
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
 * How values become bytes for the shared store. The id is part of the
 * namespace: apps that share a namespace must share it.
 */
export interface Serializer {
  /** Names the format, and its version where that changed: 'json', 'msgpack-2'. At most 32 visible ASCII characters. */
  readonly id: string
  /** Throws when the value cannot be written. */
  write(value: unknown): Uint8Array
  /** The value of the bytes. Throws when they are not of this format. */
  read(bytes: Uint8Array): unknown
}

/** Plain JSON: a Date comes back as a string, and a Map as `{}`. */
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

/** The same bytes as a Buffer; most are one already. */
function asBuffer(bytes: Uint8Array): Buffer {
  return Buffer.isBuffer(bytes) ? bytes : Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength)
}
