/**
 * Tests the faults that a home in PostgreSQL must survive: competing owners, lost responses, terminated sessions, and a
 * server that has reverted to an earlier state.
 */
import pg from 'pg'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { pause } from '../../std/async/backoff.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import type { Home } from '../contract.ts'
import { rowWaitMs } from '../batch-failures.ts'
import { changesOf, commitOf, entryOf, followUpOf, outcomeOf, recordOf } from '../../../test/support/home/harness.ts'
import { codeOf } from '../../../test/support/assertions.ts'
import { behindProxy, type DatabaseStore, opened, store } from '../../../test/support/home/postgres/homes.ts'
import { clusterState, invalidatedSince } from './cluster-statements.ts'
import { outcomesById } from './outcome-statements.ts'
import { advanceHome } from './statements.ts'
import { initialRotation } from './table-rotation.ts'
import { useSteppedClock } from '../../../test/support/stepped-clock.ts'

const missing = serverMissing('postgres')

/** Commits a batch with one command that inserts one row. Resolves when the batch has committed. */
async function put(home: Home, number: number): Promise<void> {
  const batch = await home.begin(['left'], [`id-${number}`])
  try {
    await batch.database('left').insertMany('item', [{ id: `id-${number}`, n: number, note: null }])
  } catch (error) {
    await batch.abort()
    throw error
  }
  await batch.commit(recordOf({ position: number, outcomes: [outcomeOf(entryOf(number))] }))
}

const idsIn = async (of: DatabaseStore): Promise<unknown[]> => (await of.sql('select id from item order by n')).map(({ id }) => id)
const outcomesIn = async (of: DatabaseStore): Promise<unknown[]> =>
  (await of.sql('select id from headrace.headrace_outcome_3 order by position')).map(({ id }) => id)

describe.skipIf(missing !== null)(`an owner that has been replaced${skipSuffix(missing)}`, () => {
  it('no longer holds row locks, and cannot write', async () => {
    const at = await store()
    const first = await opened(at.open())
    await put(first, 1)
    const frozen = await first.begin(['left'], [])
    await frozen.database('left').updateMany('item', 'id', [{ id: 'id-1', n: 1, note: 'old' }])
    const second = await opened(at.open())
    const batch = await second.begin(['left'], [])
    await batch.database('left').updateMany('item', 'id', [{ id: 'id-1', n: 1, note: 'new' }])
    await batch.commit(recordOf({}))
    await expect(frozen.commit(recordOf({ outcomes: [outcomeOf(entryOf(2))] }))).rejects.toMatchObject({
      code: 'fenced',
      message: expect.stringContaining('Another owner has taken over') as string,
    })
    for (const write of [() => first.append([entryOf(3)]), () => first.recordAttempt(1), () => first.probe(), () => put(first, 4)])
      expect(await codeOf(write())).toBe('fenced')
    // An idle owner learns that it has been replaced when it tries to delete expired outcomes.
    expect(await codeOf(first.prune())).toBe('fenced')
    expect(await at.sql('select note from item')).toEqual([{ note: 'new' }])
  })

  it('also holds no row locks from a write outside a batch', async () => {
    const at = await store()
    const first = await opened(at.open())
    await first.append([entryOf(1)])
    const person = new pg.Client(at.url)
    await person.connect()
    onTestFinished(() => person.end())
    await person.query('begin; select from headrace.headrace_command for update')
    const writing = codeOf(first.suspect([1]))
    const waiting = "select from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'"
    await expect.poll(() => at.sql(waiting)).toHaveLength(1)
    const second = await opened(at.open())
    await expect.poll(() => at.sql(waiting)).toEqual([])
    await person.query('rollback')
    expect([await codeOf(second.recordAttempt(1)), await writing]).toEqual(['nothing', 'fenced'])
  })

  it('is fenced by the commit itself, even if its session is still open', async () => {
    const at = await store()
    const home = await opened(at.open())
    const batch = await home.begin(['left'], [])
    await batch.database('left').insertMany('item', [{ id: 'late', n: 1, note: null }])
    await at.sql(`update headrace.headrace_home set owner = 'another', newer_owner = 'another', epoch = epoch + 1`)
    expect(await codeOf(batch.commit(recordOf({ outcomes: [outcomeOf(entryOf(1))] })))).toBe('fenced')
    expect([await idsIn(at), await outcomesIn(at)]).toEqual([[], []])
  })
})

describe.skipIf(missing !== null)(`a commit whose message is lost${skipSuffix(missing)}`, () => {
  for (const [what, direction] of [
    ['is resolved as committed if its response is lost', 'down'],
    ['is resolved as not committed if its request is lost', 'up'],
  ] as const) {
    it(what, async () => {
      const at = await store()
      const { proxy, home } = await behindProxy(at)
      await put(home, 1)
      const batch = await home.begin(['left'], [])
      await batch.database('left').insertMany('item', [{ id: 'id-2', n: 2, note: null }])
      proxy.hold(direction)
      const committing = codeOf(batch.commit(recordOf({ position: 2, outcomes: [outcomeOf(entryOf(2))] })))
      if (direction === 'down') await expect.poll(() => idsIn(at)).toHaveLength(2)
      else await new Promise((resolve) => setTimeout(resolve, 50))
      proxy.drop()
      proxy.heal()
      expect(await committing).toBe(direction === 'down' ? 'nothing' : 'engine-unavailable')
      const expected = direction === 'down' ? ['id-1', 'id-2'] : ['id-1']
      expect([await idsIn(at), await outcomesIn(at)]).toEqual([expected, expected])
      expect((await home.counts()).outcomes).toBe(expected.length)
      await put(home, 3)
      expect(await idsIn(at)).toEqual([...expected, 'id-3'])
    })
  }

  it('is recognised as committed, however long it takes to count the backlog', async () => {
    const at = await store()
    const { proxy, home } = await behindProxy(at, {}, { statementTimeoutMs: 100 })
    await at.sql(`alter table headrace.headrace_event set schema public; alter table headrace_event rename to slow;
      create view headrace.headrace_event as select * from slow where pg_sleep(0.7) is not null;
      insert into slow values (1, '{}')`)
    const batch = await home.begin(['left'], [])
    await batch.database('left').insertMany('item', [{ id: 'id-1', n: 1, note: null }])
    proxy.hold('down')
    const committing = codeOf(batch.commit(recordOf({ position: 1, outcomes: [outcomeOf(entryOf(1))] })))
    await expect.poll(() => idsIn(at)).toHaveLength(1)
    proxy.drop()
    proxy.heal()
    expect(await committing).toBe('nothing')
  })

  it('leaves the count of follow-ups correct', async () => {
    const at = await store()
    const { proxy, home } = await behindProxy(at)
    await home.followUps.change(changesOf({ insert: [followUpOf(1), followUpOf(2, { name: 'a' }), followUpOf(3)] }), 3)
    proxy.hold('down')
    const changing = home.followUps.change(changesOf({ deleteNumbers: [1], deleteNames: ['a', 'none'], insert: [followUpOf(4)] }), 4)
    await expect.poll(() => at.sql('select from headrace.headrace_follow_up')).toHaveLength(2)
    proxy.drop()
    proxy.heal()
    await changing
    expect([home.followUps.count(), (await home.counts()).followUps]).toEqual([2, 2])
  })

  it('does not cause a later event to reuse the number of an earlier event', async () => {
    const at = await store()
    const { proxy, home } = await behindProxy(at)
    const event = { topic: 'placed', key: 'a', id: 'one', headers: '{}', body: '1', at: 1 }
    await commitOf(home, { events: [event, event] })
    const published = (await home.events(10)).map(({ n }) => n)
    await home.deleteEvents(published.slice(0, 1))
    proxy.hold('down')
    const forgetting = home.deleteEvents(published.slice(1))
    await expect.poll(() => at.sql('select n from headrace.headrace_event')).toEqual([])
    proxy.drop()
    proxy.heal()
    await forgetting
    await commitOf(home, { events: [event] })
    expect(await home.events(10, published.at(-1))).toHaveLength(1)
  })

  it('leaves the owner able to commit, however often the response to raising the epoch is lost too', async () => {
    const at = await store()
    const { proxy, home } = await behindProxy(at)
    const admin = new pg.Client(at.url)
    await admin.connect()
    onTestFinished(() => admin.end())
    const epoch = async (): Promise<number> => Number((await at.sql('select epoch from headrace.headrace_home'))[0]?.['epoch'])
    const waits = `select 1 from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'`
    /** Runs a call that makes home raise the epoch, drops the response to that update, and returns the call's error code. */
    const codeWithLostResponse = async (call: () => Promise<unknown>): Promise<string> => {
      const before = await epoch()
      await admin.query('begin; select 1 from headrace.headrace_home for update')
      const code = codeOf(call())
      await expect.poll(() => at.sql(waits)).toHaveLength(1)
      proxy.hold('down')
      await admin.query('commit')
      await expect.poll(epoch).toBeGreaterThan(before)
      proxy.drop()
      proxy.heal()
      return code
    }
    const batch = await home.begin(['left'], [])
    await batch.database('left').insertMany('item', [{ id: 'lost', n: 1, note: null }])
    proxy.drop()
    // Once home has responded on a new connection, the batch has noticed that its own connection is lost.
    await home.deadLetter(1)
    expect(await codeWithLostResponse(() => batch.commit(recordOf({ outcomes: [outcomeOf(entryOf(1))] })))).toBe('engine-unavailable')
    expect(await codeWithLostResponse(() => put(home, 2))).toBe('engine-unavailable')
    expect(await codeWithLostResponse(() => home.append([entryOf(3)]))).toBe('engine-unavailable')
    expect(await codeOf(put(home, 4))).toBe('nothing')
    expect([await idsIn(at), await outcomesIn(at)]).toEqual([['id-4'], ['id-4']])
    expect((await home.counts()).waiting).toBe(0)
  })

  it("is applied once or not at all, never partly, while the owner's sessions are terminated repeatedly", async () => {
    const at = await store()
    const home = await opened(at.open())
    const done: string[] = []
    let killed = 0
    let code = ''
    const goesOn = (): boolean => code !== 'storage-failed' && (killed < 40 || done.length < 10)
    const ending = (async () => {
      for (let pauseMs = 50; goesOn(); killed++) {
        const before = done.length
        await at.sql(
          `select pg_terminate_backend(pid) from pg_stat_activity where datname = current_database() and pid <> pg_backend_pid()`,
        )
        await new Promise((resolve) => setTimeout(resolve, pauseMs))
        // On a busy machine a batch can take longer than the pause. Lengthen the pause until a batch succeeds.
        pauseMs = done.length > before ? 50 : pauseMs * 1.5
      }
    })()
    for (let number = 1; goesOn(); number++) {
      code = await codeOf(put(home, number))
      if (code === 'nothing') done.push(`id-${number}`)
    }
    await ending
    await commitOf(home, {})
    expect([await idsIn(at), await outcomesIn(at)]).toEqual([done, done])
    expect((await home.counts()).outcomes).toBe(done.length)
  })
})

describe.skipIf(missing !== null)(`a home in PostgreSQL${skipSuffix(missing)}`, () => {
  it('fences the owner after reverting to an earlier state, and reports which batches were lost', async () => {
    const at = await store()
    const home = await opened(at.open())
    for (const number of [1, 2, 3]) await put(home, number)
    // Simulate a failover to a standby server that was two batches behind.
    await at.sql(
      `update headrace.headrace_home set batch = batch - 2; delete from item where n > 1; delete from headrace.headrace_outcome_3 where position > 1`,
    )
    await expect(put(home, 4)).rejects.toMatchObject({ code: 'fenced', message: expect.stringContaining('ends at batch 1, but batch 3') })
    expect(await idsIn(at)).toEqual(['id-1'])
    const next = await opened(at.open())
    await put(next, 5)
    expect(await idsIn(at)).toEqual(['id-1', 'id-5'])
  })

  it('refuses to open for a different app, or for a different command queue', async () => {
    const at = await store()
    await (await at.openWith({ queue: { name: 'amqp://one', leave: false } })).close()
    expect(await codeOf(at.openWith({ app: 'other' }))).toBe('database-claimed')
    expect(await codeOf(at.openWith({ queue: { name: 'amqp://two', leave: false } }))).toBe('queue-differs')
    await (await at.openWith({ queue: { name: null, leave: true } })).close()
    await (await at.openWith({ queue: { name: 'amqp://two', leave: false } })).close()
  })

  it('refuses to open when its tables are missing, and names the remedy', async () => {
    const at = await store()
    await at.sql('drop table headrace.headrace_event')
    await expect(at.open()).rejects.toMatchObject({ code: 'database-unfit', message: expect.stringContaining('headrace migrate') })
  })

  it('opens, however long it takes to count the backlog', async () => {
    const at = await store()
    await (await at.open()).close()
    await at.sql(`alter table headrace.headrace_event set schema public; alter table headrace_event rename to slow;
      create view headrace.headrace_event as select * from slow where pg_sleep(0.3) is not null;
      insert into slow values (1, '{}')`)
    await opened(at.openWith({ statementTimeoutMs: 200, databaseWaitMs: 0 }))
  })

  it('looks up many ids with a plain index scan, even if the planner considers parallel workers free', async () => {
    const at = await store()
    const client = new pg.Client(at.url)
    await client.connect()
    onTestFinished(() => client.end())
    await client.query(`insert into headrace.headrace_outcome_0
      select 'id-' || n, 'committed', 'digest', repeat('x', 200), n, 0 from generate_series(1, 50000) as n`)
    await client.query(`analyze headrace.headrace_outcome_0`)
    await client.query('set parallel_setup_cost = 0; set parallel_tuple_cost = 0; set min_parallel_table_scan_size = 0')
    const { text, values } = outcomesById(
      0,
      Array.from({ length: 512 }, (_, n) => `id-${n * 97}`),
    )
    const { rows } = await client.query(`explain ${text}`, values as string[])
    const plan = rows.map((row) => row['QUERY PLAN']).join('\n')
    expect(plan).toContain('Index Scan using headrace_outcome_0_pkey')
    expect(plan).not.toContain('Gather')
  })

  it('finds its single row through the index when a long-running reader has bloated the table', async () => {
    const at = await store()
    await (await at.open()).close()
    // No old version of the row can be removed during this transaction, which has the same effect as a long-running reader.
    await at.sql('do $$ begin for n in 1..4000 loop update headrace.headrace_home set batch = n; end loop; end $$')
    await at.sql('vacuum analyze headrace.headrace_home')
    const client = new pg.Client(at.url)
    await client.connect()
    onTestFinished(() => client.end())
    const held = { owner: '', epoch: 1, batch: 0, position: 0, openMs: 0, rotation: initialRotation, tried: null, closed: false }
    for (const { text, values } of [advanceHome(held, held), clusterState(), invalidatedSince(0)]) {
      const { rows } = await client.query(`explain ${text}`, values as string[])
      expect(rows.map((row) => row['QUERY PLAN']).join('\n')).toContain('headrace_home_pkey')
    }
  })

  it('waits no longer than databaseWaitMs for an unavailable server', async () => {
    const at = await store()
    expect(await codeOf(at.openWith({ databaseWaitMs: 200 }, { url: 'postgres://postgres@127.0.0.1:1/none' }))).toBe('engine-unavailable')
  })

  it('closes within seconds when the server stops responding, and the next start takes over', async () => {
    useSteppedClock()
    const at = await store()
    const { proxy, home } = await behindProxy(at, { statementTimeoutMs: 1_000 })
    await put(home, 1)
    proxy.hold()
    const startedAt = performance.now()
    await home.close()
    expect(performance.now() - startedAt).toBeLessThan(10_000)
    await put(await opened(at.open()), 2)
    expect(await idsIn(at)).toEqual(['id-1', 'id-2'])
  })

  it('closes when the server stops responding during a commit, and reports the result of the commit as unknown', {
    timeout: 20_000,
  }, async () => {
    const { proxy, home } = await behindProxy(await store(), { statementTimeoutMs: 1_000 })
    const batch = await home.begin([], [])
    proxy.hold('down')
    const committing = codeOf(batch.commit(recordOf({ position: 1, outcomes: [outcomeOf(entryOf(1))] })))
    await home.close()
    expect(await committing).toBe('storage-failed')
  })

  it("reports a timeout, not an outage, when a slow statement's error was caught and the server is responsive", async () => {
    const home = await opened((await store()).openWith({ statementTimeoutMs: 20_000 }, {}))
    const batch = await home.begin(['left'], [])
    await batch.database('left').sql`select set_config('statement_timeout', '20', true)`
    expect(await codeOf(batch.database('left').sql`select pg_sleep(10)::text`)).toBe('engine-timeout')
    expect(await codeOf(batch.commit(recordOf({})))).toBe('engine-timeout')
  })

  it("reports the connection loss as the batch's failure when it happens during a rollback to a savepoint", async () => {
    const { proxy, home } = await behindProxy(await store())
    const batch = await home.begin(['left'], [])
    await batch.savepoint()
    proxy.drop()
    await codeOf(batch.rollbackToSavepoint())
    expect(batch.failure).toMatchObject({ code: 'engine-unavailable' })
  })

  it('fails a batch with sql-busy while one of its own tables is locked, but lets reads wait for the lock', async () => {
    const at = await store()
    const home = await opened(at.open())
    await put(home, 1)
    const person = new pg.Client(at.url)
    await person.connect()
    onTestFinished(() => person.end())
    await person.query('begin; lock table headrace.headrace_outcome_3')
    const begun = await codeOf(home.begin([], ['id-2']))
    const reading = codeOf(home.outcomes(['id-1']))
    await pause(4 * rowWaitMs)
    await person.query('commit')
    expect([begun, await reading]).toEqual(['sql-busy', 'nothing'])
  })

  it('remembers which command is being attempted, despite a concurrent write', async () => {
    const at = await store()
    const home = await opened(at.open())
    await home.append([entryOf(1, { suspect: true }), entryOf(2, { key: 'other' })])
    await Promise.all([home.recordAttempt(1), home.suspect([2])])
    expect((await opened(at.open())).lastAttempted?.position).toBe(1)
  })

  it('is closed again if counting the backlog fails at startup', async () => {
    const at = await store()
    const first = await at.open()
    await first.append([entryOf(1)])
    await first.close()
    await at.sql(`update headrace.headrace_command set entry = 'damaged'`)
    await expect(at.open()).rejects.toThrow()
    expect(await at.sql('select closed from headrace.headrace_home')).toEqual([{ closed: true }])
  })

  it('deletes no outcome when the wall clock jumps forward', async () => {
    vi.useFakeTimers({ toFake: ['Date'] })
    onTestFinished(() => void vi.useRealTimers())
    const home = await opened((await store()).open({ outcomeRetentionMs: 60_000 }))
    await put(home, 1)
    for (let jumps = 0; jumps < 3; jumps++) {
      vi.setSystemTime(Date.now() + 366 * 86_400_000)
      expect(await home.prune()).toBe(0)
    }
    expect((await home.outcomes(['id-1'])).size).toBe(1)
  })
})
