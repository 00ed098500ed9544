/** Command lines as the pages and the help of 0.1.0 show them. */
import { writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { rabbitmqQueue } from '../../../src/entries/rabbitmq.ts'
import { sqliteQueue } from '../../../src/entries/sqlite.ts'
import type { QueueEngine } from '../../../src/components/queue/contract.ts'
import { createQueue } from '../../../src/components/queue/index.ts'
import { serverMissing } from '../../support/dev-servers/servers.ts'
import { flashSale, get, headrace, type Node, onlyDocument, spawnHeadrace, startNode, temporaryFolder } from '../../cli/headrace.ts'
import { newVirtualHost } from '../../support/shared-servers.ts'

const folder = temporaryFolder()
let node: Node
beforeAll(async () => {
  node = await startNode(flashSale, join(folder.path, 'data'))
})
afterAll(async () => {
  await node.stop()
  folder.drop()
})

const ask = (...words: string[]) => headrace([...words, '--url', node.url, '--json'])
const stock = '{"sku":"s{i / 2}","price":1,"remaining":"{i + 10}"}'

test('version names Headrace, Node and SQLite', async () => {
  const versions = onlyDocument(await headrace(['version', '--json']))
  expect(versions).toMatchObject({ node: process.version.slice(1), sqlite: expect.stringMatching(/^3\./) })
  expect(`${versions['headrace']}\n`).toBe((await headrace(['--version'])).stdout)
})

test('start tells how many commands it has found waiting, under the old name too', () => {
  expect(node.ready['recovered']).toMatchObject({ waiting: 0, queued: 0 })
})

describe('load', () => {
  test('fills a template in, under ids with the given prefix, and says how to write it now', async () => {
    const ended = await ask('load', 'stock.put', '-n', '4', '-c', '1', '--input', stock, '--id-prefix', 'fill')
    expect(onlyDocument(ended)).toMatchObject({ ok: true, url: node.url, answers: { committed: 4 } })
    expect(ended.stderr).toContain('"sku": "s" + Math.floor(i / 2)')
    expect((await get(`${node.url}/queries/stock.left?sku=s1`)).body).toMatchObject({ remaining: 13 })
    expect((await get(`${node.url}/outcomes/stock.put/fill-3`)).body).toMatchObject({ status: 'committed' })
  })

  test('draws queries from --query-input, beside commands from a file', async () => {
    const file = join(folder.path, 'stock.ndjson')
    writeFileSync(file, '{"sku":"filed","price":1,"remaining":1}\n'.repeat(6))
    const ended = await ask('load', 'stock.put', '--from', file, '--query', 'stock.left', '--query-input', '{"sku":"q{i % 3}"}')
    expect(onlyDocument(ended)).toMatchObject({ ok: true, reads: { answers: { answered: 6 } }, cache: { keys: 3 } })
  })

  test('sends --prefer, and names the flag for it', async () => {
    const ended = await ask('load', 'stock.put', '-n', '3', '--input', stock, '--prefer', 'respond-async')
    expect(onlyDocument(ended)).toMatchObject({ answers: { committed: 0, pending: 3 } })
    expect(ended.stderr).toContain("-H 'Prefer: respond-async'")
  })

  test('gives a command up after --timeout and --retry-for', async () => {
    // It describes the app as the node does, and answers no command.
    const silent = createServer((request, response) => {
      if (request.method === 'GET') void fetch(node.url + request.url).then(async (answer) => response.end(await answer.text()))
    })
    await new Promise<void>((resolve) => silent.listen(0, '127.0.0.1', resolve))
    onTestFinished(() => void silent.close().closeAllConnections())
    const url = `http://127.0.0.1:${(silent.address() as AddressInfo).port}`
    const words = ['load', 'stock.put', '-n', '1', '--input', stock, '--timeout', '1s', '--retry-for', '2500ms', '--url', url, '--json']
    const summary = onlyDocument<{ ok: boolean; retries: object }>(await headrace(words, { timeoutMs: 25_000 }))
    expect(summary.ok).toBe(false)
    expect(summary.retries).not.toEqual({})
  })
})

test.each([
  ['load', 'stock.put', '--input', stock],
  ['outcomes', 'get', 'stock.put', 'fill-3', '-H', 'X-Trace: 1'],
])('%s refuses to name a tenant to a node, and says what to do', async (...words) => {
  const ended = await ask(...words, '--tenant', 'acme')
  expect(ended.code).toBe(2)
  expect(onlyDocument(ended)).toMatchObject({ error: { hint: expect.stringContaining('identify') } })
})

describe('queue ls', () => {
  async function publish(engine: QueueEngine): Promise<void> {
    const queue = createQueue({ engine })
    await queue.declare('orders', { partitions: 1 })
    await queue.producer.publish('orders', 1, { key: 'a' })
    await queue.close()
  }

  test('--watch looks again and again, and a partition says whether it is leased', async () => {
    const file = join(folder.path, 'queue.sqlite')
    await publish(sqliteQueue({ file }))
    const watching = spawnHeadrace(['queue', 'ls', 'orders', '--partitions', '--watch', '--interval', '100ms', '--url', file, '--json'])
    onTestFinished(() => void watching.child.kill())
    await watching.line(/"partition":0,.*"depth":1,.*"leased":false/)
    await publish(sqliteQueue({ file }))
    await watching.line(/"partition":0,.*"depth":2,/)
    expect((await headrace(['queue', 'ls', '--watch', '--interval', '0', '--url', file])).code).toBe(2)
  })

  const missing = serverMissing('rabbitmq')
  test.skipIf(missing !== null)(
    ['--ages is accepted, and for safety takes no message of RabbitMQ', missing ?? []].flat().join('; '),
    async () => {
      const url = await newVirtualHost()
      await publish(rabbitmqQueue({ url }))
      const ls = async (...more: string[]) =>
        onlyDocument(await headrace(['queue', 'ls', 'orders', '--interval', '0', '--url', url, '--json', ...more]))
      expect(await ls()).toMatchObject({ depth: 1, oldestAgeMs: null })
      expect(await ls('--ages')).toMatchObject({ depth: 1, oldestAgeMs: null })
    },
  )
})
