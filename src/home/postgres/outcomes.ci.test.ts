/** Tests how a home in PostgreSQL stores, finds and expires outcomes. */
import pg from 'pg'
import { beforeEach, describe, expect, it, onTestFinished, vi } from 'vitest'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { postgres } from '../../databases/postgres/database.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { pause } from '../../std/async/backoff.ts'
import { listen } from '../../std/diagnostics.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import type { Home } from '../contract.ts'
import { commitOf, deadLetterOf, entryOf, fill, outcomeOf, recordOf, collidingIds } from '../../../test/support/home/harness.ts'
import { codeOf } from '../../../test/support/assertions.ts'
import { type DatabaseStore, opened, store } from '../../../test/support/home/postgres/homes.ts'
import type { FencedWriter } from './fenced-writer.ts'
import { outcomesAt } from './outcome-statements.ts'
import { type RunQuery, PostgresOutcomes } from './outcomes.ts'
import { locatorReader } from './id-fingerprint-loader.ts'
import { serializeRotation, type TableRotation, parseRotation } from './table-rotation.ts'

const missing = serverMissing('postgres')
const minute = { outcomeRetentionMs: 60_000 }

// Once per second, an owner checks whether it has pages of id fingerprints to write. The tests fake that timer, and advance it
// with `startPaging`.
beforeEach(() => {
  vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval'] })
  return () => void vi.useRealTimers()
})
const startPaging = () => vi.advanceTimersByTime(1_000)

const turnsOf = async (at: DatabaseStore): Promise<TableRotation> =>
  parseRotation(String((await at.sql('select turns from headrace.headrace_home'))[0]?.['turns']))

/** Changes the stored state of the table rotation. Call this only while home is closed. */
async function changeTurns(at: DatabaseStore, change: (turns: TableRotation) => TableRotation): Promise<void> {
  await at.sql(`update headrace.headrace_home set turns = '${serializeRotation(change(await turnsOf(at)))}'`)
}

const later = (at: DatabaseStore, ms: number) => at.sql(`update headrace.headrace_home set open_ms = open_ms + ${ms}`)
const rowsIn = async (at: DatabaseStore, table: number) => (await at.sql(`select from headrace.headrace_outcome_${table}`)).length

async function once<T>(at: DatabaseStore, use: (home: Home) => Promise<T>): Promise<T> {
  const home = await at.open(minute)
  const result = await use(home)
  await home.close()
  return result
}

const endSegment = (at: DatabaseStore) =>
  changeTurns(at, (turns) => ({ ...turns, tables: turns.tables.map((turn) => ({ ...turn, inLast: 2 ** 20 })) }))

/** Waits until the fingerprint pages of the given number of index segments are completely written. */
const untilPaged = (at: DatabaseStore, segments: number) =>
  expect
    .poll(() => {
      startPaging()
      return at.sql('select from headrace.headrace_id_page where next = 1024')
    })
    .toHaveLength(segments)

/** Opens home until the owner has written the fingerprint pages of the given number of index segments. */
const paged = (at: DatabaseStore, segments: number) => once(at, () => untilPaged(at, segments))

/** Writes 600 outcomes to each of three index segments: two segments of the first table, and one of the second table. Returns their ids. */
async function inThreeSegments(at: DatabaseStore): Promise<string[]> {
  const ids = await once(at, (home) => fill(home, 1, 600))
  await endSegment(at)
  ids.push(...(await once(at, (home) => fill(home, 601, 600))))
  await later(at, 20_000)
  ids.push(...(await once(at, (home) => home.prune().then(() => fill(home, 1_201, 600)))))
  return ids
}

async function connected(at: DatabaseStore, text: string): Promise<pg.Client> {
  const client = new pg.Client(at.url)
  await client.connect()
  onTestFinished(() => client.end())
  await client.query(text)
  return client
}

/**
 * Returns the outcome store of a new owner that has not loaded any fingerprints yet, and a counter of the messages that
 * the store sends to the server.
 */
async function unread(at: DatabaseStore) {
  const participant = (await postgres('left', { url: at.url }).connect()) as PostgresParticipant
  onTestFinished(() => participant.close())
  const [row] = await at.sql('select identity, owner from headrace.headrace_home')
  const [identity, rotation] = [String(row?.['identity']), await turnsOf(at)]
  const outcomes = new PostgresOutcomes(identity, rotation)
  const sent = { messages: 0 }
  const runQuery: RunQuery = async (parts) => {
    sent.messages += 1
    return (await participant.query(parts)).map(({ rows }) => rows)
  }
  const reader = (owner = row?.['owner'], lifetime = new Lifetime()) =>
    locatorReader({ app: 'unit', identity, participant, writer: { row: { owner, rotation } } as FencedWriter, lifetime })
  return { outcomes, ask: runQuery, sent, reader }
}

/** Returns how many of the given ids a new owner finds after it has loaded the fingerprints. */
async function foundAfterReading(at: DatabaseStore, ids: readonly string[]): Promise<number> {
  const { outcomes, ask: runQuery, reader } = await unread(at)
  await outcomes.load(reader(), async () => {})
  return (await outcomes.find(ids, runQuery)).size
}

describe.skipIf(missing !== null)(`the pages of id fingerprints in PostgreSQL${skipSuffix(missing)}`, () => {
  it('save a new owner from reading the index of each complete segment', async () => {
    const at = await store()
    const ids = await inThreeSegments(at)
    await paged(at, 2)
    const { outcomes, ask: runQuery, reader } = await unread(at)
    const locker = await connected(at, 'begin; lock table headrace.headrace_outcome_3')
    await outcomes.load(reader(), async () => {})
    await locker.query('commit')
    expect((await outcomes.find(ids, runQuery)).size).toBe(1_800)
    expect(outcomes.nextWithoutPages(await turnsOf(at))).toBeNull()
  })

  it('are not created for a segment that is still being written, or before all fingerprints are loaded', async () => {
    const at = await store()
    const ids = await inThreeSegments(at)
    expect((await unread(at)).outcomes.nextWithoutPages(await turnsOf(at))).toBeNull()
    await once(at, async (home) => {
      await untilPaged(at, 2)
      startPaging()
      await pause(200)
      ids.push(...(await fill(home, 1_801, 10)))
    })
    expect(await foundAfterReading(at, ids)).toBe(1_810)
  })

  it('are read up to the first missing page, and the remaining ids come from the index, each exactly once', async () => {
    const at = await store()
    const ids = await once(at, (home) => fill(home, 1, 60_000))
    await endSegment(at)
    await once(at, (home) => fill(home, 60_001, 1).then(() => untilPaged(at, 1)))
    expect(await foundAfterReading(at, ids)).toBe(60_000)
    expect(await at.sql('delete from headrace.headrace_id_page where next = 1024 and part > 0 returning part')).toHaveLength(1)
    expect(await foundAfterReading(at, ids)).toBe(60_000)
    let taken = 0
    await (await unread(at)).reader()(
      { table: 3, segment: 0 },
      () => true,
      () => taken++,
    )
    expect(taken).toBe(60_000)
  })

  it('are ignored when they are damaged', async () => {
    const at = await store()
    const ids = await inThreeSegments(at)
    await paged(at, 2)
    await at.sql('update headrace.headrace_id_page set fingerprints = left(fingerprints, 2000)')
    expect(await foundAfterReading(at, ids)).toBe(1_800)
  })

  it('are ignored when they belong to an earlier rotation of their table', async () => {
    const at = await store()
    await inThreeSegments(at)
    await paged(at, 2)
    const { tables } = await turnsOf(at)
    await changeTurns(at, (turns) => ({ ...turns, tables: tables.map((turn) => ({ ...turn, since: turn.since + 1 })) }))
    await at.sql('delete from headrace.headrace_outcome_3')
    const { reader } = await unread(at)
    let taken = 0
    await reader()(
      { table: 3, segment: 0 },
      () => true,
      () => taken++,
    )
    expect(taken).toBe(0)
  })

  it('are ignored when they are left over after a restore to a time when their segment was still being written', async () => {
    const at = await store()
    await once(at, (home) => fill(home, 1, 600))
    const dumped = await turnsOf(at)
    await endSegment(at)
    await once(at, (home) => fill(home, 601, 1).then(() => untilPaged(at, 1)))
    await changeTurns(at, () => dumped)
    await at.sql('delete from headrace.headrace_outcome_3 where position > 600')
    const ids = await once(at, (home) => fill(home, 701, 50))
    expect(await foundAfterReading(at, ids)).toBe(50)
  })

  it.each(['lock table headrace.headrace_id_page in share mode', 'delete from headrace.headrace_id_page'])(
    'block neither batches nor outcome expiry while another session locks them: %s',
    async (holding) => {
      const at = await store()
      await inThreeSegments(at)
      await paged(at, 2)
      await changeTurns(at, (turns) => ({ ...turns, tables: turns.tables.map((turn) => ({ ...turn, paged: 0 })) }))
      await connected(at, `begin; ${holding}`)
      await later(at, 45_000)
      const home = await opened(at.openWith({ ...minute, statementTimeoutMs: 600_000 }))
      for (let poll = 0; poll < 5; poll++) {
        startPaging()
        await pause(100)
      }
      await fill(home, 1_801, 10)
      while ((await home.prune()) > 0);
      expect([await rowsIn(at, 3), (await turnsOf(at)).spent]).toEqual([0, []])
    },
  )

  it('do not prevent the reuse of a table when they cannot be deleted, and the failure is logged', async () => {
    const at = await store()
    await inThreeSegments(at)
    await paged(at, 2)
    await at.sql(`create function refuse() returns trigger language plpgsql as 'begin raise insufficient_privilege; end'`)
    await at.sql('create trigger refuse before delete on headrace.headrace_id_page execute function refuse()')
    await later(at, 45_000)
    const notices: string[] = []
    onTestFinished(listen('headrace:notice', ({ message }) => notices.push(message)))
    await once(at, (home) => home.prune().then(() => home.prune()))
    expect([await rowsIn(at, 3), (await turnsOf(at)).spent]).toEqual([0, []])
    expect(notices).toContainEqual(expect.stringMatching(/expired ids .* headrace_id_page.*insufficient_privilege/))
  })

  it('are deleted together with the outcomes of their table', async () => {
    const at = await store()
    await inThreeSegments(at)
    await paged(at, 2)
    await later(at, 45_000)
    await once(at, (home) => home.prune().then(() => home.prune()))
    expect([await rowsIn(at, 3), await at.sql('select from headrace.headrace_id_page where outcome_table = 3')]).toEqual([0, []])
  })
})

describe.skipIf(missing !== null)(`outcomes in PostgreSQL${skipSuffix(missing)}`, () => {
  it('are written to one segment of the index at a time', async () => {
    const at = await store()
    await inThreeSegments(at)
    const segments = await at.sql(
      'select (locator >> 40)::int as segment, min(position)::int, max(position)::int from headrace.headrace_outcome_3 group by 1 order by 1',
    )
    expect(segments).toEqual([
      { segment: 0, min: 1, max: 600 },
      { segment: 1, min: 601, max: 1_200 },
    ])
    expect(await rowsIn(at, 4)).toBe(600)
  })

  it('are queried in every segment until the fingerprints are loaded, after which a new id needs no query', async () => {
    const at = await store()
    const ids = await inThreeSegments(at)
    const { outcomes, ask: runQuery, sent, reader } = await unread(at)
    const fresh = ids.map((id) => `new ${id}`)
    expect([...(await outcomes.find([...fresh, ...ids], runQuery)).keys()].sort()).toEqual(ids.toSorted())
    const read = reader()
    const found: number[] = []
    await outcomes.load(
      async (...segment) => {
        found.push((await outcomes.find(ids, runQuery)).size)
        return read(...segment)
      },
      async () => {},
    )
    expect(found).toEqual([1_800, 1_800, 1_800])
    sent.messages = 0
    expect([(await outcomes.find(fresh, runQuery)).size, sent.messages]).toEqual([0, 0])
    expect([(await outcomes.find(ids, runQuery)).size, sent.messages]).toEqual([1_800, 1])
  })

  it('have their fingerprints loaded after home opens, concurrently with the batches', async () => {
    const at = await store()
    const ids = await inThreeSegments(at)
    const home = await opened(at.open())
    ids.push(...(await fill(home, 1_801, 10)))
    await untilPaged(at, 2)
    const locker = await connected(at, 'begin; lock table headrace.headrace_outcome_3')
    await (await home.begin(['left'], ['new'])).abort()
    await locker.query('commit')
    expect((await home.outcomes(ids)).size).toBe(1_810)
  })

  it('are not loaded from a server that does not know this owner, because that server may lack the latest ones', async () => {
    const at = await store()
    await inThreeSegments(at)
    const { outcomes, ask: runQuery, sent, reader } = await unread(at)
    const lifetime = new Lifetime()
    const loading = codeOf(outcomes.load(reader('one that it has not heard of', lifetime), async () => {}))
    await expect
      .poll(() =>
        at.sql(
          "select from pg_stat_activity where datname = current_database() and query ~ 'int8send\\(locator|headrace_id_page' and pid <> pg_backend_pid()",
        ),
      )
      .not.toEqual([])
    lifetime.end()
    expect(await loading).toBe('engine-unavailable')
    await outcomes.find(['new'], runQuery)
    expect(sent.messages).toBe(1)
  })

  it('are distinguished when two ids have the same fingerprint', async () => {
    const at = await store()
    await (await at.open()).close()
    await at.sql(`update headrace.headrace_home set identity = '${collidingIds.identity}'`)
    const [a, b] = collidingIds.positions.map((position) => entryOf(position)) as [ReturnType<typeof entryOf>, ReturnType<typeof entryOf>]
    const home = await opened(at.open())
    await commitOf(home, { outcomes: [outcomeOf(a, 'failed')], dead: [deadLetterOf(a, false)] })
    expect((await home.outcomes([b.id])).size).toBe(0)
    await commitOf(home, { outcomes: [outcomeOf(b)] })
    expect(await at.sql('select distinct locator from headrace.headrace_outcome_3')).toHaveLength(1)
    expect((await home.outcomes([a.id, b.id])).size).toBe(2)
    await home.redrive([a.position])
    expect([...(await home.outcomes([a.id, b.id])).keys()]).toEqual([b.id])
  })

  it('are looked up through the index, without parallel workers or JIT, in a table that has no statistics', async () => {
    const at = await store()
    await at.sql(`alter table headrace.headrace_outcome_3 set (autovacuum_enabled = false);
      insert into headrace.headrace_outcome_3 select n, n, 0, n, '', '', '' from generate_series(1, 100000) n`)
    const probes = Array.from({ length: 2_048 }, (_, locator) => ({ locator, id: String(locator) }))
    const { text, values } = outcomesAt(3, probes)
    const client = await connected(at, 'set jit = on')
    const { rows } = await client.query(`explain ${text}`, [...values])
    const plan = rows.map((row) => row['QUERY PLAN']).join('\n')
    expect(plan).toContain('Index Scan')
    expect(plan).not.toMatch(/Seq Scan|Bitmap|Gather|JIT/)
  })

  it('are kept in the current table after an idle period in which no table could be emptied', async () => {
    const at = await store()
    await (await at.open()).close()
    const full = { count: 1, since: 0, until: 1, segments: 1, inLast: 1, paged: 0 }
    await changeTurns(at, (turns) => ({ ...turns, tables: turns.tables.map((turn, table) => (table < 3 ? turn : full)) }))
    await later(at, 1_000_000)
    const home = await opened(at.open(minute))
    const batch = await home.begin([], [])
    const forgetting = home.prune()
    await batch.commit(recordOf({ position: 1, outcomes: [outcomeOf(entryOf(1))] }))
    await forgetting
    while ((await home.prune()) > 0);
    expect((await home.outcomes(['id-1'])).size).toBe(1)
    expect((await home.counts()).outcomes).toBe(2)
  })

  it('expire even if there are many dead letters, and writes continue while the dead letters are read', async () => {
    const at = await store()
    const count = 1_200
    await once(at, async (home) => {
      await fill(home, 1, count + 5, 'failed')
      await commitOf(home, { dead: Array.from({ length: count }, (_, n) => deadLetterOf(entryOf(n + 1), false)) })
    })
    await later(at, 1_000_000)
    const home = await opened(at.open(minute))
    const locker = await connected(at, 'begin; lock table headrace.headrace_dead_letter')
    const forgetting = home.prune()
    await expect
      .poll(() => at.sql(`select 1 from pg_locks where relation = 'headrace.headrace_dead_letter'::regclass and not granted`))
      .toHaveLength(1)
    await fill(home, 6_000, 1)
    await locker.query('commit')
    expect([await forgetting, await home.prune()]).toEqual([5, 0])
    const known = await home.outcomes(['id-1', `id-${count}`, `id-${count + 1}`, 'id-6000'])
    expect([...known.keys()].sort()).toEqual(['id-1', `id-${count}`, 'id-6000'])
    expect([(await home.counts()).outcomes, await rowsIn(at, 3)]).toEqual([count + 1, 0])
  })

  it('expire while a reader locks their table, which is reported and is emptied later, even by the next owner', async () => {
    const at = await store()
    await once(at, (home) => fill(home, 1, 10))
    await later(at, 1_000_000)
    const home = await opened(at.open(minute))
    const reader = await connected(at, 'begin; select from headrace.headrace_outcome_3')
    expect(await home.prune()).toBe(10)
    // Lock the table as a worker of `pg_dump --jobs` does. Such a worker fails if another session is queued for a conflicting lock.
    const worker = await connected(at, '')
    let isPruned = false
    void home.prune().then(() => (isPruned = true))
    while (!isPruned) await worker.query('begin; lock table headrace.headrace_outcome_3 in access share mode nowait; commit')
    await fill(home, 11, 1)
    expect([...(await home.outcomes(['id-1', 'id-11'])).keys()]).toEqual(['id-11'])
    expect(home.blockedCleanup?.()).toMatchObject({ database: 'left', table: 'headrace.headrace_outcome_3' })
    await reader.query('commit')
    await home.close()
    await once(at, (next) => next.prune())
    expect([await rowsIn(at, 3), (await turnsOf(at)).spent]).toEqual([0, []])
  })

  it('are deleted from later tables while a reader locks an earlier table', async () => {
    const at = await store()
    await inThreeSegments(at)
    await later(at, 1_000_000)
    await connected(at, 'begin; select from headrace.headrace_outcome_3')
    const home = await opened(at.open(minute))
    while ((await home.prune()) > 0);
    expect([await rowsIn(at, 3), await rowsIn(at, 4), (await turnsOf(at)).spent]).toEqual([1_200, 0, [3]])
  })

  it('are not deleted by a replaced owner when the table that it considers expired is in use again', async () => {
    const at = await store()
    await once(at, (home) => fill(home, 1, 10))
    await later(at, 1_000_000)
    const older = await opened(at.open(minute))
    expect(await older.prune()).toBe(10)
    await once(at, (home) => home.prune())
    await changeTurns(at, (turns) => ({ ...turns, current: 3 }))
    await once(at, (home) => fill(home, 11, 5))
    expect(await codeOf(older.prune())).toBe('fenced')
    expect(await rowsIn(at, 3)).toBe(5)
  })
})
