/**
 * Validates and generates command ids. Generated ids sort as strings in the order of their creation, so a database
 * index on them is only appended to. The format is:
 *
 *   time (9 characters)   counter within the millisecond (3)   120 random bits (24)
 *
 * Ids contain only digits and lowercase letters, which all common collations sort in byte order.
 */
import { ClientError } from './error.ts'

export function checkedId(id: string): string {
  if (/^[\x21-\x7e]{1,128}$/.test(id)) return id
  throw new ClientError('id-invalid', 'The id of a command must be 1 to 128 visible ASCII characters.')
}

const digits = '0123456789abcdefghijklmnopqrstuv'
/** A lookup table that encodes 10 bits as two base-32 characters. */
const pairs = Array.from({ length: 1_024 }, (_, bits) => digits.charAt(bits >> 5) + digits.charAt(bits & 31))
const pairOf = (bits: number): string => pairs[bits & 1_023] as string

const idsPerMsMax = 2 ** 15
const wordsPerId = 4

/** If the clock stops or moves backwards, the ids keep increasing from the last id. */
export function createIdGenerator(now: () => number): () => string {
  const nextWord = randomWords()
  let [lastMs, time, count] = [-1, '', 0]
  return () => {
    const ms = Math.max(Math.floor(now()), ++count < idsPerMsMax ? lastMs : lastMs + 1, 0)
    if (ms !== lastMs) [lastMs, time, count] = [ms, ms.toString(32).padStart(9, '0'), 0]
    let id = time + digits.charAt(count >> 10) + pairOf(count)
    for (let words = 0; words < wordsPerId; words++) {
      const word = nextWord()
      id += pairOf(word) + pairOf(word >> 10) + pairOf(word >> 20)
    }
    return id
  }
}

export const newId = createIdGenerator(() => Date.now())

/** Each word has 32 bits. `randomUUID` is missing on web pages that are served without TLS. */
function randomWords(): () => number {
  // Fetch many random words at once, because a call to `getRandomValues` takes about 15 µs even for a few bytes.
  const words = new Uint32Array(1_024)
  let used = words.length
  return () => {
    if (used === words.length) {
      if (typeof globalThis.crypto?.getRandomValues !== 'function') return wordWithoutCrypto()
      crypto.getRandomValues(words)
      used = 0
    }
    return words[used++] as number
  }
}

/**
 * The fallback for React Native, which has no `crypto`. The seed of `Math.random` may be short, so `performance.now()`
 * is mixed in. Two devices with the same seed then generate the same id only if both clocks and the counter also match.
 */
const wordWithoutCrypto = (): number => (Math.random() * 2 ** 32) ^ (performance.now() * 1_000)
