/**
 * A test app with batches of four commands. `sale.close` holds the owner's loop until the file OPEN_FILE exists, so that
 * a crowd has to wait. All commands go to the same partition.
 */
import { existsSync, writeFileSync } from 'node:fs'
import { setTimeout as pause } from 'node:timers/promises'
import { accept, command, defineApp } from 'headrace'
import { postgres } from 'headrace/postgres'
import { sqlite } from 'headrace/sqlite'
import { z } from 'zod'

const { OPEN_FILE: openFile, SHOP_URL: url, PARTITIONS: partitions } = process.env
const schema = 'create table if not exists unused (id integer primary key)'
const shop = url === undefined ? sqlite('shop', { schema }) : postgres('shop', { url, schema })
const shared = { input: z.object({ shop: z.string(), sku: z.string() }), key: (input) => `${input.shop}/${input.sku}`, databases: { shop } }

const close = command('sale.close', {
  ...shared,
  timeoutMs: 60_000,
  async run() {
    writeFileSync(`${openFile}.closed`, '')
    while (!existsSync(openFile)) await pause(10)
    return accept()
  },
})
let orders = 0
const buy = command('sale.buy', { ...shared, run: () => accept(++orders) })

export default defineApp({
  name: 'crowd',
  commands: [close, buy],
  batchCommandsMax: 4,
  waitingRoomMsMax: 600_000,
  expectedWaitMsMax: 86_400_000,
  ...(partitions !== undefined && { partitions: Number(partitions), partitionBy: 'shop' }),
})
