/** Tests that the writes of ordinary schemas stay batched, and that a fallback remains where it is needed. */
import { describe, expect, it } from 'vitest'
import type { Row } from '../../src/databases/contract.ts'
import { accept, table } from '../../src/index.ts'
import { collectEvents } from '../support/apps.ts'
import { type Engine, openDatabase, type Step, startSteps } from '../support/tables.ts'

/** Starts an app that declares the named tables with the key `id`. Its `batch` returns the outcomes and the reasons of the fallbacks. */
async function start(engine: Engine, statements: readonly string[], names: readonly string[]) {
  const { handle, runExternal } = await openDatabase(engine, 'create table if not exists unused (n integer)')
  for (const statement of statements) await runExternal(statement)
  const shop = await startSteps(Object.fromEntries(names.map((name) => [name, table<Row>(handle, name).key('id')])))
  const events = collectEvents('headrace:costs')
  async function batch(...steps: Step[]) {
    events.length = 0
    const outcomes = await shop.batch(...steps)
    return { outcomes, reasons: events.flatMap(({ costs }) => costs.flatMap(({ fallbacks }) => fallbacks.map(({ reason }) => reason))) }
  }
  return { batch, runExternal }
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
}
