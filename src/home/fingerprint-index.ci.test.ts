import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { repeatCount } from '../../test/support/tiers.ts'
import { fingerprintEnd, createFingerprinter, FingerprintIndex, shardCount } from './fingerprint-index.ts'

const of = createFingerprinter('a home')
const wordsOf = (fingerprint: number): [number, number] => [Math.floor(fingerprint / 2 ** 32), fingerprint | 0]
const sorted = (places: Iterable<number>): number[] => [...places].sort((a, b) => a - b)

test('computes the same fingerprints as before, because existing homes store them', () => {
  expect([of(''), of('order.buy/default/1'), createFingerprinter('another')('order.buy/default/1')]).toMatchInlineSnapshot(`
    [
      386765147688,
      465331224767,
      640741581675,
    ]
  `)
})

test('finds exactly the places that were added for a fingerprint and not dropped, across rebuilds and growth', async () => {
  // Use only two shards, so that each shard is rebuilt often. Include the lowest and the highest fingerprint.
  const fingerprint = fc
    .tuple(fc.constantFrom(0, 1_023), fc.oneof(fc.nat(2 ** 30 - 1), fc.nat(3), fc.constant(2 ** 30 - 1)))
    .map(([part, rest]) => rest * 1_024 + part)
  const added = fc.record({ add: fc.array(fingerprint, { maxLength: 80, size: 'max' }), ahead: fc.nat(3_000), isLoad: fc.boolean() })
  const step = fc.oneof({ weight: 8, arbitrary: added }, fc.record({ forget: fc.nat(1_000) }), fc.constant({ tidy: true }))
  const property = fc.property(fc.constantFrom(0, 2 ** 31 - 100_000), fc.array(step, { maxLength: 50, size: 'max' }), (first, steps) => {
    const index = new FingerprintIndex()
    // The bulk load is deliberately sized too small for the fingerprints that will be added.
    const load = index.load(10, 1)
    const model = new Map<number, number[]>()
    let floor = first
    for (const next of steps) {
      if ('add' in next)
        for (const each of next.add) {
          const place = floor + next.ahead
          if (next.isLoad) load.add(...wordsOf(each), place)
          else index.add(each, place)
          if (!next.isLoad && !index.find(each).includes(place)) return false
          model.set(each, [...(model.get(each) ?? []), place])
        }
      else if ('forget' in next) {
        floor += next.forget
        index.dropBelow(floor)
      } else while (index.compact());
    }
    while (load.finish());
    const queried = [...model.keys()].flatMap((each) => [each, (each + 1_024) % fingerprintEnd, (each + 2 ** 32) % fingerprintEnd])
    const known = (each: number): number[] => sorted(new Set(model.get(each))).filter((place) => place >= floor)
    return queried.every((each) => sorted(index.find(each)).join() === known(each).join())
  })
  await fc.assert(property, { seed: 32, numRuns: repeatCount({ some: 20, all: 60 }) })
})

test('lists every fingerprint of a place in small steps, including the most recently added ones', () => {
  const index = new FingerprintIndex()
  const all = [0, fingerprintEnd - 1, ...Array.from({ length: 200_000 }, (_, n) => of(String(n)))]
  for (const [n, fingerprint] of all.entries()) index.add(fingerprint, n < 2 ? 8 : 7 + (n % 3))
  const listed: number[] = []
  let steps = 0
  for (let part = 0; part < shardCount; steps++) part = index.list(8, part, listed)
  expect(sorted(listed).join()).toBe(sorted(all.filter((_, n) => n < 2 || n % 3 === 1)).join())
  expect(steps).toBeGreaterThan(3)
})

test('uses at most 6 bytes per id while ids are added and dropped, and frees the memory of dropped ids', () => {
  const [retained, perPlace] = [1_000_000, 4_096]
  const index = new FingerprintIndex()
  let [most, mistakes] = [0, 0]
  for (let n = 0; n < retained * 1.6; n++) {
    const fingerprint = of(String(n))
    mistakes += index.find(fingerprint).length
    index.add(fingerprint, Math.floor(n / perPlace))
    if (n < retained || n % perPlace !== 0) continue
    index.dropBelow(Math.floor((n - retained) / perPlace))
    most = Math.max(most, index.bytes)
  }
  expect(most / retained).toBeLessThan(6)
  // About one false match is expected with 40-bit fingerprints. With 32-bit fingerprints there would be about 250.
  expect(mistakes).toBeLessThan(10)
  index.dropBelow(retained)
  let calls = 0
  while (index.compact()) calls += 1
  expect(calls).toBeGreaterThan(10)
  expect(index.bytes).toBeLessThan(1_000_000)
})

test('uses less than 5.4 bytes per id after a bulk load', () => {
  const count = 1_000_000
  const index = new FingerprintIndex()
  const load = index.load(count, count / 4_096)
  for (let n = 0; n < count; n++) load.add(...wordsOf(of(String(n))), n >> 12)
  while (load.finish());
  expect(index.bytes / count).toBeLessThan(5.4)
  expect(index.find(of('999999'))).toEqual([999_999 >> 12])
})
