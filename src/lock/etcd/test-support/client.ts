/** A client of locks on etcd by hand, which notes what is pushed to it. Its acquisitions have numbers. */
import { type LockAnswer, type LockEnd, type LockEngine, type LockRequest, readWriteLimit } from '../../contract.ts'
import { onFinished } from '../../../../test/support/concurrent.ts'
import { type EtcdLocksOptions, etcdLocks } from '../engine.ts'

export interface Client {
  readonly engine: LockEngine
  /** Ids that were granted, and 'gap'. */
  readonly received: readonly string[]
  id(number: number): string
  acquire(key: string, number: number, request?: Partial<LockRequest>): Promise<LockAnswer>
  release(key: string, number: number): Promise<LockEnd>
}

/** Closed with the test. */
export function clientAt(url: string, options: EtcdLocksOptions = {}): Client {
  const engine = etcdLocks({ url, timeoutMs: 20_000, clientTtlMs: 60_000, ...options })
  onFinished(() => engine.close())
  const received: string[] = []
  engine.listen({ granted: (id) => received.push(id), broken: () => {}, gap: () => received.push('gap') })
  const id = (number: number): string => `${engine.client}/${number}`
  const defaults = { permits: readWriteLimit, limit: readWriteLimit, ttlMs: 120_000, waitMs: 120_000, tokenFloor: 0 }
  return {
    engine,
    received,
    id,
    acquire: (key, number, request) => engine.acquire({ key, id: id(number), ...defaults, ...request }),
    release: (key, number) => engine.release(key, id(number)),
  }
}
