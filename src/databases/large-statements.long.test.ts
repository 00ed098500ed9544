/** Tests that a large statement commits, and that a statement beyond a limit of its engine fails alone, with the limit named. */
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { errorOf, startForTest, temporaryFolder } from '../../test/support/apps.ts'
import { newDatabase } from '../../test/support/shared-servers.ts'
import { serverMissing } from '../../test/support/dev-servers/servers.ts'
import { accept, command, defineApp, query } from '../entries/index.ts'
import type { Database, ReadDatabase } from './contract.ts'
import { mysql } from './mysql/database.ts'
import { postgres } from './postgres/database.ts'
import { sqlite } from './sqlite/database.ts'
import { managedPoolEngines, newGid } from '../../test/support/databases/engines.ts'

const timeoutMs = 60_000
const schema = 'create table if not exists cell (a int, note text)'
const handles = {
  sqlite: async () => sqlite('shop', { file: join(temporaryFolder(), 'shop.sqlite'), schema }),
  postgres: async () => postgres('shop', { url: await newDatabase('postgres'), schema, statementTimeoutMs: timeoutMs }),
  mariadb: async () => mysql('shop', { url: await newDatabase('mariadb'), schema, statementTimeoutMs: timeoutMs }),
}
type EngineName = keyof typeof handles
type Read = (database: ReadDatabase) => Promise<unknown>

const isMissing = (engine: EngineName): boolean => engine !== 'sqlite' && serverMissing(engine) !== null
const placeholders = (count: number): string[] => Array.from({ length: count }, (_, index) => `($${index + 1})`)
const withValues = (head: string, count: number, value: unknown = 1) => ({
  sql: `${head} (${placeholders(count).join(', ')})`,
  params: new Array(count).fill(value),
})

/** Runs `call` in a command between two ordinary commands. Returns the statuses, the number of calls and the number of stored rows. */
async function runBetweenOthers(engine: EngineName, call: (database: Database) => Promise<unknown>) {
  const shop = await handles[engine]()
  if (engine !== 'sqlite') {
    const migration = await shop.connect()
    await migration.migrate()
    await migration.close()
  }
  let calls = 0
  const common = { databases: { shop }, timeoutMs }
  const write = command('write', {
    ...common,
    input: z.string(),
    key: (name) => name,
    async run({ input, databases }) {
      if (input === 'large') calls++
      await (input === 'large' ? call(databases.shop) : databases.shop.insertMany('cell', [{ a: 0 }]))
      return accept()
    },
  })
  const count = query('count', { ...common, input: z.null(), load: (_, databases) => databases.shop.sql`select count(*) as n from cell` })
  const read = query('read', { ...common, input: z.null(), load: (_, databases) => call(databases.shop as Database) })
  const app = await startForTest(
    defineApp({ name: 'shop', dataDir: temporaryFolder(), statementTimeoutMs: timeoutMs, commands: [write], queries: [count, read] }),
  )
  const outcomes = await Promise.all(['before', 'large', 'after'].map((name) => app.submit(write, name)))
  const large = outcomes[1]
  const message = large?.status === 'failed' ? (await app.deadLetters.get(large.position))?.message : undefined
  const [row] = await app.query(count, null)
  return {
    runInQuery: () => app.query(read, null),
    statuses: outcomes.map(({ status }) => status),
    calls,
    message,
    rows: Number(row?.['n']),
  }
}

describe('a large statement', () => {
  const accepted: [EngineName, number][] = [
    ['sqlite', 32_766],
    ['postgres', 33_000],
    ['postgres', 65_535],
    ['mariadb', 33_000],
  ]
  for (const [engine, count] of accepted)
    it.skipIf(isMissing(engine))(`${engine}: commits with ${count} parameters`, async () => {
      const insert = { sql: `insert into cell (a) values ${placeholders(count).join(', ')}`, params: new Array(count).fill(1) }
      const { statuses, rows } = await runBetweenOthers(engine, (database) => database.run(insert))
      expect([statuses, rows]).toEqual([['committed', 'committed', 'committed'], count + 2])
    })

  for (const engine of ['sqlite', 'postgres'] as const)
    it.skipIf(isMissing(engine))(`${engine}: may contain a literal of many megabytes`, async () => {
      const sql = `insert into cell (a, note) values ($1, '${'x'.repeat(20_000_000)}');`
      expect((await runBetweenOthers(engine, (database) => database.run({ sql, params: [1] }))).rows).toBe(3)
    })

  const selectByA = 'select a from cell where a in'
  const deepSum: Read = (database) => database.run({ sql: `select a${' + a'.repeat(100_000)} from cell`, params: [] })
  const refused: [EngineName, string, Read, RegExp][] = [
    ['sqlite', '33,000 parameters', (database) => database.run(withValues(selectByA, 33_000)), /maximum is 32766 parameters/],
    ['sqlite', 'too large a value', (database) => database.sql`select ${new Uint8Array(1e9 + 1)}`, /maximum size .* 1000000000 bytes/],
    ['sqlite', 'too deep an expression', deepSum, /maximum depth 1000/],
    ['postgres', '65,536 parameters', (database) => database.run(withValues(selectByA, 65_536)), /65536 parameters, .* maximum is 65535/],
    ['postgres', '200,000 parameters', (database) => database.run(withValues(selectByA, 200_000)), /maximum is 65535/],
    [
      'postgres',
      'too large a message',
      (database) => database.run(withValues(selectByA, 1_100, new Uint8Array(2 ** 20))),
      /values of more than \d+ bytes/,
    ],
    [
      'postgres',
      'too large a column of values',
      (database) => database.selectIn('cell', 'note', [new Uint8Array(2 ** 28), 'x']),
      /exceed \d+ characters/,
    ],
    ['postgres', 'too deep an expression', deepSum, /max_stack_depth/],
  ]
  for (const [engine, what, read, limit] of refused)
    it.skipIf(isMissing(engine))(`${engine}: fails alone and at once with ${what}, in a command and in a query`, async () => {
      const { runInQuery, ...result } = await runBetweenOthers(engine, read)
      expect(result).toEqual({ statuses: ['committed', 'failed', 'committed'], calls: 1, message: expect.stringMatching(limit), rows: 2 })
      const error = await errorOf(runInQuery())
      expect([error.code, error.message]).toEqual(['sql-failed', expect.stringMatching(limit)])
    })

  it.skipIf(isMissing('postgres'))('postgres: fails alone if its result has a value that is too long for a string', async () => {
    const read: Read = (database) => database.sql`select repeat(repeat('x', 1000000), 540)`
    expect(await runBetweenOthers('postgres', read)).toMatchObject({
      statuses: ['committed', 'failed', 'committed'],
      message: expect.stringContaining('the limit of Node.js'),
      rows: 2,
    })
  })

  it.skipIf(isMissing('postgres'))('postgres: upserts 130,000 rows that each need their own statement', async () => {
    const extraSchema = 'create table if not exists score (id int, n int); create unique index if not exists high on score (id) where n > 0'
    const participant = await (await managedPoolEngines[0]?.createDatabase())?.open({ extraSchema })
    await participant?.migrate()
    const branch = await participant?.begin({ gid: newGid(), statementTimeoutMs: timeoutMs })
    const rows = Array.from({ length: 130_000 }, (_, index) => ({ id: index >> 1, n: 1 }))
    try {
      expect(await branch?.database.upsertMany('score', 'id', rows, { add: ['n'] })).toBe(rows.length)
    } finally {
      await branch?.abort()
    }
  })
})
