import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { repeatCount } from '../../../../test/support/tiers.ts'
import { hash32 } from '../../../std/hash.ts'
import { frequencyMax, QueueNode, S3Fifo } from './s3-fifo.ts'
import { shifting, zipf, zipfWithScans } from '../../../../test/support/cache/synthetic-workloads.ts'

class Numbered extends QueueNode {
  readonly key: number
  constructor(key: number) {
    super(Math.imul(key + 1, 0x9e3779b1) >>> 0, 1)
    this.key = key
  }
}

/** Returns the number of cache hits that the S3-FIFO eviction policy achieves on a trace of requests, in a cache of `capacity` keys. */
function s3FifoHits(trace: Uint32Array, capacity: number): number {
  const index = new Map<number, Numbered>()
  const cache = new S3Fifo<Numbered>({ bytesMax: capacity, entriesMax: capacity }, ({ key }) => index.delete(key))
  let hits = 0
  for (const key of trace) {
    const node = index.get(key)
    if (node !== undefined) {
      hits++
      if (node.frequency < frequencyMax) node.frequency++
      continue
    }
    const made = new Numbered(key)
    index.set(key, made)
    cache.add(made)
  }
  return hits
}

/** Like `s3FifoHits`, but evicts the least recently used key (LRU), as most caches do. */
function lruHits(trace: Uint32Array, capacity: number): number {
  const cached = new Map<number, true>()
  // One iterator serves all evictions, because a new iterator must first skip every deleted entry.
  const oldest = cached.keys()
  let hits = 0
  for (const key of trace) {
    if (cached.delete(key)) hits++
    else if (cached.size >= capacity) cached.delete(oldest.next().value as number)
    cached.set(key, true)
  }
  return hits
}

class Node extends QueueNode {
  readonly key: string
  constructor(key: string, size: number) {
    super(hash32(key), size)
    this.key = key
  }
}

/**
 * A naive reference model of the S3-FIFO queues, which uses plain arrays and recomputes every sum. The model omits the
 * adaptation to changing hot keys, because the tests are too short to trigger that adaptation.
 */
class Model {
  small: { key: string; size: number; frequency: number }[] = []
  main: { key: string; size: number; frequency: number }[] = []
  ghosts: string[] = []
  readonly bytesMax: number
  readonly entriesMax: number
  constructor(bytesMax: number, entriesMax: number) {
    this.bytesMax = bytesMax
    this.entriesMax = entriesMax
  }
  find(key: string) {
    return [...this.small, ...this.main].find((node) => node.key === key)
  }
  bytes(list = [...this.small, ...this.main]): number {
    return list.reduce((sum, { size }) => sum + size, 0)
  }
  span(): number {
    return Math.max(this.main.length, this.small.length, 16)
  }
  add(key: string, size: number): void {
    if (size > this.bytesMax / 4) return
    const place = this.ghosts.lastIndexOf(key)
    const remembered = place >= 0 && this.ghosts.length - 1 - place < this.span()
    // A ghost (the record of an evicted key) can be used only once. Its slot is blanked instead of removed, because the age of
    // the other ghosts is computed from their positions.
    if (remembered) this.ghosts[place] = ''
    const list = remembered ? this.main : this.small
    list.unshift({ key, size, frequency: 0 })
    while (this.bytes() > this.bytesMax || this.small.length + this.main.length > this.entriesMax) this.evict()
  }
  evict(): void {
    const overShare = this.small.length > 0 && (this.bytes(this.small) >= this.bytesMax / 10 || this.small.length >= this.entriesMax / 10)
    if (overShare || this.main.length === 0) {
      const node = this.small.pop() as (typeof this.small)[number]
      if (node.frequency > 0) this.main.unshift({ ...node, frequency: 0 })
      else this.ghosts.push(node.key)
      return
    }
    const node = this.main.pop() as (typeof this.main)[number]
    if (node.frequency > 0) this.main.unshift({ ...node, frequency: node.frequency - 1 })
  }
  remove(key: string): void {
    if (this.main.some((node) => node.key === key)) this.ghosts.push(key)
    this.small = this.small.filter((node) => node.key !== key)
    this.main = this.main.filter((node) => node.key !== key)
  }
}

type Step = { readonly kind: 'ask' | 'remove' | 'replace'; readonly key: number; readonly size: number }

describe('S3-FIFO', () => {
  it("keeps the same entries as a model of the paper's algorithm, and stays within its limits, for any requests", async () => {
    const step: fc.Arbitrary<Step> = fc.record({
      kind: fc.constantFrom('ask', 'ask', 'ask', 'ask', 'remove', 'replace'),
      key: fc.nat(60),
      size: fc.integer({ min: 1, max: 40 }),
    })
    await fc.assert(
      fc.property(
        fc.array(step, { maxLength: 400 }),
        fc.integer({ min: 16, max: 40 }),
        fc.integer({ min: 100, max: 600 }),
        (steps, entriesMax, bytesMax) => {
          const index = new Map<string, Node>()
          const cache = new S3Fifo<Node>({ bytesMax, entriesMax }, (node) => index.delete(node.key))
          const model = new Model(bytesMax, entriesMax)
          for (const { kind, key: number, size } of steps) {
            // The hashes of these key names do not collide in the table of recently evicted keys. This is required, because the
            // reference model does not simulate hash collisions.
            const key = `key-${number}`
            const node = index.get(key)
            expect(node === undefined).toBe(model.find(key) === undefined)
            if (node === undefined) {
              const made = new Node(key, size)
              index.set(key, made)
              if (!cache.add(made)) index.delete(key)
              model.add(key, size)
            } else if (kind === 'ask') {
              if (node.frequency < frequencyMax) node.frequency++
              const twin = model.find(key)
              if (twin !== undefined) twin.frequency = Math.min(frequencyMax, twin.frequency + 1)
            } else if (kind === 'remove') {
              cache.remove(node)
              index.delete(key)
              model.remove(key)
            } else {
              // A replacement of the same size keeps the entry's queue position and access frequency.
              const made = new Node(key, node.size)
              index.set(key, made)
              cache.replace(node, made)
            }
            const cachedKeys = [...cache.nodes()].map((one) => one.key)
            expect(cachedKeys).toEqual([...model.main, ...model.small].map((one) => one.key))
            expect(new Set(cachedKeys)).toEqual(new Set(index.keys()))
            expect(cache.entries).toBe(cachedKeys.length)
            expect(cache.bytes).toBe(model.bytes())
            expect(cache.bytes).toBeLessThanOrEqual(bytesMax)
            expect(cache.entries).toBeLessThanOrEqual(entriesMax)
          }
        },
      ),
      { numRuns: repeatCount({ some: 100, all: 300 }) },
    )
  })

  it('refuses an entry that is larger than a quarter of its capacity', () => {
    const cache = new S3Fifo<Node>({ bytesMax: 1_000, entriesMax: 100 }, () => {})
    expect(cache.add(new Node('large', 251))).toBe(false)
    expect(cache.add(new Node('fits', 250))).toBe(true)
    expect(cache.bytes).toBe(250)
  })

  it('stays within `bytesMax` when entries are replaced by larger entries', () => {
    const index = new Map<string, Node>()
    const cache = new S3Fifo<Node>({ bytesMax: 1_000, entriesMax: 100 }, (node) => index.delete(node.key))
    for (let i = 0; i < 10; i++) {
      const node = new Node(`k${i}`, 100)
      index.set(node.key, node)
      cache.add(node)
    }
    for (const old of [...index.values()]) {
      if (index.get(old.key) !== old) continue
      const node = new Node(old.key, 200)
      index.set(old.key, node)
      cache.replace(old, node)
      expect(cache.bytes).toBeLessThanOrEqual(1_000)
    }
    expect([...index.values()].reduce((sum, { size }) => sum + size, 0)).toBe(cache.bytes)
  })

  it("beats LRU's hit rate by 4 points on Zipf 0.99 and by 5 with scans, and loses under 0.5 on a shifting key set", () => {
    const capacity = 2_000
    const keys = 20_000
    const requests = 400_000
    const points = (trace: Uint32Array): number => (100 * (s3FifoHits(trace, capacity) - lruHits(trace, capacity))) / trace.length
    expect(points(zipf(1, keys, 0.99, requests))).toBeGreaterThan(4)
    expect(points(zipfWithScans(2, keys, 0.99, requests))).toBeGreaterThan(5)
    expect(points(shifting(3, keys, 0.99, requests))).toBeGreaterThan(-0.5)
  })
})
