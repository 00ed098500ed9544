/**
 * Tests that the cost of a statement on the follow-ups depends only on the rows that it needs, not on the number of
 * stored or deleted rows, or on the planner's statistics. The cost is measured in rows and in pages read.
 */
import pg from 'pg'
import { describe, expect, it, onTestFinished } from 'vitest'
import { skipSuffix } from '../../../test/crash/disk.ts'
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { firstPage } from '../../../test/support/home/harness.ts'
import * as sql from './follow-up-statements.ts'
import { store } from '../../../test/support/home/postgres/homes.ts'

const missing = serverMissing('postgres')
const stored = 60_000
/** The most rows and pages that one statement may read. A scan of a third of the table or of an index exceeds a limit. */
const rowsMax = 100
const pagesMax = 70
const table = 'headrace.headrace_follow_up'

const readSoFar = `select sum(pg_stat_get_xact_tuples_returned(oid))::integer as rows, sum(pg_stat_get_xact_blocks_fetched(oid))::integer as pages
  from pg_class where relname ~ '^headrace_follow_up'`

/** Returns the statements that an owner sends if the follow-ups up to the number `done` have been applied. */
function callsAfter(done: number): Record<string, readonly PipelineStatement[]> {
  const immediate = { ...firstPage, after: { due: 0, number: done }, until: 0, limit: 10 }
  const timed = { ...immediate, after: { due: Math.max(1, done), number: 0 }, until: stored - 100 }
  const some = [done + 1, done + 2, stored]
  return {
    'follow-ups without a delay': [...sql.duePage(immediate), sql.countDueFollowUps(immediate)],
    timers: [...sql.duePage(timed), sql.countDueFollowUps(timed)],
    'timers that are not due': sql.duePage({ ...timed, until: timed.after.due }),
    'a lane whose follow-ups are all due at once': sql.duePage({ ...timed, lane: 'mail.send', after: { due: 1, number: stored - 100 } }),
    'an empty lane': sql.duePage({ ...timed, lane: 'none' }),
    'a list': [sql.listFollowUps({ after: done, limit: 10 })],
    'a search': [sql.listFollowUps({ after: done, until: done + 50, limit: 10, key: 'none' })],
    'the end of a range': [sql.followUpRangeEnd(done, 50)],
    'a name': [`name-${stored}`, 'none'].map((name) => sql.listFollowUps({ after: 0, limit: 1, name })),
    'a commit': [sql.deleteFollowUps(some), sql.deleteNamedFollowUps([`name-${done + 3}`, 'none'])],
    'a redrive': [sql.rescheduleFollowUps(some)],
  }
}

async function open() {
  const client = new pg.Client((await store()).url)
  await client.connect()
  onTestFinished(() => client.end())
  const run = async (text: string) => (await client.query(text)).rows
  await run(`alter table ${table} set (autovacuum_enabled = off)`)

  /** A third of the rows have no delay, a third are timers, and a third wait for `perform` with the same due time. */
  const fill = (rows = stored, name = "'name-' || i") =>
    run(`insert into ${table} select i, case i % 3 when 2 then 'mail.send' else '' end, case i % 3 when 0 then 0 when 1 then i else 1 end,
      ${name}, 'thing.do', repeat('x', 200) from generate_series(1, ${rows}) i`)

  /** Runs every statement, and returns those that read too much. */
  async function use(done = 0): Promise<string[]> {
    const costly: string[] = []
    for (const [call, parts] of Object.entries(callsAfter(done))) {
      await run('begin')
      for (const [index, { text, values, cacheable }] of parts.entries()) {
        const [before] = await run(readSoFar)
        await client.query({ text, values: [...values], ...(cacheable && { name: `${call} ${index}` }) })
        const [after] = await run(readSoFar)
        const [rows, pages] = [after.rows - before.rows, after.pages - before.pages]
        if (rows > rowsMax || pages > pagesMax) costly.push(`${call}, statement ${index + 1}: ${rows} rows, ${pages} pages`)
      }
      await run('rollback')
    }
    return costly
  }
  return { run, fill, use }
}

describe.skipIf(missing !== null)(`statements on the follow-ups in PostgreSQL${skipSuffix(missing)}`, { timeout: 600_000 }, () => {
  it('read little before and after the table is analyzed, and after most rows were deleted without a vacuum', async () => {
    const { run, fill, use } = await open()
    await fill()
    expect(await use()).toEqual([])
    await run(`analyze ${table}`)
    expect(await use()).toEqual([])
    const done = stored - 1_000
    await run(`delete from ${table} where number <= ${done}`)
    expect(await use(done)).toEqual([])
    await run(`analyze ${table}`)
    expect(await use(done)).toEqual([])
  })

  it('read little if the table was analyzed while empty after a peak', async () => {
    const { run, fill, use } = await open()
    await fill()
    await run(`delete from ${table}`)
    await run(`vacuum (analyze, truncate off) ${table}`)
    await fill()
    expect(await use()).toEqual([])
  })

  it('read little with plans and statistics from a time when the table had a few rows without names', async () => {
    const { run, fill, use } = await open()
    await fill(20, 'null')
    await run(`analyze ${table}; set plan_cache_mode = force_generic_plan`)
    await use()
    await run(`delete from ${table}`)
    await fill()
    expect(await use()).toEqual([])
  })
})
