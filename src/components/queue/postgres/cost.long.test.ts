/**
 * Checks that the cost of a queue call depends only on the rows that the call needs, regardless of table sizes and
 * planner statistics. Cost is measured in rows and pages read.
 */
import pg from 'pg'
import { describe, expect, it, onTestFinished } from 'vitest'
import { newDatabase } from '../../../../test/support/shared-servers.ts'
import { serverMissing } from '../../../../test/support/dev-servers/servers.ts'
import { type QueueStatements, queueStatements } from './statements.ts'
import { postgresQueueSql } from './sql.ts'

const missing = serverMissing('postgres')
const calls = queueStatements('public')
const [large, small] = [1, 2]
const partitions = [-1, 0]
/** A long group name makes index entries large, so that a few messages fill many index pages. */
const group = 'g'.repeat(64)
const backlog = 12_000
const tomorrow = Date.now() + 86_400_000
/** The most rows and pages that one call may read. A scan of the backlog exceeds these limits. */
const [rowsMax, pagesMax] = [100, 120]

const readSoFar = `select sum(pg_stat_get_xact_tuples_returned(oid))::integer as rows, sum(pg_stat_get_xact_blocks_fetched(oid))::integer as pages
  from pg_class where relname ~ '^headrace_queue_(message|dead|status)'`

async function open() {
  const client = new pg.Client(await newDatabase('postgres'))
  await client.connect()
  onTestFinished(() => client.end())
  const run = async (text: string, ...values: unknown[]) => (await client.query(text, values)).rows
  await run(`set synchronous_commit = off; ${postgresQueueSql()}`)
  for (const table of ['message', 'dead', 'status']) await run(`alter table headrace_queue_${table} set (autovacuum_enabled = off)`)
  for (const name of ['large', 'small']) await run(calls.declare, name, 1, 1_000_000, [group], null)
  const costly: string[] = []
  let ids = 0

  /** Fills the large topic with waiting and delayed messages in each partition, and with dead letters and statuses. */
  const fill = () =>
    run(`insert into headrace_queue_message (topic, partition, name, position, id, key, headers, body, published_at, due, origin)
      select topic, partition, name, at, 'old' || at, '', '{}', '1', 1, due, at
      from headrace_queue_part, generate_series(1, ${backlog}) i, lateral (values (next - 1 + i, null), (first - i, ${tomorrow})) v (at, due)
      where topic = ${large} and partition >= -1;
    update headrace_queue_part set next = next + ${backlog}, first = first - ${backlog}, delayed = delayed + ${backlog} where topic = ${large} and partition >= -1;
    insert into headrace_queue_dead (topic, name, partition, position, id, key, headers, body, published_at, redriven, origin, code, reason, attempts, died_at)
      select ${large}, '${group}', -1, i, 'dead' || i, '', '{}', '1', 1, 0, i, case when i < 10 then 'id-repeated' else 'failed' end, '', 1, 1
      from generate_series(1, ${backlog}) i;
    insert into headrace_queue_status select ${large}, '${group}', 'old' || i, '', ${tomorrow} from generate_series(1, ${backlog}) i`)

  async function useAll(topic: number, partition: number): Promise<void> {
    async function call(name: keyof QueueStatements, ...values: unknown[]) {
      await run('begin')
      const [before] = await run(readSoFar)
      const resultRows = await run(calls[name], ...(name === 'takable' ? values : [topic, ...values]))
      const [after] = await run(readSoFar)
      await run('commit')
      const [rows, pages] = [after.rows - before.rows, after.pages - before.pages]
      // Counting the dead letters reads each dead letter, so the limits are raised by their number.
      const counted = name === 'counts' ? resultRows.reduce((sum, { dead }) => sum + Number(dead), 0) : 0
      if (rows > rowsMax + counted || pages > pagesMax + counted) costly.push(`${name} ${topic}/${partition}: ${rows} rows, ${pages} pages`)
      return resultRows
    }
    const message = (a: number | null = null) => ({ p: partition, i: `new${ids++}`, k: '', h: '{}', b: '1', t: 1, a })
    const [moved, cancelled, counted] = [message(tomorrow), message(tomorrow), message()]
    await call('peek', partition, group, 3)
    await call('counts', group)
    await call('append', [partition], JSON.stringify([message(), message(), moved, cancelled]))
    await call('publish', JSON.stringify([message()]))
    await call('publishCounting', JSON.stringify([counted]), partition, counted.i)
    await call('reschedule', moved.i, 1)
    await call('delayed', group, 3)
    await call('cancel', [cancelled.i, 'unknown'])
    await call('promote', null)
    const [{ epoch }] = await call('lease', partition, group, 0)
    const taken = await call('take', [partition], group, epoch, 0, 4, 1_000, 0)
    const [a, b, c, d] = taken.map(({ position }) => position)
    const lease = [partition, group, epoch]
    await call('record', ...lease, [a, b], [1, 1], [0, 0])
    await call('acknowledge', ...lease, [1], [a])
    for (const position of [b, c, d]) await call('bury', ...lease, position, 'failed', '', 1)
    const [last] = await call('take', [partition], group, epoch, d, 2, 1_000, 1)
    await call('putBack', ...lease, last.position, 1, 0, 86_400_000)
    const [next] = await call('lease', partition, group, 60_000)
    await call('extend', partition, group, next.epoch, 60_000)
    await run('update headrace_queue_part set waiting = true; update headrace_queue_group set paused = true')
    await call('takable', JSON.stringify([{ topic, name: group, partition, epoch: next.epoch, taken: 0, within: 0 }]))
    await run('update headrace_queue_group set paused = false')
    await call('release', partition, group, next.epoch)
    const deadLetters = await call('dead', group, 0, 2)
    await call('redrive', group, [deadLetters[0].n, 0], 2)
    await call('drop', group, [deadLetters[1].n, 0])
    await call('redrive', group, null, 1)
    await call('keepStatus', group, moved.i, '', 0, null)
    await call('keepStatus', group, moved.i, '{"state":"done"}', 0, 'job')
    await call('standing', group, moved.i)
    await call('purge', partition, group, Number(last.position) + 2)
  }

  /** Runs the queue calls on every topic and partition, and returns the calls that read too many rows or pages. */
  async function use(): Promise<string[]> {
    for (const topic of [small, large]) for (const partition of partitions) await useAll(topic, partition)
    return costly.splice(0)
  }
  return { run, fill, use }
}

describe.skipIf(missing !== null)(`calls of a queue on PostgreSQL${missing === null ? '' : ` (${missing})`}`, () => {
  const analyze = 'analyze headrace_queue_message, headrace_queue_dead, headrace_queue_status'

  it('read few rows if the tables were never analyzed', async () => {
    const { fill, use } = await open()
    await fill()
    expect(await use()).toEqual([])
  })

  it('read few rows if the tables were analyzed while one topic had all the messages', async () => {
    const { run, fill, use } = await open()
    await fill()
    await run(analyze)
    expect(await use()).toEqual([])
  })

  it('read few rows if the tables were analyzed while nearly empty after a peak', async () => {
    const { run, fill, use } = await open()
    await use()
    await fill()
    await run("delete from headrace_queue_message where id like 'old%'; delete from headrace_queue_dead; delete from headrace_queue_status")
    await run(`vacuum ${analyze}`)
    await fill()
    expect(await use()).toEqual([])
  })

  it('read few rows with cached plans that were created for small tables', async () => {
    const { run, fill, use } = await open()
    await use()
    await run(`${analyze}; set plan_cache_mode = force_generic_plan`)
    await use()
    await fill()
    expect(await use()).toEqual([])
  })

  it('do not scan acknowledged messages that have not been vacuumed yet', async () => {
    const { run, fill, use } = await open()
    await fill()
    for (const partition of partitions) {
      const [{ epoch }] = await run(calls.lease, large, partition, group, 60_000)
      await run(calls.take, large, [partition], group, epoch, 0, backlog, 1e9, 0)
      await run(calls.acknowledge, large, partition, group, epoch, [1], [backlog])
      await run(calls.release, large, partition, group, epoch)
    }
    expect(await use()).toEqual([])
  })

  it("set the planner options in every function, and leave the settings of the caller's transaction unchanged", async () => {
    const { run } = await open()
    expect(await run("select proname from pg_proc where proname like 'headrace_queue%' and proconfig is null")).toEqual([])
    await run('begin; set local synchronous_commit = on')
    await run(calls.keepStatus, small, group, 'a', '', 1, null)
    const settings = "select current_setting('enable_seqscan') as scans, current_setting('synchronous_commit') as waits"
    expect(await run(settings)).toEqual([{ scans: 'on', waits: 'off' }])
  })
})
