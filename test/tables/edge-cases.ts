/**
 * Known cases in which a batch could behave differently from single statements. Each case lists the outcomes that
 * single statements produce.
 */
import { describe, expect, it } from 'vitest'
import type { Row } from '../../src/databases/contract.ts'
import { accept, reject, table } from '../../src/entries/index.ts'
import { type Engine, openDatabase, type Step, startSteps } from '../support/tables.ts'
import { describeCatalogFacts } from './catalog-facts.ts'
import { describeKeyOrder } from './key-order.ts'
import { describeOrdinarySchemas } from './ordinary-schemas.ts'
import { byEngine, trigger } from './schemas.ts'
import { describeStoredValues } from './stored-values.ts'

interface EdgeCase {
  /** The statements that create the table `a`, and optionally the table `b`. Both tables have the key column `id`. */
  readonly statements: readonly string[]
  readonly steps: readonly Step[]
  readonly outcomes: readonly unknown[]
  /** The expected values of the column `n` in the table `a` after the batch, ordered by key. */
  readonly values?: readonly unknown[]
}

const count =
  (key: unknown): Step =>
  async ({ a }) => {
    const { n } = await a.get(key)
    a.update(key, { n: n + 1 })
    return accept(n)
  }
const read =
  (key: unknown, column = 'n'): Step =>
  async ({ a }) =>
    accept((await a.get(key))[column])
const set =
  (key: unknown, changes: Row): Step =>
  ({ a }) =>
    a.update(key, changes)
const insert =
  (row: Row, name = 'a'): Step =>
  (tables) =>
    tables[name].insert(row)
const remove =
  (key: unknown): Step =>
  ({ a }) =>
    a.delete(key)
const inTurn =
  (...steps: Step[]): Step =>
  async (tables, context) => {
    let decision: unknown
    for (const step of steps) decision = await step(tables, context)
    return decision
  }

const tableA = (columns: string, rows?: string): string[] => [
  `create table a (${columns})`,
  ...(rows === undefined ? [] : [`insert into a values ${rows}`]),
]
const simple = tableA('id integer primary key, n integer', '(1, 0), (2, 0)')
const unique = tableA('id integer primary key, n integer unique', '(1, 1), (2, 2)')
const family = (action = ''): string[] => [
  ...simple,
  `create table b (id integer primary key, a integer, foreign key (a) references a (id) ${action})`,
  'insert into b values (1, 1)',
]
const uuid = 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'
const noon = '2026-01-01T12:00:00.000Z'

function casesOn(engine: Engine): Record<string, EdgeCase> {
  const of = byEngine(engine)
  const everywhere: Record<string, EdgeCase> = {
    "treats 1 and '1' as the same key": { statements: simple, steps: [count(1), count('1'), count(1n)], outcomes: [0, 1, 2] },
    'ignores the case of a key if its column does': {
      statements: [
        ...of([], ['create extension if not exists citext'], []),
        ...tableA(`id ${of('text collate nocase', 'citext', 'varchar(9)')} primary key not null, n integer`, "('ann', 0)"),
      ],
      steps: [count('ann'), count('Ann'), count('ann')],
      outcomes: [0, 1, 2],
    },
    'treats equal dates as the same key': {
      statements: tableA(`id ${of('text', 'timestamptz', 'datetime')} primary key not null, n integer`),
      steps: [insert({ id: new Date(noon), n: 0 }), count(new Date(noon)), count(new Date(noon))],
      outcomes: [null, 0, 1],
    },
    "reads a computed default, also of the command's own row": {
      statements: tableA('id integer primary key, n integer default (2 + 3)'),
      steps: [insert({ id: 1 }), read(1), inTurn(insert({ id: 2 }), read(2))],
      outcomes: [null, 5, 5],
    },
    'fires a trigger for each version of a row': {
      statements: [
        ...simple,
        'create table b (id integer primary key)',
        ...trigger(engine, 'audit', 'after update on a', 'insert into b values (new.n)'),
      ],
      steps: [count(1), count(1), async ({ b }) => accept([await b.get(1), await b.get(2)]), set(1, { n: 1 })],
      outcomes: [0, 1, [{ id: 1 }, { id: 2 }], 'violation'],
    },
    'does not find a child that a cascade has deleted': {
      statements: family('on delete cascade'),
      steps: [remove(1), async ({ b }) => accept(await b.get(1))],
      outcomes: [null, null],
    },
    'inserts a parent before its child': {
      statements: family(),
      steps: [insert({ id: 2, a: 1 }, 'b'), inTurn(insert({ id: 3 }), insert({ id: 3, a: 3 }, 'b'))],
      outcomes: [null, null],
    },
    'refuses a child whose parent is inserted by a later command': {
      statements: family(),
      steps: [insert({ id: 3 }), insert({ id: 2, a: 4 }, 'b'), insert({ id: 4 })],
      outcomes: [null, 'violation', null],
    },
    'checks a value that a later command overwrites': {
      statements: tableA('id integer primary key, n integer check (n % 10 <> 1)', '(1, 0)'),
      steps: [count(1), set(1, { n: 5 })],
      outcomes: ['violation', null],
      values: [5],
    },
    'refuses a duplicate that a later command overwrites': {
      statements: unique,
      steps: [set(1, { n: 2 }), set(1, { n: 3 })],
      outcomes: ['violation', null],
      values: [3, 2],
    },
    'refuses a negative key that the same command then finds': {
      statements: tableA('id integer primary key check (id >= 0), n integer', '(1, 0)'),
      steps: [inTurn(insert({ id: -1, n: 0 }), async ({ a }) => accept((await a.find({ n: 0 })).length)), count(1)],
      outcomes: ['violation', 0],
    },
    'refuses a delete that only a later cascade into an undeclared table would allow': {
      statements: [
        ...simple,
        'create table b (id integer primary key)',
        'create table c (a integer, b integer, foreign key (a) references a (id) on delete cascade, foreign key (b) references b (id))',
        'insert into b values (1)',
        'insert into c values (2, 1)',
      ],
      steps: [remove(1), ({ b }) => b.delete(1), remove(2)],
      outcomes: [null, 'violation', null],
    },
    'adds to a fraction step by step': {
      statements: tableA(`id integer primary key, n ${of('decimal(9,2)', 'double precision', 'double')}`, '(1, 0.03)'),
      steps: [1, 1].map(
        (n): Step =>
          ({ a }) =>
            a.add(1, { n }),
      ),
      outcomes: [null, null],
      values: [0.03 + 1 + 1],
    },
    'swaps unique values': {
      statements: unique,
      steps: [inTurn(set(1, { n: 0 }), set(2, { n: 1 }), set(1, { n: 2 }))],
      outcomes: [null],
      values: [2, 1],
    },
    'refuses to insert a key that was read': {
      statements: simple,
      steps: [read(1), insert({ id: 1, n: 9 })],
      outcomes: [0, 'violation'],
      values: [0, 0],
    },
    'applies the defaults to a row that is deleted and inserted again': {
      statements: tableA('id integer primary key, n integer default 7', '(1, 0)'),
      steps: [remove(1), insert({ id: 1 }), read(1)],
      outcomes: [null, null, 7],
      values: [7],
    },
    'ignores an error that was caused by a row that the database refuses': {
      statements: simple,
      steps: [insert({ id: 1, n: 9 }), async ({ a }) => ((await a.get(1)).n === 9 ? Promise.reject(new Error('Impossible.')) : accept())],
      outcomes: ['violation', null],
    },
    'ignores an error of an outdated run': { statements: simple, steps: [insert({ id: 3, n: 4 }), read(3)], outcomes: [null, 4] },
    'fails only the command whose key is not an integer': {
      statements: simple,
      steps: [count(1), count('x'), count(2)],
      outcomes: [0, expect.stringMatching(of(/^handler-failed/, /^sql-failed/, /^sql-failed/)), 0],
      values: [1, 1],
    },
    'gives each run the input as it was submitted': {
      statements: simple,
      steps: [count(1), inTurn(count(1), (_, { input }) => accept(input.list.pop()))],
      outcomes: [0, 1],
    },
    'hides a violation from a handler that catches errors': {
      statements: simple,
      steps: [
        async ({ a }) => {
          try {
            return await a.insert({ id: 1 })
          } catch {
            return reject('caught')
          }
        },
      ],
      outcomes: ['violation'],
    },
  }
  const onServers: Record<string, EdgeCase> = {
    'reads a decimal as its column has rounded it': {
      statements: tableA('id integer primary key, n numeric(6,2)', '(1, 0)'),
      steps: [set(1, { n: '1.005' }), read(1), set(1, { n: 2 }), read(1)],
      outcomes: [null, '1.01', null, '2.00'],
    },
    'reads a time as its column has rounded it': {
      statements: tableA(`id integer primary key, at ${of('', 'timestamptz(0)', 'datetime')}`, '(1, null)'),
      steps: [set(1, { at: new Date(Date.parse(noon) + 400) }), read(1, 'at')],
      outcomes: [null, noon],
    },
    'keeps the microseconds of a column that it does not change': {
      statements: tableA(
        `id integer primary key, n integer, at ${of('', 'timestamp', 'datetime(6)')}`,
        "(1, 0, '2026-01-01 00:00:00.123456')",
      ),
      steps: [count(1), async ({ a }) => accept((await a.find({ at: '2026-01-01 00:00:00.123456' })).length)],
      outcomes: [0, 1],
    },
  }
  const onPostgres: Record<string, EdgeCase> = {
    'ignores the case of a uuid': {
      statements: tableA('id uuid primary key, n integer', `('${uuid}', 0)`),
      steps: [count(uuid), count(uuid.toUpperCase()), count(`{${uuid}}`), count(uuid)],
      outcomes: [0, 1, 2, 3],
    },
  }
  return { ...everywhere, ...of({}, { ...onServers, ...onPostgres }, onServers) }
}

async function start(engine: Engine, statements: readonly string[]) {
  const { handle, runExternal } = await openDatabase(engine, 'create table if not exists unused (n integer)')
  for (const statement of statements) await runExternal(statement)
  const names = ['a', 'b'].filter((name) => statements.some((statement) => statement.startsWith(`create table ${name} `)))
  const tables = Object.fromEntries(names.map((name) => [name, table<Row>(handle, name).key('id')]))
  const values = async () => (await runExternal('select n from a order by id')).map(({ n }) => n)
  return { values, ...(await startSteps(tables, { constraints: { '*': 'violation' } })) }
}

export function describeEdgeCases(engine: Engine): void {
  describeCatalogFacts(engine)
  describeKeyOrder(engine)
  describeOrdinarySchemas(engine)
  describeStoredValues(engine)

  describe('a batch', () => {
    it.each(Object.entries(casesOn(engine)))('%s', async (_, { statements, steps, outcomes, values }) => {
      const shop = await start(engine, statements)
      expect(await shop.batch(...steps)).toEqual(outcomes)
      if (values !== undefined) expect(await shop.values()).toEqual(values)
    })

    it("reports the handler's own rejection, even after a write that the database would refuse", async () => {
      const shop = await start(engine, simple)
      const step = inTurn(insert({ id: 1 }), read(2), () => reject('own'))
      expect(await shop.batch(step)).toEqual(['own'])
      // On PostgreSQL, no read succeeds after a failed statement, so the handler does not reach its rejection.
      expect(await shop.alone(step)).toEqual([engine === 'postgres' ? 'violation' : 'own'])
    })

    if (engine === 'mariadb') return
    it('checks a deferred foreign key at the end of each command', async () => {
      const shop = await start(engine, family('deferrable initially deferred'))
      expect(await shop.batch(insert({ id: 2, a: 3 }, 'b'), insert({ id: 3 }))).toEqual(['violation', null])
      expect(await shop.batch(inTurn(insert({ id: 2, a: 5 }, 'b'), insert({ id: 5 })))).toEqual([null])
      expect(await shop.batch(insert({ id: 3, a: 4 }, 'b'))).toEqual(['violation'])
    })
  })
}
