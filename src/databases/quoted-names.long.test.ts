/** Tests that schemas, tables and columns whose names need quotes work on every engine. */
import pg from 'pg'
import { describe, expect, it, onTestFinished } from 'vitest'
import { errorOf } from '../../test/support/apps.ts'
import { newDatabase } from '../../test/support/shared-servers.ts'
import { type Engine, openDatabase, type Step, startSteps } from '../../test/support/tables.ts'
import { serverMissing } from '../../test/support/dev-servers/servers.ts'
import { table } from '../entries/index.ts'
import { postgresLocks } from '../components/lock/postgres/engine.ts'
import { createQueue } from '../components/queue/index.ts'
import { postgresQueue } from '../components/queue/postgres/engine.ts'
import type { Database } from './contract.ts'
import { mysql } from './mysql/database.ts'
import type { Participant, ParticipantHandle } from './participant-contract.ts'
import { postgres } from './postgres/database.ts'
import { newGid } from '../../test/support/databases/engines.ts'

const timeoutMs = 20_000
/** Each case has a table, its key, an amount, a unique column and a child table. */
const cases = [
  ['my-shop_post', '2fa', 'straße', 'E-Mail Adresse', 'my-shop_reply'],
  ['Übersicht', 'Änderung', 'Größe', '名前', 'Öffnung'],
  ['it\'s "a" `t`; -- \\ $1?', "k' ? \\", 'n" $1 `', 'No. (1)', 'c (1) $&'],
] as const

async function inTransaction<T>(participant: Participant, run: (database: Database) => Promise<T>): Promise<T> {
  const branch = await participant.begin({ gid: newGid(), statementTimeoutMs: timeoutMs })
  try {
    return await run(branch.database)
  } finally {
    await branch.abort()
  }
}

describe.each<Engine>(['sqlite', 'postgres', 'mariadb'])('on %s', (engine) => {
  const missing = engine === 'sqlite' ? null : serverMissing(engine)
  const quote = engine === 'mariadb' ? '`' : '"'
  const quoted = (name: string): string => `${quote}${name.replaceAll(quote, quote + quote)}${quote}`
  const schemaOf = (names: readonly string[]): string => {
    const [parent, key, amount, unique, child] = names.map(quoted)
    return `create table if not exists ${parent} (${key} integer primary key, ${amount} integer not null default 5 check (${amount} < 100),
      ${unique} varchar(20) unique, weight double precision);
    create table if not exists ${child} (id integer primary key, ${key} integer, constraint ${quoted('to parent')} foreign key (${key}) references ${parent} (${key}))`
  }
  async function connect(schema: string): Promise<Participant> {
    const participant = await ((await openDatabase(engine, schema)).handle as ParticipantHandle).connect()
    onTestFinished(() => participant.close())
    return participant
  }

  describe.skipIf(missing !== null)(
    `names that need quotes${missing === null ? '' : ` (skipped: ${missing})`}`,
    { timeout: 60_000 },
    () => {
      it.for(cases)('work in the database methods: %s', async (names) => {
        const [name, key, amount, unique] = names
        await inTransaction(await connect(schemaOf(names)), async (database) => {
          const row = (id: number, n: number) => ({ [key]: id, [amount]: n })
          const first = { ...row(1, 1), [unique]: 'a', weight: 1e-30 }
          expect(await database.insertMany(name, [first], { returning: [amount] })).toEqual([{ [amount]: 1 }])
          expect(await database.upsertMany(name, key, [row(1, 1), row(2, 2), row(2, 3)], { add: [amount] })).toBe(3)
          expect(await database.upsertMany(name, key, [{ [key]: 2 }], { returning: [amount] })).toEqual([{ [amount]: 5 }])
          // An upsert by another key must keep the primary key.
          await database.upsertMany(name, unique, [{ [key]: 9, [unique]: 'a', [amount]: 3 }])
          expect(await database.addMany(name, key, [row(1, 1), row(1, 1)])).toBe(2)
          expect(await database.updateMany(name, key, [{ [key]: 1, weight: 1e-40 }])).toBe(1)
          expect(await database.selectIn(name, [key, unique], [[1, 'a']])).toEqual([{ ...first, [amount]: 5, weight: 1e-40 }])
          expect(await database.deleteIn(name, key, [2, 3])).toBe(1)
          expect(await database.selectIn(name, key, [1, 2], { columns: [unique] })).toEqual([{ [unique]: 'a' }])
        })
      })

      it.for(cases)('work in declared tables, whose constraints see every command: %s', async (names) => {
        const [name, key, amount, , childName] = names
        const { handle, runExternal } = await openDatabase(engine, schemaOf(names))
        const app = await startSteps({ parent: table(handle, name).key(key), child: table(handle, childName).key('id') })
        const insert: Step = ({ parent, child }) => {
          parent.insert({ [key]: 1 })
          child.insert({ id: 1, [key]: 1 })
        }
        const set =
          (n: number): Step =>
          ({ parent }) =>
            void parent.update(1, { [amount]: n })
        const refused = expect.stringContaining('sql-failed')
        expect(await app.batch(insert)).toEqual([null])
        expect(await app.batch(set(7), set(100), set(8))).toEqual([null, refused, null])
        expect(await runExternal(`select ${quoted(amount)} as n from ${quoted(name)}`)).toEqual([{ n: 8 }])
      })

      it('include a column that is named __proto__', async () => {
        await inTransaction(await connect('create table if not exists item (id integer primary key, __proto__ text)'), async (database) => {
          await database.insertMany('item', [{ id: 1, ['__proto__']: 'a' }])
          const read = database.selectIn('item', 'id', [1], { columns: ['__proto__'] })
          if (engine === 'mariadb') expect((await errorOf(read)).message).toContain('under an alias')
          else expect((await read).map(Object.entries)).toEqual([[['__proto__', 'a']]])
        })
      })

      it('are refused if they are empty, too long, or have a control character', async () => {
        const participant = await connect('create table if not exists item (id integer)')
        for (const name of ['', 'a\0b', 'a\nb', '\ud800', engine === 'postgres' ? 'ß'.repeat(32) : 'ß'.repeat(129)]) {
          const error = await errorOf(inTransaction(participant, (database) => database.insertMany(name, [{ id: 1 }])))
          expect(error.message).toContain('is not a valid table name')
        }
      })

      it("of Headrace's tables may be mentioned in strings and comments", async () => {
        const participant = await connect('create table if not exists item (id integer)')
        const run = (sql: string) => inTransaction(participant, (database) => database.run({ sql, params: [] }))
        expect(await run("select 'it''s headrace_meta' as a /* headrace_meta */ -- headrace_meta")).toEqual([{ a: "it's headrace_meta" }])
        const refused = [`select 1 as ${quoted("'")} from headrace_meta where 'a' = 'a'`, `delete from ${quoted('headrace_meta')}`]
        if (engine === 'sqlite') refused.push("delete from 'headrace_meta'")
        if (engine === 'postgres') refused.push("do 'begin delete from headrace.headrace_meta; end'")
        for (const sql of refused) expect((await errorOf(run(sql))).code).toBe('statement-refused')
      })

      if (engine !== 'mariadb')
        it('work with a schema, and in the names of constraints', async () => {
          const post = engine === 'postgres' ? '"tenant-7".post' : '"tenant-7.post"'
          const schema = `${engine === 'postgres' ? 'create schema if not exists "tenant-7";' : ''} create table if not exists ${post} (id integer primary key)`
          const { handle } = await openDatabase(engine, schema)
          const app = await startSteps({ post: table(handle, 'tenant-7.post').key('id') }, { constraints: { post_pkey: 'taken' } })
          const insert: Step = ({ post }) => void post.insert({ id: 1 })
          expect(await app.batch(insert, insert)).toEqual([null, 'taken'])
        })

      if (engine !== 'sqlite')
        it("work as the schema of Headrace's own tables", async () => {
          const url = await newDatabase(engine)
          const headraceSchema = `7 Straße-${newGid()}`
          const handle = (engine === 'postgres' ? postgres : mysql)('shop', { url, headraceSchema, schema: schemaOf(cases[0]) })
          const participant = await handle.connect()
          await participant.migrate()
          await participant.close()
          const app = await startSteps({ post: table(handle, cases[0][0]).key('2fa') })
          expect(await app.batch(({ post }) => void post.insert({ '2fa': 1 }))).toEqual([null])
        })

      if (engine === 'postgres')
        it.for(['headraceSchema', 'schema'])('work as the %s of a queue and of locks', async (option) => {
          const url = await newDatabase(engine)
          const client = new pg.Client(url)
          await client.connect()
          await client.query('create schema "7 Straße--a"')
          await client.end()
          const options = { url, timeoutMs, [option]: '7 Straße--a' }
          const locks = postgresLocks(options)
          onTestFinished(() => locks.close())
          const request = { key: 'k', id: `${locks.client}/1`, permits: 1, limit: 1, ttlMs: 60_000, waitMs: 0, tokenFloor: 0 }
          expect((await locks.acquire(request)).state).toBe('granted')
          const queue = createQueue({ engine: postgresQueue(options) })
          onTestFinished(() => queue.close())
          await queue.declare('mail', { partitions: 1 })
          await queue.producer.publish('mail', 'first')
          const received: unknown[] = []
          await queue.consumer.run('mail', ({ value }) => void received.push(value))
          await expect.poll(() => received, { timeout: timeoutMs }).toEqual(['first'])
        })
    },
  )
})
