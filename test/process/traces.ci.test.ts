/** Tests the tracing example from docs/operate/monitoring.md by loading it into every process of a node. */
import { mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import path from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { expect, test } from 'vitest'
import { post, startNode } from '../cli/headrace.ts'
import { root } from '../structure/tree.ts'

const app = fileURLToPath(new URL('app.mjs', import.meta.url))

test('one trace covers a request from the edge to the commit in the owner', async ({ onTestFinished }) => {
  // The folder is inside the repository, so that the example can import packages by name.
  const folder = path.join(root, '.cache/traces')
  rmSync(folder, { recursive: true, force: true })
  mkdirSync(folder, { recursive: true })
  onTestFinished(() => rmSync(folder, { recursive: true, force: true }))
  const [program = ''] = /^\/\/ tracing\.mjs\n[^`]+/m.exec(readFileSync(path.join(root, 'docs/operate/monitoring.md'), 'utf8')) ?? []
  const tracing = path.join(folder, 'tracing.mjs')
  writeFileSync(tracing, program)
  const environment = { NODE_OPTIONS: `--import ${pathToFileURL(tracing).href}`, OTEL_BSP_SCHEDULE_DELAY: '10' }
  const node = await startNode(app, path.join(folder, 'data'), [], { environment })
  const traceId = '0af7651916cd43dd8448eb211c80319c'
  const traceparent = `00-${traceId}-b7ad6b7169203331-01`
  expect(await post(node.url, 'note.add', 'one', {}, { traceparent })).toMatchObject({ status: 200 })
  await Promise.all([node.line(/name: 'note.add'/), node.line(/name: 'commit'/)])
  const { stdout } = await node.stop()
  const spans = [...stdout.matchAll(/traceId: '(\w+)'[\s\S]*?\n {2}name: '([\w.]+)',\n {2}id: '(\w+)'/g)].map(([, trace, name]) => ({
    trace,
    name,
  }))
  expect(spans.map(({ name }) => name).toSorted()).toEqual(['apply', 'batch', 'commit', 'decide', 'load', 'note.add', 'save', 'wait'])
  expect(new Set(spans.map(({ trace }) => trace))).toEqual(new Set([traceId]))
})
