import { expect, test } from 'vitest'
import { RollingRestart } from './rolling-restart.ts'
import type { SaleNodes } from './sale-nodes.ts'

test('a rolling restart stops when its signal is aborted, even if the balancer update never completes', async () => {
  const stop = new AbortController()
  const node = { stop: async () => {}, start: async () => 0 }
  const nodes = { all: [node, node], drain: async () => {} } as unknown as SaleNodes
  const setExcluded = (): Promise<void> => new Promise(() => stop.abort())
  const restart = new RollingRestart({ nodes, setExcluded, startAtCount: 0, waitForKills: async () => {}, signal: stop.signal })
  restart.onCompleted(1)
  await restart.settled()
  expect(restart.restarted).toBe(1)
})
