/**
 * The conformance suite that every shared cache store must pass. A driver's test file passes in its test runner, and a
 * function that opens clients to one server:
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
