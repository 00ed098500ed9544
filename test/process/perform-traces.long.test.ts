/** Tests that a trace continues in the separate process in which `headrace start` calls `perform`. */
import { mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { expect, test } from 'vitest'
import { post, startNode } from '../cli/headrace.ts'
import { root } from '../structure/tree.ts'
import { afterTest } from '../support/apps.ts'

const tracing = `
import { trace } from '@opentelemetry/api'
import { TracerProvider } from '@opentelemetry/sdk-trace'
import { traceCommands } from 'headrace/opentelemetry'

const onEnd = (span) =>
  console.log(JSON.stringify({ span: span.name, ...span.spanContext(), parent: span.parentSpanContext?.spanId, pid: process.pid }))
trace.setGlobalTracerProvider(new TracerProvider({ spanProcessors: [{ onStart() {}, onEnd }] }))
traceCommands()
`

test('the request, the call of perform and the follow-up share one trace, across three processes', async () => {
  // The folder is inside the repository, so that the program can import packages by name.
  const folder = join(root, '.cache/perform-traces')
  rmSync(folder, { recursive: true, force: true })
  mkdirSync(folder, { recursive: true })
  afterTest(() => rmSync(folder, { recursive: true, force: true }))
  writeFileSync(join(folder, 'tracing.mjs'), tracing)
  const environment = { NODE_OPTIONS: `--import ${pathToFileURL(join(folder, 'tracing.mjs')).href}` }
  const node = await startNode(join(root, 'test/cli/scheduled-app.mjs'), join(folder, 'data'), [], { environment })
  afterTest(() => node.stop())
  const spanOf = async (name: string) =>
    JSON.parse(await node.line(new RegExp(`^\\{"span":"${name}"`))) as { traceId: string; spanId: string; pid: number }

  await post(node.url, 'seat.hold', 'one', { command: 'payment.charge' })
  const [request, ...steps] = await Promise.all([spanOf('seat.hold'), spanOf('perform payment.charge'), spanOf('payment.charge')])

  for (const step of steps) expect(step).toMatchObject({ traceId: request.traceId, parent: request.spanId })
  expect(new Set([request, ...steps].map(({ pid }) => pid)).size).toBe(3)
})
