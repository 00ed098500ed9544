/**
 * Computes a digest that shows whether two JSON values are equal, regardless of the order of object members.
 * Serializing the members in a canonical order would cost one microsecond per command. This digest costs no more than a
 * SHA-256 of the text.
 *
 * The digest has 64 bits in two halves, each a multiplicative hash as in `hash53`. The hashes of an object's members
 * are added, so their order does not matter. The digest distinguishes a retry from a different input with the same
 * command id. It does not resist attacks, but a client that constructs a collision misleads only itself.
 *
 * Home stores these digests, so the algorithm must never change.
 */
import { digestOf } from '../hash.ts'
import { parseJson } from './parse-json.ts'

/**
 * The two halves of the latest result of `hashText` or `hashValue`. These variables avoid allocating an object for each
 * result.
 */
let high = 0
let low = 0

export function digestOfJson(value: unknown): string {
  hashValue(value)
  return `${high}.${low}`
}

/**
 * An outcome that was imported from the first release's journal has a digest of the JSON text instead. Such a digest
 * has no dot.
 */
export function isSameInput(stored: string, { digest, input }: { readonly digest: string; readonly input: string }): boolean {
  return stored === digest || (!stored.includes('.') && stored === digestOf(JSON.stringify(parseJson(input, 'The input'))))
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
