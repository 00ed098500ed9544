/**
 * A client of a shared store as the suites of `conformance.ts` use it: one
 * process, with short words for what it does.
 */
import assert from 'node:assert/strict'
import type { CacheStore, FillAnswer, LeaseAnswer, StoreRead } from '../contract.ts'

export const longMs = 30_000
export const floorKeepMs = 60_000
let keys = 0
export const newKey = (): string => `conformance:${process.pid}:${Date.now().toString(36)}:${keys++}`

const bytes = (text: string): Uint8Array => Buffer.from(text)
export const textOf = (read: StoreRead): string | null => (read.entry === null ? null : Buffer.from(read.entry.body).toString())

/** One process. */
export class StoreClient {
  readonly store: CacheStore

  constructor(store: CacheStore) {
    this.store = store
  }

  requestLease(
    key: string,
    options: {
      readonly floor?: number
      readonly minVersion?: number
      readonly refresh?: boolean
      readonly leaseMs?: number
      readonly floorKeepMs?: number
    } = {},
  ): Promise<LeaseAnswer> {
    return this.store.lease({ key, floor: 0, minVersion: 0, refresh: false, leaseMs: longMs, floorKeepMs, ...options })
  }

  /** Takes a lease that must be free. */
  async lease(key: string, options: Parameters<StoreClient['requestLease']>[1] = {}): Promise<string> {
    const result = await this.requestLease(key, options)
    assert.equal(result.state, 'leased')
    return (result as { token: string }).token
  }

  fill(
    key: string,
    token: string | null,
    version: number | null,
    text: string,
    options: {
      readonly freshMs?: number
      readonly keepMs?: number
      readonly raise?: boolean
      readonly withinMs?: number
      readonly floorKeepMs?: number
    } = {},
  ): Promise<FillAnswer> {
    return this.store.fill({
      key,
      token,
      version,
      raise: false,
      body: bytes(text),
      freshMs: longMs,
      keepMs: longMs,
      floorKeepMs,
      ...options,
    })
  }

  raise(key: string, version: number, keepMs = floorKeepMs): Promise<void> {
    return this.store.change([{ kind: 'key', name: key, version }], keepMs)
  }

  cut(key: string, keepMs = floorKeepMs): Promise<void> {
    return this.store.change([{ kind: 'key', name: key, version: null }], keepMs)
  }
}

export interface CacheHarness {
  /** Opens one more client, as another process would, on the same data; on another port, where a proxy to the server is. The suite closes it. */
  open(port?: number): Promise<CacheStore>
  /** Where the server listens; left out for a cluster, which no proxy can stand before. */
  readonly port?: () => number
  /** How long the server will keep what it has of a key, in milliseconds. */
  remainingTtlMs(key: string): Promise<number>
  /** Makes the server forget a key, as it does when it needs the memory. */
  evict(key: string): Promise<void>
}

export interface TestRunner {
  describe(name: string, define: () => void): void
  it(name: string, run: () => Promise<void>): void
}

/** Gives a test two clients, as of two processes. */
export function clientPairFixture(harness: CacheHarness) {
  return (run: (one: StoreClient, other: StoreClient) => Promise<void>) => async (): Promise<void> => {
    const stores = [await harness.open(), await harness.open()] as const
    try {
      await run(new StoreClient(stores[0]), new StoreClient(stores[1]))
    } finally {
      await Promise.all(stores.map((store) => store.close()))
    }
  }
}
