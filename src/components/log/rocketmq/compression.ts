/**
 * Decompresses message bodies. The proxy reports every compressed body as gzip, although the Java producer uses zlib,
 * LZ4 or ZSTD. So the first bytes of the body determine the format.
 */
import { unzipSync, zstdDecompressSync } from 'node:zlib'
import type { LogMessage } from '../contract.ts'
import { decodeLz4 } from './lz4.ts'

/** The broker's default limit for an uncompressed body. */
const decompressedBytesMax = 4 * 1024 ** 2

type Decode = (bytes: Buffer, bytesMax: number) => Buffer

/** A body that cannot be decompressed is returned unchanged, with the reason. */
export function decompress(bytes: Buffer): Pick<LogMessage, 'body' | 'undecodable'> {
  const [format, decode] = decoderOf(bytes)
  try {
    return { body: decode(bytes, decompressedBytesMax) }
  } catch {
    const undecodable = `The body cannot be decompressed as ${format}. It is damaged, or its content is larger than ${decompressedBytesMax} bytes.`
    return { body: bytes, undecodable }
  }
}

function decoderOf(body: Buffer): [format: string, decode: Decode] {
  const magicNumber = body.toString('hex', 0, 4)
  if (magicNumber === '04224d18') return ['LZ4', decodeLz4]
  if (magicNumber === '28b52ffd') return ['ZSTD', (bytes, maxOutputLength) => zstdDecompressSync(bytes, { maxOutputLength })]
  if (/^(?:1f8b|[0-7]8)/.test(magicNumber)) return ['gzip or zlib', (bytes, maxOutputLength) => unzipSync(bytes, { maxOutputLength })]
  // A body can be marked as compressed although a proxy has already decompressed it.
  return ['plain text', (bytes) => bytes]
}
