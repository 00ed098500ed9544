/** Tests that the writes of ordinary schemas stay batched, and that a fallback remains where it is needed. */
import { describe, expect, it } from 'vitest'
import type { Row } from '../../src/databases/contract.ts'
import { accept, table } from '../../src/entries/index.ts'
import { explainFallback } from '../../src/operate/costs/cost-diagnostics.ts'
import type { Fallback } from '../../src/owner/batch/cost-accounting.ts'
import { collectEvents } from '../support/apps.ts'
import { textOf } from './interpreter.ts'
import { asOwnRole, type Engine, openDatabase, type Step, startSteps } from '../support/tables.ts'

/** Starts an app that declares the named tables with the key `id`. Its `batch` returns the outcomes and the reasons of the fallbacks. */
async function start(engine: Engine, statements: readonly string[], declared: readonly string[], mapUrl?: typeof asOwnRole) {
  const { handle, runExternal } = await openDatabase(engine, 'create table if not exists unused (n integer)', 'shop', mapUrl)
  for (const statement of statements) await runExternal(statement)
  const shop = await startSteps(Object.fromEntries(declared.map((name) => [name, table<Row>(handle, name).key('id')])), {
    constraints: { '*': 'violation' },
  })
  const events = collectEvents('headrace:costs')
  async function batch(...steps: Step[]) {
    events.length = 0
    const outcomes = await shop.batch(...steps)
    return { outcomes, reasons: events.flatMap(({ costs }) => costs.flatMap(({ fallbacks }) => fallbacks.map(({ reason }) => reason))) }
  }
  return { batch, alone: shop.alone, runExternal }
}

const auction = [
  'create table person (id integer primary key, mail integer unique, code integer unique)',
  `create table lot (id integer primary key, leader integer,
    foreign key (leader) references person (id) on delete restrict on update cascade)`,
  `create table bid (id integer primary key, lot integer, code integer,
    foreign key (lot) references lot (id) on delete cascade on update cascade,
    foreign key (code) references person (CODE) on delete restrict on update cascade)`,
  'insert into person values (1, 1, 1), (2, 2, 2), (3, 3, 3)',
  'insert into lot values (1, 1), (2, 1)',
  'insert into bid values (1, 1, 1), (2, 1, 1)',
]
const readCode: Step = async ({ bid }) => accept((await bid.get(1))?.code ?? null)

const surveys: Record<Engine, string> = {
  sqlite: `create table survey (id text primary key not null, answers jsonb not null default '{}', tags text default '{}',
    score real default 0.0, fee decimal default 0, updatedAt datetime)`,
  postgres: `create table survey (id text primary key, answers jsonb not null default '{}', tags text[] default array[]::text[],
    score real default 0.0, fee numeric(9,2) default 0, "updatedAt" timestamp(0))`,
  mariadb: `create table survey (id varchar(191) primary key, answers json not null default ('{}'), tags text default ('{}'),
    score float default 0, fee decimal(9,2) default 0, updatedAt datetime) collate utf8mb4_unicode_ci`,
}
const noon = Date.UTC(2026, 0, 1, 12)

export function describeOrdinarySchemas(engine: Engine): void {
  it("merges a hot row's alternating additions and updates, unless they share a column", async () => {
    const link = ['create table link (id integer primary key, clicks integer, seen integer)', 'insert into link values (1, 0, 0)']
    const { batch, runExternal } = await start(engine, link, ['link'])
    const click =
      (changes: Row): Step =>
      ({ link }) => {
        link.add(1, { clicks: 1 })
        link.update(1, changes)
      }
    await batch(click({ seen: 1 }), click({ clicks: 10 }), click({ seen: 2 }))
    expect(await runExternal('select clicks, seen from link')).toEqual([{ clicks: 11, seen: 2 }])

    const events = collectEvents('headrace:costs')
    await batch(...Array.from({ length: 30 }, (_, seen) => click({ seen })))
    expect(await runExternal('select clicks, seen from link')).toEqual([{ clicks: 41, seen: 29 }])
    expect(Math.max(...events.flatMap(({ costs }) => costs.map(({ roundTrips }) => roundTrips)))).toBeLessThan(15)
  })

  describe('a column that converts its values', () => {
    it('keeps a hot row batched', async () => {
      const indexes = engine === 'postgres' ? ['create index on survey using gin (answers)'] : []
      const { batch } = await start(engine, [surveys[engine], ...indexes], ['survey'])
      const read: Step = async ({ survey }) => accept(await survey.get('s'))
      const answer =
        (question: string): Step =>
        async ({ survey }) => {
          const row = { ...(await survey.get('s')) }
          survey.update('s', {
            answers: JSON.stringify({ ...JSON.parse(row.answers), [question]: ['é', 0.5, 'x'.repeat(300)] }),
            tags: `{"${question}","b"}`,
            score: row.score + 1 / 3,
            fee: engine === 'sqlite' ? 1 : Number(row.fee) + 0.125,
            updatedAt: new Date(noon + 600),
          })
        }
      const { outcomes, reasons } = await batch(({ survey }) => survey.insert({ id: 's' }), answer('why not'), answer('who'), read)
      expect(reasons).toEqual([])
      expect(outcomes).toEqual([null, null, null, ...(await batch(read)).outcomes])
    })

    if (engine === 'sqlite') return
    it('does not round a key that is searched for', async () => {
      const { batch } = await start(engine, ['create table a (id decimal(4,2) primary key)'], ['a'])
      const reads = ['1.005', '1.01'].map(
        (id): Step =>
          async ({ a }) =>
            accept(await a.get(id)),
      )
      expect((await batch(({ a }) => a.insert({ id: '1.005' }), ...reads)).outcomes).toEqual([null, null, { id: '1.01' }])
    })
  })

  describe('a foreign key with an action', () => {
    it('causes a fallback only for a write that can cascade', async () => {
      const { batch } = await start(engine, auction, ['person', 'lot', 'bid'])
      const staysBatched: Record<string, Step> = {
        "a child's foreign key": ({ lot }) => lot.update(1, { leader: 2 }),
        'an upsert of a foreign key': ({ lot }) => lot.upsert({ id: 2, leader: 2 }),
        'a unique column that no key references': ({ person }) => person.add(1, { mail: 10 }),
        'a delete from a leaf': ({ bid }) => bid.delete(2),
        'a delete that a key restricts': ({ person }) => person.delete(3),
      }
      for (const [name, step] of Object.entries(staysBatched))
        expect(await batch(step, readCode), name).toEqual({ outcomes: [null, 1], reasons: [] })

      const cascading: [Step, number | null][] = [
        [({ person }) => person.update(1, { code: 5 }), 5],
        [({ person }) => person.add(1, { code: 1 }), 6],
        [({ person }) => person.upsert({ id: 1, code: 7 }), 7],
        [({ lot }) => lot.delete(1), null],
      ]
      for (const [step, code] of cascading) expect(await batch(step, readCode)).toEqual({ outcomes: [null, code], reasons: ['cascade'] })
    })

    if (engine === 'mariadb')
      it('names the undeclared parent through which a write may cascade', async () => {
        const { batch } = await start(engine, auction, ['lot', 'bid'])
        const events = collectEvents('headrace:costs')
        await batch(({ lot }) => lot.update(1, { leader: 2 }), readCode)
        const [fallback] = events.flatMap(({ costs }) => costs.flatMap(({ fallbacks }) => fallbacks))
        expect(explainFallback(fallback as Fallback & { count: number }).remedy).toMatch(/^Add '\w+\.person' to/)
      })

    it('is noticed when it is added while the app runs', async () => {
      const { batch, runExternal } = await start(engine, auction, ['person', 'bid'])
      await batch(readCode)
      await runExternal('drop table bid')
      await runExternal(
        'create table bid (id integer primary key, code integer, foreign key (code) references person (mail) on update cascade)',
      )
      await runExternal('insert into bid values (1, 1)')
      expect((await batch(({ person }) => person.update(1, { mail: 9 }), readCode)).outcomes).toEqual([null, 9])
    })
  })

  if (engine === 'sqlite')
    it('adds to a timestamp that is an integer, and leaves a text to the database', async () => {
      const lot = ['create table lot (id integer primary key, ends timestamp)', "insert into lot values (1, 1000), (2, '2026-01-01')"]
      const { batch } = await start(engine, lot, ['lot'])
      const extend =
        (id: number): Step =>
        async ({ lot }) => {
          const { ends } = await lot.get(id)
          lot.add(id, { ends: 5 })
          return accept(ends)
        }
      expect(await batch(extend(1), extend(1))).toEqual({ outcomes: [1000, 1005], reasons: [] })
      expect((await batch(extend(2), extend(2))).outcomes).toEqual(['2026-01-01', 2031])
    })

  if (engine === 'postgres')
    it('predicts a long array under a GIN index, and refuses to compare money with a finer value', async () => {
      const lot = `create table lot (id integer primary key, tags text[], price money); create index on lot using gin (tags);
      insert into lot values (1, null, 1.01)`
      const { batch } = await start(engine, [lot], ['lot'])
      const tags = `{${Array(100).fill('antique')}}`
      const readTags: Step = async ({ lot }) => accept((await lot.get(1)).tags)
      expect(await batch(readTags, ({ lot }) => lot.update(1, { tags }), readTags)).toEqual({ outcomes: [null, null, tags], reasons: [] })
      const counts = [1, '1.000', 1.005, '$1.005'].map(
        (gt): Step =>
          async ({ lot }) =>
            accept(await lot.count({ price: { gt } })),
      )
      const refused = expect.stringContaining('has 2 decimal places')
      expect((await batch(...counts)).outcomes).toEqual([1, 1, refused, refused])
    })

  describeKeyRemedies(engine)
  if (engine === 'postgres') describeBypass()
}

const uuids = ['a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11', '01234567-1234-7123-8123-123456789012']
const names = ['Zoë', 'zoë']
const binaries = [Buffer.alloc(16, 1), Buffer.alloc(16, 0xff)]
const integers = { integer: [1, -2], bigint: [2n ** 60n, '7'] }

/** The column types that the manual recommends for keys, each with two different keys. */
const keyTypes: Record<Engine, Record<string, readonly unknown[]>> = {
  sqlite: {
    ...integers,
    uuid: uuids,
    'char(36)': uuids,
    text: names,
    'varchar(9) collate binary': names,
    blob: binaries,
    'binary(16)': binaries,
  },
  postgres: {
    ...integers,
    uuid: uuids,
    'char(36)': uuids,
    text: names,
    'varchar(9) collate "C"': names,
    'char(5)': names,
    bytea: binaries,
  },
  mariadb: {
    ...integers,
    'bigint unsigned': [1, 2n ** 63n],
    // MySQL has no type for uuids.
    '/*M! uuid */ /*!80000 char(36) */': uuids,
    'char(36)': uuids,
    'char(36) character set ascii collate ascii_bin': uuids,
    'varchar(9) collate utf8mb4_bin': names,
    'char(5) collate utf8mb4_bin': names,
    'varchar(9) collate `binary`': names,
    'binary(16)': binaries,
  },
}

function describeKeyRemedies(engine: Engine): void {
  it('needs no fallback for the recommended types of keys, nor for a second unique column that is read with find', async () => {
    const types = Object.entries(keyTypes[engine]).map(([type, keys], index) => ({ name: `t${index}`, type, keys }))
    const { batch, alone } = await start(
      engine,
      types.map(({ name, type }) => `create table ${name} (id ${type} not null primary key, other ${type} unique, n integer)`),
      types.map(({ name }) => name),
    )
    for (const { name, type, keys } of types) {
      const [id, other] = keys
      const read: Step = async ({ [name]: rows }) =>
        accept(textOf(await Promise.all([rows.get(id), rows.get(other), rows.find({ other })])))
      const writes: Step[] = [
        ({ [name]: rows }) => rows.insert({ id, other, n: 1 }),
        ({ [name]: rows }) => rows.upsert({ id: other, other: id, n: 2 }),
        ({ [name]: rows }) => rows.add(id, { n: 1 }),
        ({ [name]: rows }) => void [rows.delete(id), rows.delete(other)],
      ]
      const steps = writes.flatMap((write) => [write, read])
      const expected = await alone(...steps)
      expect.soft(await batch(...steps), type).toEqual({ outcomes: expected, reasons: [] })
    }
  })
}

/** Returns a statement in which `%1$I` is the app's account, and `%2$I` is another role. */
const withRoles = (sql: string): string =>
  `do $do$ begin execute format($sql$ ${sql} $sql$, 'app_' || current_database(), 'member_' || current_database()); end $do$`

/** The policy refuses a high number. It calls a function, and another function changes the role, as on Supabase. */
const secured = [
  `create table doc (id integer primary key, n integer); insert into doc values (1, 0); alter table doc enable row level security;
    create function is_editor() returns boolean language sql stable as 'select false';
    create policy visible on doc for select using (true);
    create policy editable on doc for update using (true) with check (n < 5 or is_editor());
    create table login (id integer primary key); grant all on doc, login to public;
    create function act() returns trigger language plpgsql as $$ begin
      perform set_config('role', 'member_' || current_database(), true); return new; end $$;
    create trigger act after insert on login for each row execute function act()`,
  withRoles('create role %2$I; grant %2$I to %1$I'),
]

function describeBypass(): void {
  const increment: Step = async ({ doc }) => {
    const { n } = await doc.get(1)
    doc.update(1, { n: n + 1 })
    return accept(n)
  }
  /** The policy refuses the first update, which a merge would hide. */
  const upAndDown: Step = ({ doc }) => void [doc.update(1, { n: 9 }), doc.update(1, { n: 0 })]
  const refused = expect.stringMatching(/^violation|row-level security/)

  describe('row-level security', () => {
    it('costs no fallback while the account bypasses it, and applies as soon as the account stops', async () => {
      const { batch, runExternal } = await start('postgres', secured, ['doc'], asOwnRole)
      const bypasses: [string, string][] = [
        ['alter role %1$I bypassrls', 'alter role %1$I nobypassrls'],
        ['alter role %1$I superuser', 'alter role %1$I nosuperuser'],
        ['alter table doc owner to %2$I', 'alter table doc force row level security'],
      ]
      for (const [grant, revoke] of bypasses) {
        await runExternal(withRoles(grant))
        expect(await batch(increment, increment, increment, upAndDown), grant).toEqual({ outcomes: [0, 1, 2, null], reasons: [] })
        await runExternal(withRoles(revoke))
        expect((await batch(upAndDown)).outcomes, revoke).toEqual([refused])
      }
    })

    it('applies to the role that a trigger or a handler sets', async () => {
      const { batch, alone } = await start('postgres', [...secured, withRoles('alter role %1$I bypassrls')], ['doc', 'login'], asOwnRole)
      const logIn: Step = (tables) => void [tables.login.insert({ id: 1 }), upAndDown(tables, null)]
      expect((await batch(increment, logIn, upAndDown)).outcomes).toEqual([0, refused, null])
      expect((await batch(upAndDown, ({ login }) => login.insert({ id: 2 }))).outcomes).toEqual([null, null])
      const asMember: Step = async (tables, { databases }) => {
        await databases.database.sql`select set_config('role', 'member_' || current_database(), true)`
        return increment(tables, null)
      }
      expect(await alone(asMember, asMember)).toEqual([0, 1])
    })
  })
}
