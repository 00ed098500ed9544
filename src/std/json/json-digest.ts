/**
 * Tells whether two JSON values are the same, members in any order, without
 * writing them in a common order: that would cost every command a microsecond,
 * and this costs no more than a SHA-256 of the text.
 *
 * 64 bits in two lanes, each a multiplicative stream as in `hash53`. What an
 * object holds is summed up, so that no order counts. It tells a retry from
 * another input under the same id, and is no defence against an attack: who
 * makes two inputs collide deceives nobody else.
 *
 * Home keeps what this gives, so it must never change.
 */
import { digestOf } from '../hash.ts'
import { parseJson } from './json-input.ts'

/** What `hashText` and `hashValue` came to: two numbers without an object for each. */
let high = 0
let low = 0

export function digestOfJson(value: unknown): string {
  hashValue(value)
  return `${high}.${low}`
}

/** Whether a stored digest is that of this input. An outcome that was taken over from a journal has the digest of the text, which has no dot. */
export function isSameInput(stored: string, { digest, input }: { readonly digest: string; readonly input: string }): boolean {
  return stored === digest || (!stored.includes('.') && stored === digestOf(JSON.stringify(parseJson(input, { name: 'The input' }))))
}

function hashValue(value: unknown): void {
  if (typeof value === 'string') return hashText(value, 0xdeadbeef, 0x41c6ce57)
  if (typeof value !== 'object' || value === null) return hashText(String(value), 0x2545f491, 0x4f6cdd1d)
  let highs = 0
  let lows = 0
  if (Array.isArray(value)) {
    for (const item of value as readonly unknown[]) {
      hashValue(item)
      hashText('', high ^ Math.imul(highs, 31), low ^ Math.imul(lows, 31))
      highs = high
      lows = low
    }
    return hashText('[', highs, lows)
  }
  for (const name of Object.keys(value)) {
    hashValue((value as Readonly<Record<string, unknown>>)[name])
    hashText(name, high, low)
    highs = (highs + high) | 0
    lows = (lows + low) | 0
  }
  hashText('{', highs, lows)
}

function hashText(characters: string, fromHigh: number, fromLow: number): void {
  let one = fromHigh
  let two = fromLow
  for (let index = 0; index < characters.length; index++) {
    const unit = characters.charCodeAt(index)
    one = Math.imul(one ^ unit, 2654435761)
    two = Math.imul(two ^ unit, 1597334677)
  }
  high = Math.imul(one ^ (one >>> 16), 2246822507) ^ Math.imul(two ^ (two >>> 13), 3266489909)
  low = Math.imul(two ^ (two >>> 16), 2246822507) ^ Math.imul(high ^ (high >>> 13), 3266489909)
}
