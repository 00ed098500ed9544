import { expect, test } from 'vitest'
import type { Edge } from '../edge.ts'
import { listWatchers } from './inspect.ts'

const metricsOf = (query: string, watchers: number, lagSeconds: number) => [
  { name: 'headrace_watchers', values: [{ labels: { query }, value: watchers }] },
  { name: 'headrace_watch_lag_max_seconds', values: [{ labels: { query }, value: lagSeconds }] },
]

function edgeWith(metrics: () => Promise<string>): Edge {
  const metricsJson = async () => JSON.stringify([...metricsOf('a', 1, 0), ...metricsOf('b', 2, 0.5)])
  return { metricsJson, link: { operations: { metrics } }, limits: { statusTimeoutMs: 10 } } as Edge
}

test('adds up the watchers of all edges, takes the longest lag, and leaves out a query without watchers', async () => {
  expect(await listWatchers(edgeWith(async () => JSON.stringify([...metricsOf('b', 3, 0.25), ...metricsOf('c', 0, 1)])))).toEqual([
    { query: 'b', watchers: 5, lagMaxMs: 500 },
    { query: 'a', watchers: 1, lagMaxMs: 0 },
  ])
})

test('reports no figures if the other processes do not respond', async () => {
  await expect(listWatchers(edgeWith(() => new Promise(() => {})))).rejects.toMatchObject({ code: 'not-ready' })
})
