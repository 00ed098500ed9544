/**
 * A test client that calls the etcd lock engine directly, and records the notifications that it receives. Tests
 * identify each acquisition by a number.
 */
import {
  type LockAnswer,
  type LockEnd,
  type LockEngine,
  type LockRequest,
  readWriteLimit,
} from '../../../../src/components/lock/contract.ts'
import { onFinished } from '../../concurrent.ts'
import { type EtcdLocksOptions, etcdLocks } from '../../../../src/components/lock/etcd/engine.ts'

export interface Client {
  readonly engine: LockEngine
  /** The notifications received so far: the id of each granted acquisition, and `'gap'` whenever notifications may have been lost. */
  readonly received: readonly string[]
  id(number: number): string
  acquire(key: string, number: number, request?: Partial<LockRequest>): Promise<LockAnswer>
  release(key: string, number: number): Promise<LockEnd>
}

/** Creates a test client that is closed automatically when the test ends. */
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
