/**
 * An app that stores counters on a database server. If OWN_POOL is set, the command 'pool.drain' acquires all
 * connections of the pool and never releases them.
 */
import { accept, command, defineApp } from 'headrace'
import { mysql } from 'headrace/mysql'
import { postgres } from 'headrace/postgres'
import pg from 'pg'
import { z } from 'zod'

const url = process.env.SHOP_URL
const pool = process.env.OWN_POOL ? new pg.Pool({ connectionString: url, max: 6 }) : undefined
const shop = url.startsWith('postgres') ? postgres('shop', pool ? { pool } : { url }) : mysql('shop', { url })

const add = command('counter.add', {
  input: z.object({ id: z.string() }),
  key: ({ id }) => id,
  databases: { shop },
  run: async ({ input, databases }) => {
    await databases.shop.upsertMany('counter', 'id', [{ id: input.id, n: 1 }], { add: ['n'] })
    return accept()
  },
})

const drain = command('pool.drain', {
  input: z.object({}),
  key: () => 'pool',
  run: () => {
    for (let each = 0; each < 20; each++) pool.connect().catch(() => {})
    return accept()
  },
})

const pid = command('owner.pid', { input: z.object({}), key: () => 'pid', run: () => accept({ pid: process.pid }) })

export default defineApp({ name: 'shop', commands: [add, drain, pid], retryMaxMs: 500 })
