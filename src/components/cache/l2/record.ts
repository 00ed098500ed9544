/**
 * The binary record of one cache key, which is the same in every store. The record contains all state of the key, so
 * one get reads all of it, and an eviction loses all of it together.
 *
 *     bytes  0..1    'H', format version
 *     bytes  2..9    version floor: the lowest version that the value may have
 *     bytes 10..17   version of the value; -1 if there is no value
 *     bytes 18..25   time at which the value expires
 *     bytes 26..33   time at which the floor rose above the value; 0 if it has not
 *     bytes 34..41   time at which the load lease expires; 0 if there is no lease
 *     bytes 42..57   token of the lease
 *     bytes 58..65   version floor at the time when the lease was granted
 *     from  66       the value
 *
 * Numbers are big-endian float64. Times are milliseconds since 1970, on the clock that the store uses. The Redis
 * scripts read and write the same layout in Lua.
 */
import { randomBytes } from 'node:crypto'
import { emptyRead, type StoreRead } from '../contract.ts'

export const recordFormat = 1
export const headerBytes = 66
export const noToken = '-'.repeat(16)

const magic = 0x48

export interface CacheRecord {
  floor: number
  version: number
  freshUntil: number
  belowSince: number
  leaseUntil: number
  token: string
  leaseFloor: number
  body: Uint8Array
}

export function emptyRecord(): CacheRecord {
  return { floor: 0, version: -1, freshUntil: 0, belowSince: 0, leaseUntil: 0, token: noToken, leaseFloor: 0, body: new Uint8Array(0) }
}

/** Returns null if the bytes are missing or do not have the layout of a record. */
export function decodeRecord(bytes: Buffer | null): CacheRecord | null {
  if (bytes === null || bytes.length < headerBytes || bytes[0] !== magic || bytes[1] !== recordFormat) return null
  return {
    floor: bytes.readDoubleBE(2),
    version: bytes.readDoubleBE(10),
    freshUntil: bytes.readDoubleBE(18),
    belowSince: bytes.readDoubleBE(26),
    leaseUntil: bytes.readDoubleBE(34),
    token: bytes.toString('latin1', 42, 58),
    leaseFloor: bytes.readDoubleBE(58),
    body: bytes.subarray(headerBytes),
  }
}

export function encodeRecord({ floor, version, freshUntil, belowSince, leaseUntil, token, leaseFloor, body }: CacheRecord): Buffer {
  const bytes = Buffer.allocUnsafe(headerBytes + body.length)
  bytes[0] = magic
  bytes[1] = recordFormat
  bytes.writeDoubleBE(floor, 2)
  bytes.writeDoubleBE(version, 10)
  bytes.writeDoubleBE(freshUntil, 18)
  bytes.writeDoubleBE(belowSince, 26)
  bytes.writeDoubleBE(leaseUntil, 34)
  bytes.write(token, 42, 16, 'latin1')
  bytes.writeDoubleBE(leaseFloor, 58)
  bytes.set(body, headerBytes)
  return bytes
}

/** Decodes a record for a read at `now` on the store's clock. Bytes with another layout count as a missing key. */
export function viewRecord(bytes: Buffer | null, now: number): StoreRead {
  // Read only the few fields that a hit needs, without building a whole `CacheRecord`.
  if (bytes === null || bytes.length < headerBytes || bytes[0] !== magic || bytes[1] !== recordFormat) return emptyRead
  const version = bytes.readDoubleBE(10)
  const belowSince = bytes.readDoubleBE(26)
  return {
    entry: version < 0 ? null : { version, freshMs: bytes.readDoubleBE(18) - now, body: bytes.subarray(headerBytes) },
    floor: bytes.readDoubleBE(2),
    belowMs: belowSince === 0 ? 0 : Math.max(now - belowSince, 1),
  }
}

/** Returns a unique random token of 16 characters. */
export function newToken(): string {
  return randomBytes(12).toString('base64url')
}
