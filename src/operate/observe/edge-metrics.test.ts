import { AggregatorRegistry, Registry } from 'prom-client'
import { expect, test } from 'vitest'
import { createFailureTimer } from './edge-metrics.ts'

test('headrace_http_failing_seconds grows while failures keep occurring, and is the maximum over all edges', async () => {
  let now = 0
  const edges = [new Registry(), new Registry()]
  const failures = edges.map((registry) => createFailureTimer(registry, () => now))
  const after = async (seconds: number, fail: boolean) => {
    now += seconds * 1_000
    if (fail) for (const failed of failures) failed()
    const node = AggregatorRegistry.aggregate(await Promise.all(edges.map((registry) => registry.getMetricsAsJSON())))
    return Number(/^headrace_http_failing_seconds (.*)$/m.exec(await node.metrics())?.[1])
  }

  expect([await after(1, false), await after(1, true), await after(14, false)]).toEqual([0, 0, 0])
  expect([await after(1, true), await after(5, true), await after(10, false)]).toEqual([15, 20, 20])
  expect([await after(6, false), await after(1, true), await after(2, true)]).toEqual([0, 0, 2])
})
