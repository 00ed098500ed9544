/** Checks the Grafana dashboard from docs/operate/monitoring.md against the metrics of a running app. */
import { spawnSync } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import path from 'node:path'
import { expect, test } from 'vitest'
import { z } from 'zod'
import { serve } from '../../src/edge/index.ts'
import { accept, command, defineApp, query } from '../../src/entries/index.ts'
import { programPath } from '../../src/tools/dev-servers/binaries.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { skipSuffix } from '../crash/disk.ts'
import { call, post } from '../http/fixture.ts'
import { root } from '../structure/tree.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'

interface Panel {
  readonly title: string
  readonly targets: readonly { readonly expr: string; readonly legendFormat: string }[]
}

const { panels } = JSON.parse(readFileSync(path.join(root, 'docs/grafana.json'), 'utf8')) as { readonly panels: readonly Panel[] }

test('every metric in the dashboard is exposed at /metrics, with the labels that its panel uses', async () => {
  const input = z.object({})
  let loads = 0
  const app = defineApp({
    name: 'drawn',
    dataDir: temporaryFolder(),
    commands: [command('some.command', { input, key: () => 'k', invalidates: () => ['k'], run: () => accept() })],
    queries: [query('some.query', { input, key: () => 'k', load: () => ++loads })],
  })
  const server = await serve(app, { port: 0, logLevel: 'silent' })
  afterTest(() => server.close())
  const stream = await fetch(`${server.url}/queries/some.query`, { headers: { accept: 'text/event-stream' } })
  afterTest(() => stream.body?.cancel())
  expect((await post(`${server.url}/commands/some.command`, {}, { 'idempotency-key': '1' })).status).toBe(200)
  expect((await call(`${server.url}/queries/some.query`)).status).toBe(200)
  await expect.poll(async () => (await call(`${server.url}/metrics`)).text).toContain('headrace_watch_lag_seconds_bucket')
  // Add a sample for `headrace_limit_reached_in_seconds`, because this forecast has a series only while a limit is being approached.
  const text = (await call(`${server.url}/metrics`)).text.replace(/^# TYPE (headrace_limit_reached_in_seconds) .*/m, '$1{limit="disk"} 1')
  const series = text.split('\n').filter((line) => !line.startsWith('#'))

  const missing = panels.flatMap(({ title, targets }) =>
    targets.flatMap(({ expr, legendFormat }) => {
      const names = expr.match(/\b(?:headrace|process)_\w+/g) ?? []
      if (names.length === 0) return [`${title}: no metric in ${expr}`]
      const grouped = [...expr.matchAll(/\bby \(([^)]+)\)/g)].flatMap(([, list = '']) => list.split(', '))
      const matched = [...expr.matchAll(/(\w+)[!=]=?~?"/g)].map(([, label = '']) => label)
      const inLegend = [...legendFormat.matchAll(/\{\{(\w+)\}\}/g)].map(([, label = '']) => label)
      // Ignore the label `instance`, because Prometheus adds it to every series that it scrapes from a node.
      const labels = new Set([...grouped, ...matched, ...inLegend].filter((label) => label !== 'instance'))
      return names
        .filter(
          (name) => !series.some((line) => /^\w+/.exec(line)?.[0] === name && [...labels].every((label) => line.includes(`${label}="`))),
        )
        .map((name) => `${title}: ${name} by ${[...labels].join(', ')}`)
    }),
  )
  expect(panels.length).toBeGreaterThan(9)
  expect(missing).toEqual([])
})

const why = serverMissing('prometheus')

test.skipIf(why !== null)(`the panel "Accepts commands" shows 0 exactly when a node is down or not ready${skipSuffix(why)}`, () => {
  const expr = panels.find(({ title }) => title === 'Accepts commands')?.targets[0]?.expr.replaceAll('$instance', '.*')
  // Each series has one value per minute. Node b is down in the second minute, and not ready in the fourth. In the last minute,
  // Prometheus has no data for any node.
  const series = {
    'up{job="shop",instance="a"}': '1 1 1 1 1 stale',
    'up{job="shop",instance="b"}': '1 0 1 1 1 stale',
    'up{job="other",instance="printer"}': '0 0 0 0 0 0',
    'headrace_ready{job="shop",instance="a"}': '1 1 1 1 1 stale',
    'headrace_ready{job="shop",instance="b"}': '1 stale 1 0 1 stale',
  }
  const played = {
    interval: '1m',
    input_series: Object.entries(series).map(([name, values]) => ({ series: name, values })),
    promql_expr_test: [1, 0, 1, 0, 1, 0].map((value, minute) => ({
      expr,
      eval_time: `${minute}m`,
      exp_samples: [{ labels: '{}', value }],
    })),
  }
  const file = path.join(temporaryFolder(), 'played.json')
  writeFileSync(file, JSON.stringify({ tests: [played] }))
  const { status, stdout, stderr } = spawnSync(programPath('promtool'), ['test', 'rules', file], { encoding: 'utf8' })
  expect(status, stdout + stderr).toBe(0)
})
