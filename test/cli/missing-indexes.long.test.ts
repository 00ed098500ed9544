import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect, test } from 'vitest'
import { afterTest, temporaryFolder } from '../support/apps.ts'
import { get, headrace, post, startNode } from './headrace.ts'

test('the doctor names the reads without an index, also those of the reader process', async () => {
  const node = await startNode(fileURLToPath(new URL('missing-indexes-app.mjs', import.meta.url)), join(temporaryFolder(), 'data'))
  afterTest(() => node.stop('SIGKILL'))
  await post(node.url, 'place', 'id-1', { lot: 'a' })
  await get(`${node.url}/queries/list?lot=a`)
  const report = async () => (await headrace(['doctor', '--url', node.url])).stdout.replace(/\s+/g, ' ')
  await expect.poll(report, { timeout: 60_000 }).toMatch(/Command 'place' reads 'bid' by bidder.*Query 'list' reads 'bid' by lot/)
  expect(await report()).toContain('create index bid_lot_idx on "bid" ("lot")')
})
