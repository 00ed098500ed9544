/** Tests `outcomes get --tenant` together with headers, and `queue ls --watch`. */
import { join } from 'node:path'
import { afterAll, describe, expect, onTestFinished, test } from 'vitest'
import { sqliteQueue } from '../../src/entries/sqlite.ts'
import type { QueueEngine } from '../../src/components/queue/contract.ts'
import { createQueue } from '../../src/components/queue/index.ts'
import { flashSale, headrace, onlyDocument, spawnHeadrace, startNode, temporaryFolder } from './headrace.ts'

const folder = temporaryFolder()
afterAll(() => folder.drop())

test("outcomes get refuses --tenant together with a caller's headers, and says what to do", async () => {
  const node = await startNode(flashSale, join(folder.path, 'data'))
  onTestFinished(async () => void (await node.stop()))
  const ended = await headrace(['outcomes', 'get', 'stock.put', 'k1', '-H', 'X-Trace: 1', '--tenant', 'acme', '--url', node.url, '--json'])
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

  test('--watch looks again and again', async () => {
    const file = join(folder.path, 'queue.sqlite')
    await publish(sqliteQueue({ file }))
    const watching = spawnHeadrace(['queue', 'ls', 'orders', '--partitions', '--watch', '--interval', '100ms', '--url', file, '--json'])
    onTestFinished(() => void watching.child.kill())
    await watching.line(/"partition":0,.*"depth":1,.*"leases":0/)
    await publish(sqliteQueue({ file }))
    await watching.line(/"partition":0,.*"depth":2,/)
    expect((await headrace(['queue', 'ls', '--watch', '--interval', '0', '--url', file])).code).toBe(2)
  })
})
