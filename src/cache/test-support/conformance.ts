/**
 * What every shared store of the cache promises, as tests. A driver's test gives
 * the way to open clients on one server, and the runner it lives in:
 *
 *   cacheConformance({ describe, it }, 'redis', { open })
 */
import type { CacheHarness, TestRunner } from './conformance-client.ts'
import { coherenceConformance } from './coherence-conformance.ts'
import { leaseConformance } from './leases-conformance.ts'
import { valueConformance } from './values-conformance.ts'

export function cacheConformance(runner: TestRunner, engine: string, harness: CacheHarness): void {
  valueConformance(runner, engine, harness)
  leaseConformance(runner, engine, harness)
  coherenceConformance(runner, engine, harness)
}
