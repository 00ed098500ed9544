/** Tests schemas in which a wrong fact from an engine's catalog would make a batch differ from single commands. */
import { expect, it } from 'vitest'
import type { Row } from '../../src/databases/contract.ts'
import { accept, table } from '../../src/entries/index.ts'
import { type Engine, openDatabase, type Step, startSteps } from '../support/tables.ts'

interface CatalogCase {
  /** The statements that create the table `a`, and optionally the table `b`. Both tables have the key column `id`. */
  readonly statements: readonly string[]
  /** True if the tables are declared with `triggersSet`, which keeps a partitioned table batched. */
  readonly staysBatched?: boolean
  /** The columns of `a`. Default: none. */
  readonly triggersSet?: readonly string[]
  /** The statements that another program runs after the app has used the tables. */
  readonly migration?: readonly string[]
  /** True if the app runs under a role to which row-level security applies. */
  readonly isRestricted?: boolean
  readonly steps: readonly Step[]
  readonly outcomes: readonly unknown[]
}

const write =
  (name: string, method: string, ...values: unknown[]): Step =>
  (tables) =>
    tables[name][method](...values)
const read =
  (name: string, id: number | string, column = 'n'): Step =>
  async (tables) =>
    accept((await tables[name].get(id))?.[column] ?? null)
const insertAndRead = (row: Row): Step[] => [read('a', 1), write('a', 'insert', { id: 1, ...row }), read('a', 1)]

const plain = (name: string): string => `create table ${name} (id integer primary key, n integer)`
const partitioned = [
  `${plain('a')} partition by range (id)`,
  'create table part partition of a default',
  'insert into a values (1, 1), (2, 2)',
]
/** The insert takes a value that only the second update gives up, so the updates must not share a statement. */
const earlyDuplicate = {
  steps: [write('a', 'update', 1, { n: 5 }), write('a', 'insert', { id: 4, n: 2 }), write('a', 'update', 2, { n: 6 })],
  outcomes: [null, 'violation', null],
}
const deferredTrigger = [
  `create function book() returns trigger language plpgsql as $$ begin update a set n = n + new.n; return null; end $$`,
  'create constraint trigger book after insert on b initially deferred for each row execute function book()',
]
const booked = { steps: [write('b', 'insert', { id: 1, n: 5 }), read('a', 1)], outcomes: [null, 6] }
const cascadingChild = 'create table b (id integer primary key, n integer references part on delete cascade)'
const cascaded = { steps: [read('b', 1), write('a', 'delete', 1), read('b', 1)], outcomes: [1, null, null] }

const counted = [plain('b'), 'insert into b values (1, 0)']
const counter = 'create or replace function tally() returns integer language sql as $$ update b set n = n + 1 returning n $$'
const tallied = { steps: [read('b', 1), write('a', 'insert', { id: 1 }), read('b', 1)], outcomes: [0, null, 1] }
const sharedPolicy = [
  plain('a'),
  plain('b'),
  'insert into a values (1, 1)',
  'alter table a enable row level security, force row level security',
  'create policy shared on a using (exists (select from b where b.id = a.id))',
]
const shared = { isRestricted: true, steps: [read('a', 1), write('b', 'insert', { id: 1 }), read('a', 1)], outcomes: [null, null, 1] }
const alterRole = (option: string): string => `do $$ begin execute format('alter role %I ${option}', current_database()); end $$`
const nextId: Step = async ({ a }) => accept(await a.nextId())

const repairedCascade: CatalogCase = {
  statements: [
    plain('a'),
    'create table b (id integer primary key references a on delete cascade on update cascade deferrable initially deferred)',
  ],
  steps: [write('b', 'insert', { id: 1 }), write('a', 'insert', { id: 1 })],
  outcomes: ['violation', null],
}

const deferredChild = (name: string): string =>
  `create table ${name} (id integer primary key, n integer references b deferrable initially deferred)`
/** A trigger on `a` refers to the row 7 of `b`, which only a later command inserts. */
const repairedTrigger = {
  staysBatched: true,
  steps: [write('a', 'insert', { id: 7, n: null }), write('b', 'insert', { id: 7 })],
  outcomes: ['violation', null],
}
const beforeWrite = (body: string): string[] => [
  `create function refer() returns trigger language plpgsql as $$ begin ${body}; return new; end $$`,
  'create trigger refer before insert or update on a for each row execute function refer()',
]

/** Only the last command supplies the parent 7, under another value. */
const normalisedParent = (mode: string) => ({
  statements: [
    plain('a'),
    'alter table a add unique (n)',
    `create table b (id integer primary key, n integer references a (n) ${mode})`,
    ...beforeWrite('new.n = abs(new.n)'),
  ],
  staysBatched: true,
  triggersSet: ['n'],
  steps: [write('a', 'insert', { id: 1, n: 1 }), write('b', 'insert', { id: 1, n: 7 }), write('a', 'insert', { id: 2, n: -7 })],
})

const partlyUpserted: CatalogCase = {
  statements: [
    'create table b (id integer primary key, n integer, m integer, unique (n, m))',
    'create table a (id integer primary key, n integer, m integer, foreign key (n, m) references b (n, m) deferrable initially deferred)',
    'insert into b values (1, 1, 1), (2, 2, 2)',
    'insert into a values (1, 1, 1)',
  ],
  steps: [write('a', 'upsert', { id: 1, m: 9 }), write('b', 'insert', { id: 9, n: 1, m: 9 })],
  outcomes: ['violation', null],
}
const partlyUpsertedParent: CatalogCase = {
  ...partlyUpserted,
  steps: [write('a', 'insert', { id: 2, n: 2, m: 9 }), write('b', 'upsert', { id: 2, n: 5, m: 9 }, { insertOnly: ['n'] })],
}
const reservedId: Step = async ({ a, b }) => {
  const id = await a.nextId()
  b.delete(1)
  a.insert({ id, n: 1 })
}
const replacingLog = [
  'create table a (id integer primary key on conflict replace, n integer)',
  plain('b'),
  'insert into b values (1, 1)',
  'create trigger log after delete on b begin insert into a (n) values (1); end',
]
const ignoredInsert = { staysBatched: true, steps: insertAndRead({ n: 50 }), outcomes: [1, null, 1] }
const countRows: Step = async ({ a }) => accept((await a.find({ n: 1 })).length)

const indexed = ['create table a (id integer primary key, n integer, key (n))', 'insert into a values (1, 1), (2, 2)']
/** A migration that adds the table `c`, which the app does not declare. */
const undeclared = (row: string, ...foreignKeys: string[]): string[] => [
  `create table c (x integer, y integer, ${foreignKeys.map((key) => `foreign key ${key}`).join(', ')})`,
  `insert into c values (${row})`,
]
const otherParent = [plain('b'), 'insert into b values (1, 1)']

const cases: Record<Engine, Record<string, CatalogCase>> = {
  sqlite: {
    'an upsert of a part of a deferred foreign key': partlyUpserted,
    'an upsert of a part of a referenced key': partlyUpsertedParent,
    'a key that replaces the row of a trigger': {
      statements: replacingLog,
      steps: [reservedId, countRows],
      outcomes: [null, 2],
    },
    'a key that ignores duplicates, despite triggersSet': {
      statements: ['create table a (id integer primary key on conflict ignore, n integer)', 'insert into a values (1, 1)'],
      ...ignoredInsert,
    },
    'a key that replaces the row of an earlier trigger': {
      statements: replacingLog,
      staysBatched: true,
      steps: [write('b', 'delete', 1), reservedId, countRows],
      outcomes: [null, null, 2],
    },
    'a cascade whose trigger takes a reserved id': {
      statements: [
        plain('a'),
        plain('b'),
        'create table c (n integer references b on delete cascade)',
        'insert into b values (1, 1)',
        'insert into c values (1)',
        'create trigger log after delete on c begin insert into a (n) values (1); end',
      ],
      steps: [reservedId],
      outcomes: [null],
    },
    'a trigger that reaches a deferred foreign key': {
      statements: [
        plain('a'),
        plain('b'),
        deferredChild('c'),
        'create trigger refer after insert on a begin insert into c values (1, new.id); end',
      ],
      ...repairedTrigger,
    },
    'a deferred foreign key that cascades': repairedCascade,
    'an index on an operator that may fail': {
      statements: [
        'create table a (id integer primary key, n text)',
        "create index kinds on a (n ->> 'kind')",
        "insert into a values (1, '{}')",
      ],
      steps: [write('a', 'update', 1, { n: '{' }), write('a', 'update', 1, { n: '[]' })],
      outcomes: [expect.stringMatching(/^violation|malformed/), null],
    },
  },
  postgres: {
    'a trigger that reaches a deferred foreign key': {
      statements: [plain('a'), plain('b'), deferredChild('c'), ...beforeWrite('insert into c values (1, new.id)')],
      ...repairedTrigger,
    },
    'a trigger that reaches a deferred foreign key through a function': {
      statements: [
        plain('a'),
        plain('b'),
        deferredChild('c'),
        'create function note(id integer) returns integer language sql as $$ insert into c values (1, id) returning n $$',
        ...beforeWrite('perform note(new.id)'),
      ],
      ...repairedTrigger,
    },
    'a trigger that sets a deferred foreign key': {
      statements: [
        plain('b'),
        deferredChild('a'),
        'alter table a add m integer',
        'insert into a values (1)',
        ...beforeWrite('new.n = new.m'),
      ],
      triggersSet: ['n'],
      ...repairedTrigger,
      steps: [write('a', 'update', 1, { m: 7 }), write('b', 'insert', { id: 7 })],
    },
    'a trigger that sets a referenced key': { ...normalisedParent(''), outcomes: [null, 'violation', null] },
    'a trigger that sets a key with a deferred reference': {
      ...normalisedParent('initially deferred'),
      outcomes: [null, 'violation', null],
    },
    'an upsert that adds to a deferred foreign key': {
      statements: [plain('b'), deferredChild('a'), 'insert into b values (1), (2)', 'insert into a values (1, 2)'],
      steps: [write('a', 'upsert', { id: 1, n: 1 }, { add: ['n'] }), write('b', 'insert', { id: 3 })],
      outcomes: ['violation', null],
    },
    'a rule, despite triggersSet': {
      statements: [plain('a'), 'insert into a values (1, 1)', 'create rule skip as on insert to a do instead nothing'],
      ...ignoredInsert,
    },
    'a trigger that sets a unique key': {
      statements: [
        plain('a'),
        'alter table a add m integer, add unique (n)',
        'insert into a values (1, 1), (2, 2)',
        ...beforeWrite('new.n = new.m'),
      ],
      staysBatched: true,
      triggersSet: ['n'],
      steps: [write('a', 'delete', 9), write('a', 'update', 1, { m: 2 }), write('a', 'delete', 2)],
      outcomes: [null, 'violation', null],
    },
    'a deferred foreign key that cascades': repairedCascade,
    'a deferred trigger that writes': {
      statements: [plain('a'), plain('b'), 'insert into a values (1, 1)', ...deferredTrigger],
      ...booked,
    },
    'a new deferred trigger': {
      statements: [plain('a'), plain('b'), 'insert into a values (1, 1)'],
      migration: deferredTrigger,
      ...booked,
    },
    'a new deferred constraint of a table that a trigger writes': {
      statements: [
        plain('a'),
        'create table c (n integer)',
        'create function copy() returns trigger language plpgsql as $$ begin delete from c; insert into c values (new.n), (1); return null; end $$',
        'create trigger copy after insert on a for each row execute function copy()',
      ],
      migration: ['alter table c add unique (n) initially deferred'],
      steps: [write('a', 'insert', { id: 1, n: 1 }), write('a', 'insert', { id: 2, n: 2 })],
      outcomes: ['violation', null],
    },
    'a new deferred constraint of a table that a cascade reaches': {
      statements: [
        plain('a'),
        'insert into a values (1, 1), (2, 2)',
        'create table c (x integer references a on delete cascade, y integer unique)',
        'create table d (x integer references a on delete cascade, y integer)',
        'insert into c values (1, 1)',
        'insert into d values (2, 1)',
      ],
      migration: ['alter table d add foreign key (y) references c (y) initially deferred'],
      steps: [write('a', 'delete', 1), write('a', 'delete', 2)],
      outcomes: ['violation', null],
    },
    'a padded foreign key to a text column': {
      statements: ['create table a (id text primary key)', 'create table b (id integer primary key, n char(3) references a)'],
      steps: [write('a', 'insert', { id: 'y' }), write('b', 'insert', { id: 1, n: 'x' }), write('a', 'insert', { id: 'x' })],
      outcomes: [null, 'violation', null],
    },
    'a unique index of a partition': {
      statements: [...partitioned, 'create unique index on part (n)'],
      staysBatched: true,
      ...earlyDuplicate,
    },
    'a new cascade from a partition': {
      statements: [...partitioned, plain('b'), 'insert into b values (1, 1)'],
      staysBatched: true,
      migration: ['alter table b add foreign key (n) references part on delete cascade'],
      ...cascaded,
    },
    'a cascade from a partition': {
      statements: [...partitioned, cascadingChild, 'insert into b values (1, 1)'],
      staysBatched: true,
      ...cascaded,
    },
    'a table and its partition': {
      statements: [`${plain('a')} partition by range (id)`, 'create table b partition of a default', 'insert into a values (1, 1)'],
      staysBatched: true,
      steps: [write('b', 'update', 1, { n: 2 }), read('a', 1), write('a', 'update', 1, { n: 3 }), read('b', 1)],
      outcomes: [null, 2, null, 3],
    },
    'a key that an inheritance child repeats': {
      statements: [plain('a'), 'create table heir () inherits (a)', 'insert into a values (1, 1)', 'insert into heir values (1, 1)'],
      steps: [async ({ a }) => accept((await a.find({ n: 1 })).length)],
      outcomes: [2],
    },
    'a policy that reads another table': { statements: sharedPolicy, ...shared },
    'a role that stops bypassing a policy': {
      statements: [...sharedPolicy, alterRole('bypassrls')],
      migration: [alterRole('nobypassrls')],
      ...shared,
    },
    'a function that stops being immutable': {
      statements: [
        ...counted,
        'create function tally() returns integer language sql immutable as $$ select 1 $$',
        'create table a (id integer primary key, n integer default tally())',
      ],
      migration: [counter],
      ...tallied,
    },
    'a function that is added to a domain': {
      statements: [...counted, counter, 'create domain amount as integer', 'create table a (id integer primary key, n amount)'],
      migration: ['alter domain amount set default tally()'],
      ...tallied,
    },
    'a unique index that ignores case': {
      statements: [
        "create collation no_case (provider = icu, locale = 'und-u-ks-level2', deterministic = false)",
        'create table a (id text, n integer)',
        'create unique index on a (id collate no_case)',
        "insert into a values ('x', 1)",
      ],
      steps: [read('a', 'x'), write('a', 'upsert', { id: 'X', n: 2 }), read('a', 'x')],
      outcomes: [1, null, 2],
    },
    'a default that has moved to another sequence': {
      statements: [
        'create table a (id serial primary key)',
        'create sequence other start 50',
        "alter table a alter id set default nextval('other')",
      ],
      steps: [nextId],
      outcomes: [50],
    },
    'a new default of a domain': {
      statements: ['create domain amount as integer', 'create table a (id integer primary key, n amount)'],
      migration: ['alter domain amount set default 7'],
      steps: insertAndRead({}),
      outcomes: [null, null, 7],
    },
    'a renamed enum label': {
      statements: [
        "create type state as enum ('old', 'other')",
        'create table a (id integer primary key, n state)',
        'insert into a values (1)',
      ],
      migration: ["alter type state rename value 'old' to 'new'"],
      steps: [write('a', 'update', 1, { n: 'old' }), write('a', 'update', 1, { n: 'other' })],
      outcomes: [expect.stringMatching(/^violation|old/), null],
    },
  },
  mariadb: {
    'a default with an emoji': {
      statements: ["create table a (id integer primary key, n varchar(8) default '📁') character set utf8mb4"],
      steps: insertAndRead({}),
      outcomes: [null, null, '📁'],
    },
    'a unique index on an invisible column': {
      statements: [
        'create table a (id integer primary key, n integer, twice integer as (n * 2) virtual invisible, unique (twice))',
        'insert into a (id, n) values (1, 1), (2, 2)',
      ],
      ...earlyDuplicate,
    },
    'a new foreign key of a table that is not declared': {
      statements: indexed,
      migration: undeclared('1, 1', '(x) references a (n)'),
      steps: [write('a', 'update', 1, { n: 3 }), write('a', 'update', 1, { n: 1 })],
      outcomes: ['violation', null],
    },
    'a new cascade that frees a row of another table': {
      statements: [...indexed, ...otherParent],
      migration: undeclared('1, 1', '(x) references a (id) on delete cascade', '(y) references b (id)'),
      steps: [write('a', 'delete', 2), write('b', 'delete', 1), write('a', 'delete', 1)],
      outcomes: [null, 'violation', null],
    },
    'a new cascade that frees a row of the same table': {
      statements: indexed,
      migration: undeclared('1, 2', '(x) references a (id) on delete cascade', '(y) references a (id)'),
      steps: [write('a', 'delete', 2), write('a', 'delete', 1)],
      outcomes: ['violation', null],
    },
    'a new cascade from a generated column, which needs a row of another table': {
      statements: [
        'create table a (id integer primary key, n integer, same integer as (n + 0) stored invisible, key (same))',
        'insert into a (id, n) values (1, 1)',
        ...otherParent,
      ],
      migration: undeclared('1, 1', '(x) references a (same) on update cascade', '(x) references b (id)'),
      steps: [write('b', 'insert', { id: 4 }), write('a', 'update', 1, { n: 3 }), write('b', 'insert', { id: 3 })],
      outcomes: [null, 'violation', null],
    },
    'a cascade through a table that is not declared': {
      statements: [
        ...indexed,
        ...undeclared('1, 1', '(x) references a (n) on update cascade'),
        'create table b (id integer primary key, n integer, foreign key (n) references c (x) on update cascade)',
        'insert into b values (1, 1)',
      ],
      steps: [read('b', 1), write('a', 'update', 1, { n: 3 }), read('b', 1)],
      outcomes: [1, null, 3],
    },
    'a cascade from a column that is not unique': {
      statements: [
        'create table a (id integer primary key, n integer, key (n))',
        'create table b (id integer primary key, n integer, foreign key (n) references a (n) on update cascade)',
        'insert into a values (1, 1)',
        'insert into b values (1, 1)',
      ],
      steps: [write('a', 'update', 1, { n: 2 }), read('b', 1)],
      outcomes: [null, 2],
    },
  },
}

export function describeCatalogFacts(engine: Engine): void {
  it.each(Object.entries(cases[engine]))('knows the effect of %s', async (_, each) => {
    const { statements, staysBatched, triggersSet = [], isRestricted, migration, steps, outcomes } = each
    const { handle, runExternal } = await openDatabase(engine, 'create table if not exists unused (n integer)')
    if (isRestricted === true)
      await runExternal(`do $$ begin
        execute format('create role %1$I in role %2$I; alter database %1$I set role = %1$I', current_database(), current_user);
      end $$`)
    for (const statement of statements) await runExternal(statement)
    const names = ['a', 'b'].filter((name) => statements.some((statement) => statement.startsWith(`create table ${name} `)))
    const optionsOf = (name: string) => (staysBatched === true ? { triggersSet: name === 'a' ? triggersSet : [] } : {})
    const tables = Object.fromEntries(names.map((name) => [name, table<Row>(handle, name, optionsOf(name)).key('id')]))
    const shop = await startSteps(tables, { constraints: { '*': 'violation' } })
    if (migration !== undefined) {
      await shop.batch(...names.map((name) => write(name, 'delete', 0)))
      for (const statement of migration) await runExternal(statement)
    }
    expect(await shop.batch(...steps)).toEqual(outcomes)
  })
}
