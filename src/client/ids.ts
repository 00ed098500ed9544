/**
 * The ids of commands. Those that are made here sort as text in the order of their
 * making, so an index over them is written at its end:
 *
 *   time, 9 characters   count within the millisecond, 3   120 random bits, 24
 *
 * All are digits and small letters, which every usual collation orders as their bytes.
 */
import { ClientError } from './error.ts'

export function checkedId(id: string): string {
  if (/^[\x21-\x7e]{1,128}$/.test(id)) return id
  throw new ClientError('id-invalid', 'The id of a command must be 1 to 128 visible ASCII characters.')
}

const digits = '0123456789abcdefghijklmnopqrstuv'
/** Ten bits each. */
const pairs = Array.from({ length: 1_024 }, (_, bits) => digits.charAt(bits >> 5) + digits.charAt(bits & 31))
const pairOf = (bits: number): string => pairs[bits & 1_023] as string

const idsPerMsMax = 2 ** 15
const wordsPerId = 4

/** Makes ids by this clock. While the clock stands or is behind, they go on from the last one. */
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

/** 32 random bits at each call. (`randomUUID` is missing on pages that came without TLS.) */
function randomWords(): () => number {
  // Asked for many at a time: a call takes about 15 µs, however few are wanted.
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

/** For React Native. The seed of `Math.random` may be short, so two devices must also agree on both clocks and the count. */
const wordWithoutCrypto = (): number => (Math.random() * 2 ** 32) ^ (performance.now() * 1_000)
