/**
 * Tests the tables that users create for the inbox, outbox, fence, barrier and saga log. The tables are kept apart from
 * the user's own tables, as docs/engines/postgres.md and docs/engines/mysql.md describe.
 */
import mysql2 from 'mysql2/promise'
import pg from 'pg'
import { describe, expect, it, onTestFinished } from 'vitest'
import type { ParticipantHandle } from '../../src/databases/participant-contract.ts'
import { mysql, mysqlFenced, mysqlFenceSql } from '../../src/entries/mysql.ts'
import { postgres, postgresFenced, postgresFenceSql } from '../../src/entries/postgres.ts'
import type { Fenceable } from '../../src/components/lock/contract.ts'
import { addToOutbox, createInbox, type Delivery, inboxSchema, outboxSchema, type Transact } from '../../src/components/queue/index.ts'
import { OutboxFeed } from '../../src/components/queue/outbox/outbox-feed.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import * as transaction from '../../src/components/transaction/index.ts'
import { newDatabase } from '../support/shared-servers.ts'

const lease: Fenceable = { tokens: new Map([['key', 1]]) }

/**
 * Creates one test function per table. Each function uses the feature that needs the table, and fails unless it can
 * read back what it wrote.
 */
async function partsOn(engine: 'postgres' | 'mysql', handle: ParticipantHandle, name: string, fenced: () => Promise<unknown>) {
  const participant = await handle.connect()
  onTestFinished(() => participant.close())
  let gids = 0
  const transact: Transact = async (run) => {
    const branch = await participant.begin({ gid: `${name}_${gids++}`, statementTimeoutMs: 20_000 })
    try {
      const result = await run(branch.database)
      await branch.commit()
      return result
    } finally {
      await branch.abort()
    }
  }
  const inbox = createInbox({ engine, transact })
  const log = transaction.participantSagaLog(participant, { statementTimeoutMs: 20_000 })
  const feed = () => new OutboxFeed(transact, { batch: 10, pollMs: 25, leaseTtlMs: 10_000 })
  const twice = async <T>(run: () => Promise<T>) => [await run(), await run()]
  const uses = {
    headrace_fence: () => twice(fenced),
    async message_inbox() {
      const delivery = { topic: 't', group: 'g', partition: 0, epoch: 1, id: crypto.randomUUID() } as Delivery
      expect(await twice(() => inbox.once(() => 'done')(delivery))).toEqual(['done', undefined])
    },
    async message_outbox() {
      await transact((database) => addToOutbox(database, [{ topic: 't', message: 1 }]))
      const relay = feed()
      await relay.remove((await relay.readPage([])).items)
      await relay.release()
      expect(relay.publishedCount).toBe(1)
    },
    async saga_barrier() {
      let runs = 0
      const call = { gid: `g_${gids}`, branch: 'b', operation: 'do', attempt: 1 } as const
      await twice(() => transact((database) => transaction.barrier(database, call, () => ++runs)))
      expect(runs).toBe(1)
    },
    async saga_run() {
      const id = `run_${gids}`
      await log.start({ id, name: 'order', gid: id, input: '1', owner: 'me' })
      await log.append({ id, epoch: 1, after: 0, records: ['{}'] })
      expect(await log.records(id)).toEqual(['{}'])
    },
    saga_owner: () => twice(() => log.beat('me')),
  }
  return { uses, feed, log }
}

const [noPostgres, noMariadb] = [serverMissing('postgres'), serverMissing('mariadb')]

describe('the tables that users create for Headrace', () => {
  it.skipIf(noPostgres !== null)('can be in a separate PostgreSQL schema, and row-level security on them is detected', async () => {
    const url = await newDatabase('postgres')
    const role = `${new URL(url).pathname.slice(1)}_app`
    const asApp = Object.assign(new URL(url), { username: role }).href
    const [admin, pool] = [url, asApp].map((connectionString) => new pg.Pool({ connectionString })) as [pg.Pool, pg.Pool]
    onTestFinished(() => admin.end().then(() => pool.end()))
    const migrating = await postgres('shop', { url }).connect()
    onTestFinished(() => migrating.close())
    await migrating.migrate()
    await admin.query(`create schema if not exists headrace; set local search_path = headrace;
      ${inboxSchema.postgres} ${outboxSchema.postgres} ${transaction.postgresBarrierSql} ${transaction.postgresSagaSql} ${postgresFenceSql};
      create role ${role} login; alter role ${role} set search_path = "$user", public, headrace;
      grant usage on schema headrace to ${role}; grant all on all tables in schema headrace, public to ${role}`)
    const fenced = () => postgresFenced(pool, lease, async () => {})
    const { uses, feed, log } = await partsOn('postgres', postgres('shop', { url: asApp }), role, fenced)
    for (const use of Object.values(uses)) await use()

    const refusal = (table: string) => ({ code: 'engine-refused', message: expect.stringContaining(`${table} DISABLE ROW LEVEL SECURITY`) })
    for (const [table, use] of Object.entries(uses)) {
      await admin.query(`alter table headrace.${table} enable row level security`)
      await expect(use(), table).rejects.toMatchObject(refusal(table))
    }
    await expect(feed().readPage([])).rejects.toMatchObject(refusal('message_outbox'))
    await expect(log.list({ limit: 1 })).rejects.toMatchObject(refusal('saga_run'))
    await admin.query("create policy tenant on headrace.saga_run using (owner = 'other')")
    expect(await log.list({ limit: 1 })).toEqual([])
  })

  it.skipIf(noMariadb !== null)('can be in a separate MySQL database, accessed through views', async () => {
    const url = await newDatabase('mariadb')
    const name = new URL(url).pathname.slice(1)
    const own = `${name}_headrace`
    const pool = mysql2.createPool({ uri: url, multipleStatements: true })
    onTestFinished(() => pool.end())
    const handle = mysql('shop', { url, headraceSchema: own })
    const migrating = await handle.connect()
    onTestFinished(() => migrating.close())
    await migrating.migrate()
    const scripts = `${inboxSchema.mysql} ${outboxSchema.mysql} ${transaction.mysqlBarrierSql} ${transaction.mysqlSagaSql} ${mysqlFenceSql};`
    const views = [...scripts.matchAll(/if not exists (\w+)/gi)].map(
      ([, table]) => `create sql security invoker view ${table} as select * from ${own}.${table};`,
    )
    await pool.query(`use ${own}; ${scripts} use ${name}; ${views.join(' ')}`)
    const { uses } = await partsOn('mysql', handle, name, () => mysqlFenced(pool, lease, async () => {}))
    for (const use of Object.values(uses)) await use()
  })
})
