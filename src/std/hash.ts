/** Hash functions that assign keys to partitions, and digests that show whether two inputs are equal. */
import { hash } from 'node:crypto'

/** Returns a short digest of a text: 128 bits of SHA-256, in base64url. Use it to distinguish inputs, not to protect secrets. */
export function digestOf(text: string): string {
  return hash('sha256', text, 'base64url').slice(0, 22)
}

/** FNV-1a over UTF-16 code units, with the final mix of MurmurHash3. It assigns a key to the same partition on every node. */
export function hash32(text: string): number {
  let state = 0x811c9dc5
  for (let index = 0; index < text.length; index++) {
    state = Math.imul(state ^ text.charCodeAt(index), 0x01000193)
  }
  state = Math.imul(state ^ (state >>> 16), 0x85ebca6b)
  state = Math.imul(state ^ (state >>> 13), 0xc2b2ae35)
  return (state ^ (state >>> 16)) >>> 0
}

/** The algorithm is cyrb53 (public domain). A secret seed prevents untrusted clients from constructing collisions. */
export function hash53(text: string, seed = 0): number {
  let high = 0xdeadbeef ^ seed
  let low = 0x41c6ce57 ^ seed
  for (let index = 0; index < text.length; index++) {
    const unit = text.charCodeAt(index)
    high = Math.imul(high ^ unit, 2654435761)
    low = Math.imul(low ^ unit, 1597334677)
  }
  high = Math.imul(high ^ (high >>> 16), 2246822507) ^ Math.imul(low ^ (low >>> 13), 3266489909)
  low = Math.imul(low ^ (low >>> 16), 2246822507) ^ Math.imul(high ^ (high >>> 13), 3266489909)
  return 4294967296 * (2097151 & low) + (high >>> 0)
}

/** Returns a six-character tag that is derived from a name. Tags are persisted, so this function must never change. */
export const nameTag = (name: string): string => (hash53(name) % 36 ** 6).toString(36).padStart(6, '0')

/** Kafka's Java producer chooses the partition as this hash modulo the number of partitions. */
export const partitionHash = (key: string): number => murmur2(Buffer.from(key)) & 0x7fffffff

/** MurmurHash2 (A. Appleby, 2008) with Kafka's seed. https://github.com/apache/kafka, Utils.murmur2 */
function murmur2(bytes: Buffer): number {
  const m = 0x5bd1e995
  const { length } = bytes
  let hash = 0x9747b28c ^ length
  let at = 0
  for (; at + 4 <= length; at += 4) {
    const k = Math.imul(bytes.readInt32LE(at), m)
    hash = Math.imul(hash, m) ^ Math.imul(k ^ (k >>> 24), m)
  }
  const left = length - at
  if (left > 0) {
    for (let index = left - 1; index >= 0; index--) hash ^= (bytes[at + index] as number) << (8 * index)
    hash = Math.imul(hash, m)
  }
  hash = Math.imul(hash ^ (hash >>> 13), m)
  return hash ^ (hash >>> 15)
}
