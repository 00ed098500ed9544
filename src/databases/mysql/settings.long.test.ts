/**
 * Tests every part that uses MySQL on a server with `sql_safe_updates`, without `sql_quote_show_create`, and with a small
 * `max_allowed_packet`. The pool has options that change how `mysql2` reads and writes values, and its driver appends a
 * comment to each statement.
 */
import mysql2 from 'mysql2/promise'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { z } from 'zod'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { startSteps } from '../../../test/support/tables.ts'
import { type Server, serverMissing, startMariadb } from '../../../test/support/dev-servers/servers.ts'
import { accept, command, defineApp, table } from '../../entries/index.ts'
import { mysqlFenced, mysqlFenceSql } from '../../components/lock/mysql/fence.ts'
import type { QueueEngine } from '../../components/queue/contract.ts'
import {
  addToOutbox,
  createInbox,
  type Delivery,
  inboxSchema,
  outboxSchema,
  startOutboxRelay,
  type Transact,
} from '../../components/queue/index.ts'
import { mysqlSagaSql, participantSagaLog } from '../../components/transaction/index.ts'
import type { Participant } from '../participant-contract.ts'
import { newGid } from '../../../test/support/databases/engines.ts'
import { mysql } from './database.ts'

const missing = serverMissing('mariadb')
const schema = `create table item (id varchar(9) primary key, n bigint not null, note longtext, price decimal(6, 2), at datetime(6), share float);
  ${[inboxSchema.mysql, outboxSchema.mysql, mysqlSagaSql, mysqlFenceSql].join('\n')}`
const packetBytes = 1024 ** 2

const poolOptions: mysql2.PoolOptions = {
  typeCast: (field) => `cast ${field.string()}`,
  dateStrings: true,
  rowsAsArray: true,
  nestTables: true,
  namedPlaceholders: true,
  supportBigNumbers: true,
  bigNumberStrings: true,
  decimalNumbers: true,
}

/** Makes each connection of the pool append a comment to its statements, as tracing with sqlcommenter does. */
function appendComments(pool: mysql2.Pool): void {
  const comment = ` /*traceparent='00-${'a'.repeat(32)}-${'b'.repeat(16)}-01'*/`
  pool.pool.on('connection', (connection) => {
    for (const method of ['query', 'execute'] as const) {
      const original = connection[method].bind(connection) as (...args: unknown[]) => never
      connection[method] = (text: string | { sql: string }, ...rest: unknown[]) =>
        original(typeof text === 'string' ? text + comment : { ...text, sql: text.sql + comment }, ...rest)
    }
  })
}

describe.skipIf(missing !== null)(`MariaDB with unusual settings${skipSuffix(missing)}`, () => {
  let server: Server
  let admin: mysql2.Connection
  beforeAll(async () => {
    server = await startMariadb({ settings: { innodb_log_file_size: '4M', max_allowed_packet: packetBytes } })
    admin = await mysql2.createConnection({ uri: server.url, multipleStatements: true })
    await admin.query('set global sql_safe_updates = 1, global sql_quote_show_create = 0')
  })
  afterAll(async () => {
    admin?.destroy()
    await server?.stop()
  })

  describe.each([true, false])('on a pool with multipleStatements: %s', (multipleStatements) => {
    const name = `shop_${multipleStatements}`
    let pool: mysql2.Pool
    let participant: Participant
    beforeAll(async () => {
      await admin.query(`create database ${name} character set utf8mb4`)
      pool = mysql2.createPool({ uri: server.url.replace(/test$/, name), multipleStatements, ...poolOptions })
      appendComments(pool)
      participant = await mysql('shop', { pool, schema, connectTimeoutMs: 20_000 }).connect()
      await participant.migrate()
    })
    afterAll(async () => {
      await participant?.close()
      await pool?.end()
    })
    const transact: Transact = async (run) => {
      const branch = await participant.begin({ gid: newGid(), statementTimeoutMs: 20_000 })
      try {
        const result = await run(branch.database)
        await branch.commit()
        return result
      } finally {
        await branch.abort()
      }
    }

    it('runs every database method, and returns the documented values', async () => {
      const row = { id: 'a', n: 2n ** 60n, note: "it's :name ? \\ :x", price: '1.50', at: new Date(1_000), share: 1.2345678 }
      const both = ['a', 'b'].map((id) => ({ id, n: 1 }))
      await transact(async (shop) => {
        expect(await shop.insertMany('item', [row, { ...row, id: 'b', note: 'b' }, row], { onConflict: 'ignore' })).toBe(2)
        expect(await shop.sql`select * from item where note = ${row.note}; `).toEqual([row])
        expect(await shop.updateMany('item', 'id', both)).toBe(2)
        expect(await shop.addMany('item', 'id', [...both, ...both])).toBe(4)
        expect(await shop.upsertMany('item', 'id', both, { add: ['n'], returning: ['n'] })).toEqual([{ n: 4 }, { n: 4 }])
        expect(await shop.updateMany('item', 'note', [{ note: 'b', n: 0 }])).toBe(1)
        expect(await shop.deleteIn('item', 'n', [0, 4])).toBe(2)
      })
      expect((await participant.check()).filter(({ level }) => level === 'error')).toEqual([])
    })

    it("keeps the protection of sql_safe_updates for the app's own SQL", async () => {
      const unsafe = transact(async (shop) => {
        await shop.deleteIn('item', 'n', [7])
        await shop.sql`delete from item`
      })
      await expect(unsafe).rejects.toThrow('safe update mode')
    })

    it('knows the checks of a table', async () => {
      await admin.query(`create table ${name}.seat (id integer primary key, taken integer check (taken <> 2))`)
      await admin.query(`insert into ${name}.seat values (1, 1)`)
      const seat = { id: 1, taken: 1 }
      await expect(transact((shop) => shop.addMany('seat', 'id', [seat, seat]))).rejects.toThrow('taken')
    })

    it('deletes markers and decisions', async () => {
      const [gid, aborted] = [newGid(), newGid()]
      await (await participant.begin({ gid, statementTimeoutMs: 20_000 })).commit()
      await participant.decideAbort(aborted, ['shop'])
      expect(await participant.marker(gid)).toBe('committed')
      await participant.forget([gid, aborted])
      expect([await participant.marker(gid), await participant.decision(aborted)]).toEqual([null, null])
    })

    it('runs commands with tables', async () => {
      const shop = await startSteps({ item: table(mysql('shop', { pool }), 'item').key('id') })
      await shop.batch(
        ...['x', 'y'].map(
          (id) =>
            ({ item }: { item: { insert(row: object): void } }) =>
              item.insert({ id, n: 1 }),
        ),
      )
      const results = await shop.batch(
        ...['x', 'y', 'x'].map(
          (id) =>
            async ({ item }: { item: Record<'add' | 'get', (...args: unknown[]) => Promise<{ n: number }>> }) => {
              void item.add(id, { n: 1 })
              return accept((await item.get(id)).n)
            },
        ),
      )
      expect(results).toEqual([2, 2, 3])
    })

    it('runs the inbox and the outbox', async () => {
      const inbox = createInbox({ engine: 'mysql', transact })
      const handle = inbox.once((_, shop) =>
        addToOutbox(
          shop,
          ['a', 'b'].map((message) => ({ topic: 'mail', message })),
        ),
      )
      for (const epoch of [1, 2]) await handle({ topic: 't', group: 'g', partition: 0, epoch, id: 'm', headers: {} } as Delivery)
      const sent: string[] = []
      const append = async (messages: { body: string }[]) => messages.map(({ body }) => sent.push(body) && 'kept')
      const relay = startOutboxRelay({ engine: { open: async () => ({ partitions: 1, append }) } as unknown as QueueEngine, transact })
      await expect.poll(() => participant.reader.sql`select n from message_outbox`, { timeout: 20_000 }).toEqual([])
      await relay.close()
      expect(sent).toEqual(['"a"', '"b"'])
    })

    it('runs the saga log and the fence', async () => {
      const log = participantSagaLog(participant)
      const ids = Array.from({ length: 40 }, (_, at) => `r${at}`)
      await Promise.all(ids.map((id) => log.start({ id, name: 'trip', gid: id, input: '1', owner: 'one' })))
      await log.leave('one')
      expect(await log.claim({ owner: 'two', from: [''], names: ['trip'], limit: 99 })).toHaveLength(40)
      await Promise.all(ids.map((id) => log.append({ id, epoch: 2, after: 0, records: ['1'], end: { status: 'completed', error: null } })))
      expect(await log.prune(Date.now() + 60_000, 99)).toBe(40)
      await log.close()
      const write = (token: number) => mysqlFenced(pool, { tokens: new Map([['k', token]]) }, async () => token)
      expect([await write(1), await write(2)]).toEqual([1, 2])
      await expect(write(1)).rejects.toMatchObject({ code: 'fenced' })
    })

    it('accepts very many parameters, and splits keys that exceed a packet together', async () => {
      const params = Array.from({ length: 70_000 }, (_, at) => at)
      const notes = Array.from({ length: 600 }, (_, at) => String(at).padEnd(3_000))
      await transact(async (shop) => {
        expect(await shop.run({ sql: `select 5 in (${params.map(() => '?')}) as found`, params })).toEqual([{ found: 1 }])
        const rows = notes.map((note, at) => ({ id: `k${at}`, n: 0, note }))
        expect(await shop.insertMany('item', rows)).toBe(600)
        expect(await shop.selectIn('item', 'note', notes, { columns: ['id'] })).toHaveLength(600)
        expect(await shop.deleteIn('item', 'note', notes)).toBe(600)
      })
    })

    it('commits a statement near max_allowed_packet, or fails only its command and names the limit', async () => {
      await admin.query(`delete from ${name}.headrace_decision where gid > ''; delete from ${name}.headrace_epoch where deployment > ''`)
      const shop = mysql('shop', { pool })
      const measure = command('text.measure', {
        input: z.object({ length: z.int() }),
        key: ({ length }) => length,
        databases: { shop },
        retries: 0,
        run: async ({ input, databases }) => accept((await databases.shop.sql`select length(${'x'.repeat(input.length)}) as n`).length),
      })
      const app = await startForTest(
        defineApp({ name: 'large', dataDir: temporaryFolder(), commands: [measure], handlerTimeoutMs: 20_000 }),
      )
      const ends = await Promise.all(
        [1, packetBytes - 90, packetBytes - 1_000, 2 * packetBytes, 2].map(async (length) => {
          const { status, position } = await app.submit(measure, { length })
          return status === 'failed' ? (await app.deadLetters.get(position))?.message : status
        }),
      )
      const refused = expect.stringContaining(`max_allowed_packet of ${packetBytes}`)
      expect(ends).toEqual(['committed', refused, 'committed', refused, 'committed'])
    })
  })
})
