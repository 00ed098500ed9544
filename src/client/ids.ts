/** The ids of commands. */
import { ClientError } from './error.ts'

export function checkedId(id: string): string {
  if (/^[\x21-\x7e]{1,128}$/.test(id)) return id
  throw new ClientError('id-invalid', 'The id of a command must be 1 to 128 visible ASCII characters.')
}

/** Asked for many at a time: a call takes about 15 µs, however few are wanted. */
const random = new Uint32Array(1_024)
let used = random.length

/** 128 random bits. (`randomUUID` is missing on pages that came without TLS.) */
export function newId(): string {
  if (used === random.length) {
    if (typeof globalThis.crypto?.getRandomValues !== 'function') return idWithoutCrypto()
    crypto.getRandomValues(random)
    used = 0
  }
  used += 4
  return random.subarray(used - 4, used).join('-')
}

let made = 0

/** For React Native. The seed of `Math.random` may be short, so two devices must also agree on both clocks and the count. */
function idWithoutCrypto(): string {
  const chance = Array.from({ length: 4 }, () => Math.random() * 2 ** 32)
  return [Date.now(), performance.now() * 1_000, made++, ...chance].map((part) => Math.floor(part).toString(36)).join('-')
}
