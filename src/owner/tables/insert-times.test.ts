/** Tests the default times of new rows on SQLite, and the rule that carries them from one segment to the next. */
import { expect, it, vi } from 'vitest'
import { temporaryFolder } from '../../../test/support/apps.ts'
import { openDatabase, startSteps } from '../../../test/support/tables.ts'
import type { Row } from '../../databases/contract.ts'
import type { RisingTime } from '../../databases/sql/time-defaults.ts'
import type { TableSchema } from '../../databases/table-contract.ts'
import { table } from '../../entries/index.ts'
import { detach } from '../../std/async/detach.ts'
import { InsertTimes } from './insert-times.ts'
import { insertsOf, insertTimesOn, tiesSql } from '../../../test/support/owner/tables/insert-time-conformance.ts'

insertTimesOn('sqlite')

it('stores what the plain default stores, apart from the time', async () => {
  const { handle, runExternal } = await openDatabase(
    'sqlite',
    `create table post (id integer primary key, nanos integer default (cast(unixepoch('subsec') * 1000 as integer) * 1000000),
      note text default (json_object('at', datetime('now', 'subsec'), 'deliver', 'now', 'unit', 'julianday()')),
      label text default (round(unixepoch('subsec') * 1000)), untyped default (round(unixepoch('subsec'))),
      millis integer default (unixepoch() * 1000 + substr(strftime('%f'), 4)))`,
  )
  const shop = await startSteps({ post: table(handle, 'post') })
  await runExternal('insert into post (id) values (0)')
  expect(await shop.batch(...insertsOf(1, 3))).toEqual([null, null, null])
  const forms = "typeof(nanos), json_remove(note, '$.at'), substr(label, -2), typeof(untyped), abs(millis - nanos / 1000000) < 2"
  expect(await runExternal(`select distinct ${forms} from post`)).toHaveLength(1)
})

it('continues after the times of the previous segment, and returns to the clock when that has passed them', () => {
  const schema = { timeDefaults: [{ column: 'at', parts: [], stepUs: 1_000 }] } as unknown as TableSchema
  const times = new InsertTimes()
  const segment = (clockMs: number, count: number): number[] => {
    const rows: Row[] = []
    detach(times.write(schema, Array(count).fill({}), async (timed) => rows.push(...timed)))
    times.advance({ currentUs: clockMs * 1_000, defaultUs: 0 })
    return rows
      .map(({ at }) => at as unknown as RisingTime)
      .map(({ floorUs, offsetUs }) => Math.max(clockMs, floorUs / 1_000) + offsetUs / 1_000)
  }
  expect([segment(10, 3), segment(11, 2), segment(20, 1)]).toEqual([[10, 11, 12], [13, 14], [20]])
  segment(30, 5_000)
  expect(segment(200, 1)).toEqual([200])
})

it("takes the table's step, whichever defaults a row leaves out", async () => {
  const timeDefaults = [
    { column: 'coarse', stepUs: 1_000 },
    { column: 'fine', stepUs: 1 },
  ]
  const times = new InsertTimes()
  const sent: Row[] = []
  for (const row of [{}, { fine: null }, {}])
    await times.write({ timeDefaults } as unknown as TableSchema, [row], async (rows) => sent.push(...rows))
  expect(sent.map(({ coarse }) => (coarse as unknown as RisingTime).offsetUs)).toEqual([0, 1, 2])
})

it('sends a statement for each row once three commands have needed the plain default', async () => {
  const schema = { timeDefaults: [{ column: 'at', parts: [], stepUs: 1, isGuarded: true }] } as unknown as TableSchema
  const times = new InsertTimes()
  const sent: (readonly Row[])[] = []
  const refuseTimes = async (rows: readonly Row[], filled: string[]) =>
    filled.length > 0 ? Promise.reject(new Error('refused')) : sent.push(rows)
  for (const id of [1, 2, 3]) {
    times.begin(1)
    await expect(times.write(schema, [{ id }], refuseTimes)).rejects.toThrow()
    times.beginCommand(true)
    await times.write(schema, [{ id }], refuseTimes)
    times.recordAccepted()
  }
  times.begin(2)
  await times.write(schema, [{ id: 4 }, { id: 5 }], refuseTimes)
  expect(sent).toEqual([1, 2, 3, 4, 5].map((id) => [{ id }]))
})

it('keeps the bytes of a default that joins a time with random bytes', async () => {
  const uid = "unhex(printf('%012x', unixepoch('subsec') * 1000)) || randomblob(10)"
  const { handle, runExternal } = await openDatabase('sqlite', `create table post (id integer, uid blob default (${uid}))`)
  const shop = await startSteps({ post: table(handle, 'post') })
  await shop.batch(({ post }) => post.insert({ id: 1 }))
  expect(await runExternal('select length(cast(uid as blob)) as bytes from post')).toEqual([{ bytes: 16 }])
})

it('lets no time fall across a restart, even under fake timers', async () => {
  const schema = "create table if not exists post (id integer, at text default (datetime('subsec')))"
  const { handle, runExternal } = await openDatabase('sqlite', schema)
  const options = { dataDir: temporaryFolder() }
  for (const steps of [insertsOf(1, 100), insertsOf(101, 1)]) {
    vi.useFakeTimers({ toFake: ['setTimeout'] })
    const shop = await startSteps({ post: table(handle, 'post') }, options).finally(() => vi.useRealTimers())
    await shop.batch(...steps)
    await shop.app.stop()
  }
  expect(await runExternal(tiesSql('at'))).toEqual([])
})

it("reports a duplicate in a trigger's insert, after a refused time", async () => {
  const { handle } = await openDatabase(
    'sqlite',
    `create table post (id integer, at text default (datetime('subsec'))); create table seen (id integer unique); insert into seen values (2);
      create trigger early before insert on post when new.at < datetime('subsec', '-0.01 seconds') begin select raise(abort, 'early'); end;
      create trigger note after insert on post begin insert into seen values (new.id); end`,
  )
  const shop = await startSteps({ post: table(handle, 'post', { triggersSet: [] }) }, { constraints: { 'seen.id': 'seen' } })
  expect(await shop.batch((tables) => void insertsOf(1, 50).map((step) => step(tables, null)))).toEqual(['seen'])
})
