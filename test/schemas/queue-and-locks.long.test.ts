/**
 * Tests which PostgreSQL schema holds the tables of the queue and of locks. A database must have only one set of these
 * tables, whichever schema holds it, even if an earlier release uses the same database.
 */
import pg from 'pg'
import { describe, expect, it, onTestFinished } from 'vitest'
import type { SchemaOptions } from '../../src/connections/postgres/queue-and-lock-schema.ts'
import type { PostgresParticipant } from '../../src/databases/postgres/participant.ts'
import { postgres, postgresLocks, postgresQueue } from '../../src/entries/postgres.ts'
import { lockTables, sharedLocks } from '../../src/components/lock/postgres/sql.ts'
import { newMessage } from '../../src/components/queue/message.ts'
import { queueTables, sharedQueueTables } from '../../src/components/queue/postgres/sql.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { newDatabase } from '../support/shared-servers.ts'

const missing = serverMissing('postgres')
const timeoutMs = 20_000

const message = (id: string) => newMessage({}, { id, key: 'k' }, { partitions: 1 }, 1_000, Date.now())
const declared = { name: 'mails', partitions: 1, messagesMax: 100, groups: ['default'] }

/**
 * The subsystems under test. `take(name)` returns true only for the first call with that name, across all processes
 * that share the tables.
 */
const parts = [
  {
    part: 'the queue',
    tables: sharedQueueTables,
    released: queueTables('public').steps[0]?.sql ?? '',
    open(url: string, options: SchemaOptions) {
      const engine = postgresQueue({ url, timeoutMs, ...options })
      const take = async (id: string) => (await (await engine.declare(declared)).append([message(id)]))[0] === 'kept'
      return { take, close: () => engine.close() }
    },
  },
  {
    part: 'locks',
    tables: sharedLocks,
    released: lockTables('public').steps[0]?.sql ?? '',
    open(url: string, options: SchemaOptions) {
      const engine = postgresLocks({ url, timeoutMs, ...options })
      const request = { permits: 1, limit: 1, ttlMs: 600_000, waitMs: 0, tokenFloor: 0 }
      const take = async (key: string) => (await engine.acquire({ ...request, key, id: crypto.randomUUID() })).state === 'granted'
      return { take, close: () => engine.close() }
    },
  },
]

it.skipIf(missing !== null)('locks and consumers that see no rows because of row-level security report it as the cause', async () => {
  const url = await newDatabase('postgres')
  const role = `${new URL(url).pathname.slice(1)}_app`
  const admin = new pg.Pool({ connectionString: url })
  onTestFinished(() => admin.end())
  await admin.query(`create role ${role} login; grant create on schema public to ${role}`)
  const options = { url: Object.assign(new URL(url), { username: role }).href, timeoutMs }
  const [locks, queue] = [postgresLocks(options), postgresQueue(options)]
  for (const each of [locks, queue]) onTestFinished(() => each.close())
  await locks.acquire({ permits: 1, limit: 1, ttlMs: 600_000, waitMs: 0, tokenFloor: 0, key: 'a', id: 'one' })
  const lease = await (await queue.declare(declared)).lease({ group: 'default', partition: 0, ttlMs: 60_000 })
  for (const table of [...sharedLocks.relations, 'headrace_queue_message'])
    await admin.query(`alter table ${table} enable row level security, force row level security`)
  const take = async () => lease?.take({ messagesMax: 1, bytesMax: 1_000, waitMs: 1 })
  for (const call of [() => locks.list(9), () => locks.release('a', 'one'), take])
    await expect(call()).rejects.toThrow('DISABLE ROW LEVEL SECURITY')
})

describe.skipIf(missing !== null).each(parts)(
  `the schema of $part${missing === null ? '' : ` (${missing})`}`,
  ({ tables, released, open }) => {
    async function database() {
      const url = await newDatabase('postgres')
      const admin = new pg.Client(url)
      await admin.connect()
      onTestFinished(() => admin.end())
      const sql = async (text: string) => [await admin.query(text)].flat().at(-1)?.rows ?? []
      return {
        url,
        sql,
        async take(name: string, options: SchemaOptions = {}, at = url) {
          const { take, close } = open(at, options)
          try {
            return await take(name)
          } finally {
            await close()
          }
        },
        async schemas() {
          const like = `like '${tables.table.replace('_meta', '')}%'`
          const rows = await sql(`select relnamespace::regnamespace::text as name from pg_class where relname ${like}
          union select pronamespace::regnamespace::text from pg_proc where proname ${like} order by 1`)
          return rows.map(({ name }) => name)
        },
        async move(to: string) {
          const participant = (await postgres('shop', { url }).connect()) as PostgresParticipant
          try {
            return await participant.move(to, [tables])
          } finally {
            await participant.close()
          }
        },
      }
    }

    it('is headraceSchema for every process, and an earlier release cannot create a second set of tables', async () => {
      const { url, sql, take, schemas } = await database()
      const named = { headraceSchema: 'ops' }
      expect((await Promise.all([take('a', named), take('a', named)])).sort()).toEqual([false, true])
      await sql('create schema shop')
      expect(await take('a', {}, `${url}?options=-c%20search_path%3Dshop`)).toBe(false)
      await expect(sql(released)).rejects.toThrow(`type "${tables.table}" already exists`)
      await expect(sql(tables.setUpSql('public'))).rejects.toThrow(`${tables.scriptName}('ops')`)
      await expect(take('a', { headraceSchema: 'other' })).rejects.toThrow('headrace migrate --schema other')
      expect(await schemas()).toEqual(['ops'])
      expect(await take('a', { schema: 'shop' })).toBe(true)
    })

    it('is the schema that headrace migrate created, and row-level security is detected there', async () => {
      const { url, sql, take, schemas } = await database()
      const participant = await postgres('shop', { url }).connect()
      onTestFinished(() => participant.close())
      await participant.migrate()
      await take('a')
      expect(await schemas()).toEqual(['headrace'])
      const role = `${new URL(url).pathname.slice(1)}_app`
      await sql(
        `create role ${role} login; grant usage on schema headrace to ${role}; grant all on all tables in schema headrace to ${role}`,
      )
      const asApp = Object.assign(new URL(url), { username: role }).href
      const running = open(asApp, {})
      onTestFinished(running.close)
      expect(await running.take('a')).toBe(false)
      const table = tables === sharedQueueTables ? 'headrace_queue_part' : 'headrace_lock'
      await sql(`alter table headrace.${table} enable row level security`)
      const refusal = { code: 'engine-refused', message: expect.stringContaining(`${table} DISABLE ROW LEVEL SECURITY`) }
      await expect(running.take('a')).rejects.toMatchObject(refusal)
      await sql(`create policy writes on headrace.${table} for insert with check (true)`)
      await expect(take('a', {}, asApp)).rejects.toMatchObject(refusal)
      await sql(`create policy headrace on headrace.${table} to ${role} using (true)`)
      expect(await take('a', {}, asApp)).toBe(false)
    })

    it('cannot be a schema with a second set of tables that a script created while other programs use public', async () => {
      const { sql, take } = await database()
      await take('a')
      await sql(`create schema ops; ${tables.setUpSql('ops')}`)
      await expect(take('a', { headraceSchema: 'ops' })).rejects.toThrow('programs without headraceSchema use the tables in public')
    })

    it('does not change when a second app in the same database moves its tables', async () => {
      const { url, take, schemas } = await database()
      const first = await postgres('shop', { url }).connect()
      const second = (await postgres('blog', { url, headraceSchema: 'blog' }).connect()) as PostgresParticipant
      for (const each of [first, second]) {
        onTestFinished(() => each.close())
        await each.migrate()
      }
      await take('a')
      expect([await second.move('blog', [tables]), await schemas()]).toEqual([[], ['headrace']])
    })

    it('is public until the tables are moved, and the move keeps all their rows', async () => {
      const { url, sql, take, schemas, move } = await database()
      const running = open(url, {})
      await running.take('a')
      await expect(take('a', { headraceSchema: 'headrace' })).rejects.toThrow('headrace migrate --schema headrace')
      await expect(move('headrace')).rejects.toThrow('Stop their programs')
      await running.close()
      for (const to of ['headrace', 'public']) {
        await expect.poll(() => move(to)).toEqual([expect.stringContaining('Moved')])
        expect([await schemas(), await take('a'), await take(to)]).toEqual([[to], false, true])
        if (to !== 'public') await expect(sql(released)).rejects.toThrow('already exists')
      }
    })
  },
)
