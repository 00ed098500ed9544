/**
 * The test client that the suites of `conformance.ts` use to access a shared cache store. One client stands for one
 * process, and has shorthand methods for the store's operations.
 */
import assert from 'node:assert/strict'
import type { CacheStore, FillAnswer, LeaseAnswer, StoreRead } from '../../../src/components/cache/contract.ts'

export const longMs = 30_000
/** A duration that outlasts the test's timeout. A test that waits for this long fails. */
export const hourMs = 3_600_000
export const floorKeepMs = 60_000
let keys = 0
export const newKey = (): string => `conformance:${process.pid}:${Date.now().toString(36)}:${keys++}`

const bytes = (text: string): Uint8Array => Buffer.from(text)
export const textOf = (read: StoreRead): string | null => (read.entry === null ? null : Buffer.from(read.entry.body).toString())

/** Simulates one process that uses the shared store. */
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

  /** Acquires the lease of a key and returns its token. Fails the test if the lease is not granted. */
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
  /**
   * Opens another client for the same data, as a separate process would. If `port` is given, the client connects to a
   * proxy of the server on that port. The suite closes the client.
   */
  open(port?: number): Promise<CacheStore>
  /** Returns the server's port. Omit this for a cluster, because the test proxy cannot be placed in front of a cluster. */
  readonly port?: () => number
  /** Returns the time until the server's record for a key expires, in milliseconds. */
  remainingTtlMs(key: string): Promise<number>
  /** Deletes a key from the server, to simulate an eviction when the server is short of memory. */
  evict(key: string): Promise<void>
}

export interface TestRunner {
  describe(name: string, define: () => void): void
  it(name: string, run: () => Promise<void>): void
}

/** Returns a wrapper that runs a test with two store clients, which stand for two processes. */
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
