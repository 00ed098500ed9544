/**
 * Tests that the cost of a statement on the backlog tables depends only on the rows that it needs, not on the size of
 * the backlog or on the planner's statistics. The cost is measured in rows read.
 */
import pg from 'pg'
import { describe, expect, it, onTestFinished } from 'vitest'
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { commitOf, deadLetterOf, entryOf, recordOf } from '../../../test/support/home/harness.ts'
import { CommitChanges } from './commit-changes.ts'
import { opened, store } from '../../../test/support/home/postgres/homes.ts'
import * as sql from './statements.ts'

const missing = serverMissing('postgres')
const backlog = 20_000
/**
 * The most rows that one statement may read. A scan of the whole backlog, or of one of the ten keys with many commands,
 * exceeds this limit.
 */
const rowsMax = 200
const tables = ['command', 'blocked_key', 'dead_letter', 'event'].map((name) => `headrace.headrace_${name}`)
const analyze = `analyze ${tables.join(', ')}`

const readSoFar = `select sum(pg_stat_get_xact_tuples_returned(oid))::integer as rows
  from pg_class where relname ~ '^headrace_(command|blocked_key|dead_letter|event)'`

const counts = {
  waiting: 1,
  waitingBytes: 1,
  parked: 1,
  blockedKeys: 1,
  dead: 1,
  events: 1,
  deadEvents: 1,
  followUps: 1,
  lastEvent: 2 * backlog,
}
const some = [1, 2, 3, backlog / 2, backlog]

function partsOf(change: (changes: CommitChanges) => void): PipelineStatement[] {
  const changes = new CommitChanges(counts)
  change(changes)
  return changes.parts
}

const calls: Record<string, readonly PipelineStatement[]> = {
  'a batch of other keys': [sql.knownAmong(['a', 'b']), ...partsOf((changes) => changes.record(recordOf({})))],
  'a batch of parked commands': partsOf((changes) =>
    changes.record(recordOf({ done: some, parked: [entryOf(4)], blocked: [{ key: 'k', retryAt: 1 }] })),
  ),
  'commands that are not parked': [sql.waitingAfter(0, 10, 1e9)],
  'commands of due keys': [sql.parkedOf({ keys: ['long-1', 'long-9', 'short-19000', 'none'], keyLimit: 20, limit: 60, bytesMax: 1e9 })],
  'the oldest command': [sql.oldestCommand()],
  'an attempt': [sql.commandsAt(some)],
  'a list of dead letters': [sql.deadLetters(backlog / 2, 10), sql.deadLetterAt(7), sql.deadLetterBytes(some)],
  'a redrive': [
    sql.deadLettersAt(some),
    sql.blockingDeadLetters(['long-1', 'short-19000', 'none'], some),
    ...partsOf((changes) => {
      changes.removeDeadLetters(some)
      changes.resumeKeys(['long-1', 'long-9', 'none'])
      changes.freeKeys(['long-1', 'long-9', 'none'])
    }),
  ],
  'the relay': [sql.firstEvents(10, backlog / 2), sql.otherEvent(['t'], 100, 200), sql.eventsAt(some), sql.deleteEvents(some)],
  'dead events': [sql.deadEvents(0, 10)],
}

async function open() {
  const data = await store()
  const client = new pg.Client(data.url)
  await client.connect()
  onTestFinished(() => client.end())
  const run = async (text: string) => (await client.query(text)).rows
  for (const table of tables) await run(`alter table ${table} set (autovacuum_enabled = off)`)

  /**
   * Fills the backlog tables. The first half of the commands belongs to ten keys, in consecutive runs. Every other
   * command has a separate key.
   */
  const fill = (rows = backlog, { parked = true, blocks = true } = {}) =>
    run(`insert into headrace.headrace_command select i, 'id-' || i,
      to_json(case when i <= ${backlog / 2} then 'long-' || (i - 1) / ${backlog / 20} else 'short-' || i end)::text, ${parked}, '', 1, '{}'
      from generate_series(1, ${rows}) i;
    insert into headrace.headrace_blocked_key select distinct key, 0 from headrace.headrace_command;
    insert into headrace.headrace_dead_letter select i, to_json('short-' || i)::text, ${blocks}, '{}' from generate_series(1, ${rows}) i;
    insert into headrace.headrace_event select i, '{"topic":"t"}' from generate_series(1, ${rows}) i`)
  const empty = () => run(tables.map((table) => `delete from ${table}`).join(';'))

  /**
   * Runs every statement, and returns those that read too many rows. Statements that a real connection would cache as
   * prepared statements are prepared here too.
   */
  async function use(): Promise<string[]> {
    const costly: string[] = []
    for (const [call, parts] of Object.entries(calls)) {
      await run('begin')
      for (const [index, { text, values, cacheable }] of parts.entries()) {
        const [before] = await run(readSoFar)
        await client.query({ text, values: [...values], ...(cacheable && { name: `${call} ${index}` }) })
        const rows = (await run(readSoFar))[0].rows - before.rows
        if (rows > rowsMax) costly.push(`${call}, statement ${index + 1}: ${rows} rows`)
      }
      await run('rollback')
    }
    return costly
  }

  /** Returns the planner's estimated cost of each statement. */
  async function estimates(): Promise<number[]> {
    const costs: number[] = []
    for (const { text, values } of Object.values(calls).flat())
      costs.push((await client.query(`explain (format json) ${text}`, [...values])).rows[0]['QUERY PLAN'][0].Plan['Total Cost'])
    return costs
  }
  return { data, run, fill, empty, use, estimates }
}

describe.skipIf(missing !== null)(`statements on the backlog tables in PostgreSQL${missing === null ? '' : ` (${missing})`}`, () => {
  it('read few rows before and after the tables are analyzed', async () => {
    const { run, fill, use } = await open()
    await fill()
    expect(await use()).toEqual([])
    await run(analyze)
    expect(await use()).toEqual([])
  })

  it('read few rows if the tables were analyzed while nothing was blocked', async () => {
    const { run, fill, empty, use } = await open()
    await fill(backlog, { parked: false, blocks: false })
    await run(analyze)
    await empty()
    await run(`vacuum ${tables.join(', ')}`)
    await fill()
    expect(await use()).toEqual([])
  })

  it('read few rows if the tables were analyzed while empty after a peak', async () => {
    const { run, fill, empty, use } = await open()
    await fill()
    await empty()
    await run(`vacuum (analyze, truncate off) ${tables.join(', ')}`)
    await fill()
    expect(await use()).toEqual([])
  })

  it('read few rows with plans and statistics from a time when one key had a few commands', async () => {
    const { run, fill, empty, use } = await open()
    await fill(20)
    await run(`${analyze}; set plan_cache_mode = force_generic_plan`)
    await use()
    await empty()
    await fill()
    expect(await use()).toEqual([])
  })

  it('have about the same estimated cost on large tables, so that the planner does not JIT-compile them', async () => {
    const { run, fill, estimates } = await open()
    await fill()
    await run(analyze)
    const before = await estimates()
    await run("update pg_class set reltuples = reltuples * 1000 where relname ~ '^headrace_(command|blocked_key|dead_letter)'")
    expect((await estimates()).filter((cost, index) => cost > 3 * (before[index] ?? 0) + 100)).toEqual([])
  })

  it('do not touch the table of blocked keys to count those keys, or to commit a batch of other keys', async () => {
    const { data, run } = await open()
    const home = await opened(data.open())
    await commitOf(home, { parked: [entryOf(2)], dead: [deadLetterOf(entryOf(1), true)], blocked: [{ key: 'k', retryAt: null }] })
    await run('begin; lock table headrace.headrace_blocked_key')
    await commitOf(home, { position: 3 })
    expect(await home.counts()).toMatchObject({ blockedKeys: 1, parked: 1 })
    await run('rollback')
  })
})
