/**
 * Benchmarks the in-memory index of command ids in isolation. As for a real command, each new id is hashed, looked up
 * and added, and the oldest id expires.
 */
import { randomFillSync, randomUUID } from 'node:crypto'
import { createFingerprinter, FingerprintIndex } from '../../dist/home/fingerprint-index.js'
import { type Comparison, comparison, type ContenderFactory } from '../harness.ts'
import { idsOf } from './homes.ts'

const perPlace = 4_096
const perChunk = 1_000

function ofSize(size: number): ContenderFactory {
  return (workplace) => {
    const ids = Math.max(perChunk, idsOf(size, workplace))
    const index = new FingerprintIndex()
    const load = index.load(ids, ids / perPlace)
    const random = new Uint32Array(perChunk * 2)
    let next = 0
    while (next < ids) {
      randomFillSync(random)
      for (let at = 0; at < random.length; at += 2)
        load.add((random[at + 1] as number) & 0xff, random[at] as number, Math.floor(next++ / perPlace))
    }
    while (load.finish());
    const fingerprintOf = createFingerprinter(randomUUID())
    // All rounds together add enough ids for every shard of the index to be rebuilt.
    const count = Math.max(workplace.quick ? 10_000 : 1_000_000, ids / 60)
    return {
      async run() {
        let [lookupMs, addMs, longestMs, mistakes] = [0, 0, 0, 0]
        for (let done = 0; done < count; done += perChunk) {
          const fresh: string[] = JSON.parse(JSON.stringify(Array.from({ length: perChunk }, () => `order.buy/default/${randomUUID()}`)))
          const started = performance.now()
          const fingerprints = fresh.map(fingerprintOf)
          for (const fingerprint of fingerprints) mistakes += index.find(fingerprint).length
          const lookupEndedAt = performance.now()
          for (const fingerprint of fingerprints) index.add(fingerprint, Math.floor(next++ / perPlace))
          index.dropBelow(Math.floor((next - ids) / perPlace))
          const ms = performance.now() - lookupEndedAt
          ;[lookupMs, addMs, longestMs] = [lookupMs + lookupEndedAt - started, addMs + ms, Math.max(longestMs, ms)]
        }
        const each = 1_000 / count
        return { value: lookupMs * each, addUs: addMs * each, longestMs, mistakes: (mistakes * 100) / count, bytes: index.bytes / ids }
      },
    }
  }
}

export function indexAlone(): Comparison {
  const sizes = { '1,000': 1e3, '1 million': 1e6, '30 million': 30e6, '200 million': 200e6 }
  const largest = '200 million'
  return comparison({
    unit: 'µs',
    contenders: Object.fromEntries(Object.entries(sizes).map(([name, size]) => [name, ofSize(size)])),
    figures: [
      ...Object.keys(sizes).flatMap((of) => [
        { name: `index of ${of} ids, lookup of a new id`, of },
        { name: '… adding the id', of, take: 'addUs' },
      ]),
      { name: '… adding 1,000 ids, worst case', of: largest, take: 'longestMs', unit: 'ms' },
      { name: '… new ids that need a disk lookup', of: largest, take: 'mistakes', unit: '%' },
      { name: '… memory per id', of: largest, take: 'bytes', unit: 'bytes', goal: { atMost: 6 } },
    ],
  })
}
