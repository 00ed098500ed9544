/** The promises of live queries that depend on the engine. A test counts the loads that a write causes. */
import { expect, test } from 'vitest'
import { z } from 'zod'
import { startForTest, temporaryFolder } from '../../apps.ts'
import { type Engine, openDatabase, type Step } from '../../tables.ts'
import { accept, command, type Decision, defineApp, query, reject, table } from '../../../../src/entries/index.ts'

const caseless = { sqlite: 'text collate nocase', postgres: 'uuid', mariadb: 'varchar(40) collate utf8mb4_general_ci' }
const logTrigger = {
  sqlite: 'create trigger noted after insert on note begin insert into log values (new.id); end',
  mariadb: 'create trigger noted after insert on note for each row insert into log values (new.id)',
  postgres: `create function noted() returns trigger language plpgsql as $$ begin insert into log values (new.id); return new; end $$;
    create trigger noted after insert on note for each row execute function noted()`,
}

export async function startHall(engine: Engine) {
  const { handle } = await openDatabase(
    engine,
    `create table event (id integer primary key not null);
    create table seat (id integer primary key not null, event integer, row_no integer, price integer, foreign key (event) references event (id) on delete cascade);
    create index seat_event on seat (event, row_no);
    create table person (name ${caseless[engine]} primary key not null);
    create table note (id integer primary key not null);
    create table log (id integer primary key not null);
    create table other (id integer primary key not null);
    insert into event values (1), (2), (3);
    insert into seat values (11, 1, 1, 10), (12, 1, 2, 10), (21, 2, 1, 10);
    ${logTrigger[engine]}`,
  )
  const keyed = (name: string, key = 'id') => table<Record<string, number | string>>(handle, name).key(key)
  const live = { seat: keyed('seat'), person: keyed('person', 'name'), log: keyed('log') }
  const tables = { ...live, event: keyed('event'), note: keyed('note'), other: keyed('other') }
  const steps: Step[] = []
  const common = { input: z.int(), key: (step: number) => step, retries: 0 }
  const run = async (context: { input: number; tables: unknown }) =>
    ((await steps[context.input]?.(context.tables, context)) as Decision | undefined) ?? accept()
  const databases = { db: handle }
  const commands = {
    tables: command('tables', { ...common, tables, run }),
    listsLog: command('lists-log', { ...common, tables, writes: [tables.log], run }),
    alone: command('alone', { ...common, tables, databases, writes: [], run }),
    sql: command('sql', { ...common, databases, run }),
    listsEvent: command('lists-event', { ...common, databases, writes: [tables.event], run }),
    decides: command('decides', {
      ...common,
      databases,
      load: ([first], { db }) => steps[first?.input as number]?.(null, { databases: { db } }),
      decide: () => reject('no'),
      save: () => {},
    }),
  }
  const reads = new Map<string, Step>()
  const loads: string[] = []
  const load = (name: string, sources: unknown) => reads.get(name)?.(sources, null)
  const fresh = query('fresh', { input: z.string(), tables: live, load })
  const cached = query('cached', {
    input: z.string(),
    tables: live,
    live: 'public',
    load: (name, sources) => loads.push(name) && load(name, sources),
  })
  const app = await startForTest(
    defineApp({ name: 'hall', dataDir: temporaryFolder(), commands: Object.values(commands), queries: [fresh, cached] }),
  )
  const write = (step: Step, form: keyof typeof commands = 'tables') =>
    app.submit(commands[form] as typeof commands.tables, steps.push(step) - 1)
  // The first batch starts to read the schemas, and does not wait long for them.
  await write(() => {})
  const readAll = async (names: string[]): Promise<string[]> => {
    loads.length = 0
    for (const name of names) expect(await app.query(cached, name), name).toEqual(await app.query(fresh, name))
    return [...loads]
  }
  return {
    app,
    cached,
    reads,
    loads,
    write,
    /** Caches the reads. The returned function applies a write, and returns the names of the reads that were loaded again. */
    async watch(named: Record<string, Step>) {
      for (const [name, read] of Object.entries(named)) reads.set(name, read)
      await readAll(Object.keys(named))
      return async (...args: Parameters<typeof write>): Promise<string[]> => {
        expect((await write(...args)).status).not.toBe('failed')
        return readAll(Object.keys(named))
      }
    },
  }
}

export function testLiveQueries(engine: Engine): void {
  test(`a write reloads only the results that may have its row, before or after, on ${engine}`, async () => {
    const reloadedBy = await (await startHall(engine)).watch({
      first: ({ seat }) => seat.find({ event: 1 }),
      front: ({ seat }) => seat.count({ event: 1, row_no: 1 }),
      later: ({ seat }) => seat.find({ event: { in: [2, 3] }, price: { gt: 5 } }, { orderBy: { price: 'desc' }, limit: 1 }),
      row: ({ seat }) => seat.get(13),
      unindexed: ({ seat }) => seat.count({ price: 7 }),
    })
    const afterRead =
      (id: number, step: Step): Step =>
      async (tables) => {
        await tables.seat.get(id)
        step(tables, null)
      }
    expect(await reloadedBy(({ other }) => other.insert({ id: 1 }))).toEqual([])
    expect(await reloadedBy(({ seat }) => seat.insert({ id: 13, event: 1, row_no: 2 }))).toEqual(['first', 'row', 'unindexed'])
    expect(await reloadedBy(({ seat }) => seat.insert({ id: 31, event: 3, price: 20 }), 'alone')).toEqual(['later', 'unindexed'])
    expect(await reloadedBy(afterRead(21, ({ seat }) => seat.add(21, { price: 20 })))).toEqual(['later', 'unindexed'])
    expect(await reloadedBy(afterRead(12, ({ seat }) => seat.update(12, { event: 2 })))).toEqual(['first', 'later', 'unindexed'])
    // MySQL cannot rule out a cascade from any table through `event`.
    const cascading = engine === 'mariadb' ? ['later', 'row'] : []
    expect(await reloadedBy(afterRead(11, ({ seat }) => seat.delete(11)))).toEqual(['first', 'front', ...cascading, 'unindexed'])
    expect(await reloadedBy(({ seat }) => seat.update(21, { event: 1 }))).toEqual(['first', 'front', 'later', 'unindexed'])
    expect(await reloadedBy(({ seat }) => seat.delete(13) ?? reject('no'))).toEqual([])
  })

  test(`values that the database treats as equal have equal tags, on ${engine}`, async () => {
    const [name, other] = ['abcdef00-0000-4000-8000-00000000000a', 'abcdef00-0000-4000-8000-00000000000b']
    const reloadedBy = await (await startHall(engine)).watch({
      upper: ({ person }) => person.get(name.toUpperCase()),
      text: ({ seat }) => seat.find({ event: '3' }),
    })
    expect(await reloadedBy(({ person }) => person.insert({ name: other }))).toEqual([])
    expect(await reloadedBy(({ person }) => person.insert({ name }))).toEqual(['upper'])
    expect(await reloadedBy(({ seat }) => seat.insert({ id: 31, event: 3n }))).toEqual(['text'])
  })

  test(`SQL, triggers and cascades invalidate all results, unless the command lists its tables, on ${engine}`, async () => {
    const reloadedBy = await (await startHall(engine)).watch({
      seats: ({ seat }) => seat.count({ event: { in: [1, 2] } }),
      log: ({ log }) => log.count(),
      people: ({ person }) => person.count(),
    })
    const sql =
      (text: string): Step =>
      async (_, { databases }) =>
        void (await databases.db.run({ sql: text, params: [] }))
    expect(await reloadedBy(sql('delete from seat where id = 11'), 'sql')).toEqual(['seats', 'log', 'people'])
    expect(await reloadedBy(sql('insert into log values (9)'), 'decides')).toEqual(['seats', 'log', 'people'])
    expect(await reloadedBy(sql('delete from event where id = 2'), 'listsEvent')).toEqual(['seats'])
    expect(await reloadedBy(({ note }) => note.insert({ id: 1 }))).toEqual(['seats', 'log', 'people'])
    const cascading = engine === 'mariadb' ? ['seats'] : []
    expect(await reloadedBy(({ note }) => note.insert({ id: 2 }), 'listsLog')).toEqual([...cascading, 'log'])
    expect(await reloadedBy(({ event }) => event.delete(1))).toContain('seats')
  })
}
