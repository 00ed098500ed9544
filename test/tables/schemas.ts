/** Small schemas for the differential test. Each column has only a few possible values, so that random commands often conflict. */
import type { SqlValue } from '../../src/databases/contract.ts'
import type { Engine } from '../support/tables.ts'

export type Choices = Readonly<Record<string, readonly SqlValue[]>>

export interface Declaration {
  /** The name of the table in the database, if it differs from the name of the declaration. */
  readonly table?: string
  readonly key: readonly string[]
  readonly triggersSet?: readonly string[]
  /** For each column, the values that random commands write and search for. */
  readonly values: Choices
  /** For each column, the amounts that random commands add to its value. */
  readonly amounts?: Choices
  /** The columns that every inserted row must set. */
  readonly required?: readonly string[]
  /** If true, commands only insert rows through this declaration, and take the keys of the rows from `nextId`. */
  readonly usesNextId?: boolean
  /** True for the tables of list-schemas.ts. */
  readonly isList?: boolean
  /** For each column, further values that conditions compare it with. */
  readonly bounds?: Choices
  /** The columns that the engine can sort, but refuses to compare with a bound or with `after`. */
  readonly unbounded?: readonly string[]
  /** The columns of milliseconds. A write and a test for equality both drop the microseconds of a date, but a bound keeps them. */
  readonly coarse?: readonly string[]
  /** The column whose default is the current time, which differs between runs. `isDistinct` means that no two rows get the same time. */
  readonly clock?: { readonly column: string; readonly isDistinct: boolean }
}

export interface Schema {
  readonly statements: readonly string[]
  /** The table declarations. A parent table must be listed before the tables that reference it. */
  readonly tables: Readonly<Record<string, Declaration>>
  /**
   * Custom queries by table name, whose result rows are compared in order. Tables without a query are compared as
   * unordered sets of whole rows.
   */
  readonly queries?: Readonly<Record<string, string>>
  /**
   * A statement that runs before the tables are emptied. It is needed because MySQL checks a foreign key for each
   * deleted row, even if the key references the same table.
   */
  readonly beforeDelete?: string
  /** The time zone of the app's process. */
  readonly timeZone?: string
}

/** The name of the columns whose numbers the database generates. The numbers may have gaps, so the test does not compare them. */
export const numberedColumn = 'seq'

const at = (ms: number): Date => new Date(Date.UTC(2026, 0, 1) + ms)
const bytes = (...values: number[]): Uint8Array => new Uint8Array(values)
const uuid = 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a1'
const small = [0, 1, 2, 3]
const ids = [1, 2, 3, 4]
const counted = { n: [1, 2, -1] }

type ByEngine = <T>(sqlite: T, postgres: T, mariadb: T) => T

export const byEngine =
  (engine: Engine): ByEngine =>
  (sqlite, postgres, mariadb) =>
    ({ sqlite, postgres, mariadb })[engine]

/** Returns the statements that create a row trigger. */
export function trigger(engine: Engine, name: string, event: string, body: string): string[] {
  if (engine !== 'postgres') return [`create trigger ${name} ${event} for each row begin ${body}; end`]
  return [
    `create function ${name}() returns trigger language plpgsql as $$ begin ${body}; return new; end $$`,
    `create trigger ${name} ${event} for each row execute function ${name}()`,
  ]
}

export const schemas = {
  'rounding, defaults and generated columns': (engine) => {
    const of = byEngine(engine)
    return {
      statements: [
        `create table item (id integer primary key, n integer not null default 0, price ${of('real', 'numeric(4,2)', 'decimal(4,2)')} default 1.5,
          at ${of('text', 'timestamptz(0)', 'datetime')}, note ${of('text', 'varchar(3)', 'varchar(3)')} default 'x', doc ${of('text', 'jsonb', 'json')},
          flag boolean default true, ratio double precision default 2, day date, luck integer default (1 + 1),
          twice integer generated always as (luck * 2) stored)`,
      ],
      tables: {
        item: {
          key: ['id'],
          values: {
            id: [1, '1', 2, '02', 3n],
            n: [0, 1, 2, '3', -0, null],
            price: ['1.5', 1.25, '1.005', 99, '-0.00', null],
            at: [at(0), at(600), at(1000), '2026-01-01 00:00:01'],
            note: ['a', 'A', 12, 'a ', 'abc  ', '', 'long', null],
            doc: ['{"b":1, "a":2}', '[]'],
            flag: [true, false, 1],
            ratio: [0.1, 0.1 + 0.2, -0, 2, '2.5', 1e20],
            day: ['2026-01-01', '2026-1-1', '2026-01-02'],
            luck: small,
          },
          amounts: { n: [-1, 1, '2'], price: [0.5, '0.005', -1, 60], ratio: [0.1, 1], luck: [1] },
        },
      },
    }
  },

  'rare column types': (engine) => {
    const of = byEngine(engine)
    return {
      statements: [
        ...of([], ["create type mood as enum ('a', 'b')", 'create domain positive as integer default 1 check (value > 0)'], []),
        `create table item (id integer primary key check (id >= 0), n integer default 0, mood ${of('', 'mood', "enum('a', 'b')")} default 'a',
          at timestamp${of('', '', '(3) null')}, large decimal(20,0) default 0, share ${of('decimal(4,2)', 'real', 'float')} default 0.1,
          name ${of('clob', 'text', 'text character set latin1')}, level ${of('int', 'positive', 'year')})`,
      ],
      tables: {
        item: {
          key: ['id'],
          values: {
            id: [0, 1, 2, -1],
            n: [0, 1],
            mood: ['a', 'b', 'A', 1],
            at: [at(0), at(1), at(1001), null],
            large: [1, '2', 2n ** 60n, 10n ** 19n],
            share: [0.1, 1, '2', 1 / 3],
            name: ['a', 'A', 'ä', '', 1.5, -0, true, at(0)],
            level: [0, 1, 2, 2026],
          },
          amounts: { n: [1, -1], large: [1, -1, 2n ** 60n], share: [1, 2, 7, 0.1], level: [1, -1] },
        },
      },
    }
  },

  'checks and ranges': (engine) => {
    const of = byEngine(engine)
    return {
      statements: [
        `create table item (id integer primary key, n integer not null default 0 check (n >= 0), m integer default 1, top integer default 4,
          wide integer default 0, big bigint default 0, stock ${of('integer', 'smallint', 'tinyint unsigned')} default 1,
          debt ${of('numeric', 'numeric', 'decimal(3,0)')} default 0, check (m <= top))`,
      ],
      tables: {
        item: {
          key: ['id'],
          values: {
            id: [1, 2, 3],
            n: [...small, -1],
            m: [...small, 5, null],
            top: [2, 4, 6],
            wide: [0, 2e9, -2e9, null],
            big: [0, 2 ** 53 - 1, 2n ** 62n, -(2n ** 62n)],
            stock: [0, 1, 255, -1, 32_767],
            debt: [0, '1.0', 1, '2.50', 999],
          },
          amounts: {
            n: [-2, -1, 1, 2],
            m: [-2, 2],
            wide: [2e9, -2e9, 1],
            big: [1, -1, 2n ** 62n, -(2n ** 62n)],
            stock: [-1, -2, 1, 200],
            debt: [1, -1, '0.5', 600],
          },
        },
      },
    }
  },

  'case-insensitive keys': (engine) => {
    const of = byEngine(engine)
    const text = of('text collate nocase', 'citext', 'varchar(9) collate utf8mb4_unicode_ci')
    const padded = of('text collate rtrim', 'char(3)', 'varchar(3) collate utf8mb4_bin')
    return {
      statements: [
        ...of([], ['create extension if not exists citext'], []),
        `create table person (id ${text} primary key not null, n integer default 0, tag ${text})`,
        `create table word (id ${text} primary key not null, n integer default 0, tag ${padded})`,
        `create table label (id ${padded} primary key not null, n integer default 0)`,
      ],
      tables: {
        person: { key: ['id'], values: { id: ['ann', 'Ann', 'ANN', 'k', 'K', 7, '7'], n: small, tag: ['x', 'X', 'y'] }, amounts: counted },
        word: {
          key: ['id'],
          values: { id: ['e', 'E', 'é', 'É', 'e ', 'k', '\u212a', 'ss', 'ß'], n: small, tag: ['x', 'x ', 'X'] },
          amounts: counted,
        },
        label: { key: ['id'], values: { id: ['a', 'a ', 'A', '', ' '], n: small }, amounts: counted },
      },
    }
  },

  'composite keys, times and bytes': (engine) => {
    const of = byEngine(engine)
    return {
      statements: [
        `create table pair (a ${of('text', 'uuid', 'char(38)')} not null, b ${of('text', 'timestamptz', 'datetime(6)')} not null,
          n integer default 0, primary key (a, b))`,
        `create table size (a ${of('numeric', 'numeric(4,1)', 'decimal(4,1)')} not null, b integer not null, n integer default 0, primary key (b, a))`,
        `create table file (id ${of('blob', 'bytea', 'varbinary(2)')} primary key not null, n integer default 0, hash ${of('blob', 'bytea', 'binary(2)')})`,
      ],
      tables: {
        pair: {
          key: ['a', 'b'],
          values: {
            a: [`${uuid}1`, `${uuid}1`.toUpperCase(), `{${uuid}1}`],
            b: [at(0), at(0), at(1), '2026-01-01 00:00:00', '2026-01-01 00:00:00.0004'],
            n: small,
          },
          amounts: counted,
        },
        size: { key: ['a', 'b'], values: { a: [1.5, '1.50', 1.54, 2, '2.0'], b: [1, 2], n: small }, amounts: counted },
        file: {
          key: ['id'],
          values: { id: [bytes(97), bytes(97, 0), bytes(255), bytes(), 'a'], n: small, hash: [bytes(1), bytes(1, 0), bytes(1, 2), null] },
          amounts: counted,
        },
      },
    }
  },

  'unique indexes': (engine) => {
    const indexes = [
      'create unique index seat_mail on seat (lower(mail))',
      'create unique index seat_owner on seat (owner) where gone is null',
    ]
    return {
      statements: [
        'create table seat (id integer primary key, code integer unique, mail varchar(9), owner integer, gone integer, n integer default 0)',
        ...byEngine(engine)(indexes, indexes, [
          'create unique index seat_mail on seat (mail(1))',
          'alter table seat add holder integer as (if(gone is null, owner, null)) stored, add unique (holder)',
        ]),
        'create table sale (id integer primary key, day integer not null, n integer default 0, unique (day))',
      ],
      tables: {
        seat: {
          key: ['id'],
          values: { id: ids, code: [1, 2, 3, null], mail: ['a', 'A', 'ab', 'b', null], owner: [1, 2, 3], gone: [1, null], n: small },
          amounts: { code: [1, -1], n: [1] },
        },
        sale: { key: ['day'], required: ['id'], values: { day: [1, 2, 3], id: [...ids, 5], n: small }, amounts: counted },
      },
    }
  },

  'foreign keys': () => ({
    statements: [
      'create table parent (id integer primary key, boss integer, n integer default 0, foreign key (boss) references parent (id))',
      'create table child (id integer primary key, parent integer, n integer default 0, foreign key (parent) references parent (id))',
      `create table note (parent integer default 1, child integer,
        foreign key (parent) references parent (id), foreign key (child) references child (id))`,
    ],
    tables: {
      parent: { key: ['id'], values: { id: [...ids, 5, 6], boss: [...ids, null, null], n: small }, amounts: { n: [1], boss: [1] } },
      child: { key: ['id'], values: { id: [...ids, 5, 6], parent: [...ids, null], n: small }, amounts: counted },
      note: { key: [], values: { parent: [...ids, null], child: [...ids, null] } },
    },
    beforeDelete: 'update parent set boss = null',
  }),

  cascades: () => ({
    statements: [
      `create table parent (id integer primary key, code integer unique, boss integer, n integer default 0,
        foreign key (boss) references parent (id) on delete cascade)`,
      `create table child (id integer primary key, parent integer, code integer, n integer default 0,
        foreign key (parent) references parent (id) on delete cascade,
        foreign key (code) references parent (code) on delete set null on update cascade)`,
    ],
    tables: {
      parent: { key: ['id'], values: { id: [1, 2, 3], code: ids, boss: [1, 2, null], n: small }, amounts: { n: [1], code: [1] } },
      child: { key: ['id'], required: ['parent'], values: { id: ids, parent: [1, 2, 3], code: [1, 2, null], n: small }, amounts: counted },
    },
  }),

  triggers: (engine) => {
    const counter = { key: ['id'], values: { id: [1, 2], n: small }, amounts: counted }
    const audit = 'insert into audit values (new.id, new.n, (select n from total where id = 2))'
    return {
      statements: [
        'create table total (id integer primary key, n integer default 0)',
        'create table line (id integer primary key, n integer default 0)',
        'create table page (id integer primary key, n integer default 0, version integer default 0)',
        'create table audit (line integer, n integer, total integer)',
        ...trigger(engine, 'line_added', 'after insert on line', audit),
        ...trigger(engine, 'line_changed', 'after update on line', `update total set n = n + new.n where id = 1; ${audit}`),
        ...(engine === 'sqlite'
          ? trigger(engine, 'page_changed', 'after update of n on page', 'update page set version = old.version + 1 where id = new.id')
          : trigger(engine, 'page_changed', 'before update on page', `${engine === 'mariadb' ? 'set ' : ''}new.version = old.version + 1`)),
      ],
      tables: { total: counter, line: counter, page: { ...counter, triggersSet: ['version'] } },
      queries: { audit: 'select * from audit order by line, n, total' },
    }
  },

  'one table with two keys, or without a key': () => {
    const values = { id: [1, 2, 3], code: [1, 2, 3], n: small }
    return {
      statements: [
        'create table account (id integer primary key, code integer not null unique, n integer default 0)',
        'create table entry (id integer primary key default 1, n integer default 0)',
      ],
      tables: {
        account: { key: ['id'], required: ['code'], values, amounts: counted },
        accountByCode: { table: 'account', key: ['code'], required: ['id'], values, amounts: counted },
        entry: { key: ['id'], values: { id: ids, n: small }, amounts: counted },
        appended: { table: 'entry', key: [], values: { id: ids, n: small } },
      },
    }
  },

  'numbered rows': (engine) => {
    const seq = `seq ${byEngine(engine)('integer', 'bigint generated always as identity', 'bigint unsigned auto_increment')} primary key`
    return {
      statements: [
        `create table ticket (${seq}, code integer not null unique, n integer default 0, m integer)`,
        `create table log (${seq}, n integer, m integer)`,
        `create table line (${seq}, n integer, m integer)`,
      ],
      tables: {
        ticket: { key: ['code'], values: { code: [...ids, 5, 6], n: small, m: small }, amounts: counted },
        log: { key: [], values: { n: small, m: small } },
        line: { key: ['seq'], usesNextId: true, values: { n: small, m: small } },
        appended: { table: 'line', key: [], values: { n: small, m: small } },
      },
      queries: {
        ticket: 'select code, n, m from ticket order by seq',
        log: 'select n, m from log order by seq',
        line: 'select n, m from line order by n, m',
      },
    }
  },

  'writes beside cascades': () => ({
    statements: [
      'create table person (id integer primary key, mail integer unique, code integer unique, n integer default 0)',
      `create table lot (id integer primary key, leader integer, n integer default 0,
        foreign key (leader) references person (id) on delete restrict on update cascade)`,
      `create table bid (id integer primary key, lot integer, code integer, n integer unique,
        foreign key (lot) references lot (id) on delete cascade on update cascade,
        foreign key (code) references person (code) on delete restrict on update cascade)`,
    ],
    tables: {
      person: { key: ['id'], values: { id: ids, mail: [...ids, null], code: ids, n: small }, amounts: { mail: [1, -1], code: [1] } },
      lot: { key: ['id'], values: { id: ids, leader: [...ids, null], n: small }, amounts: { leader: [1, -1], n: [1] } },
      bid: { key: ['id'], values: { id: ids, lot: [...ids, null], code: [1, 2, null], n: [...small, null] }, amounts: counted },
    },
  }),

  'uuids and padded keys': (engine) => {
    const of = byEngine(engine)
    const type = of('uuid', 'uuid', '/*M! uuid */ /*!80000 char(36) */')
    const uuids = [`${uuid}1`, `${uuid}1`.toUpperCase(), `${uuid}2`, `${uuid}2`.replaceAll('-', ''), '01234567-1234-8123-8023-123456789012']
    const codes = ['a', 'a ', 'A', 'ä😀', '', 12, '12', '1e1', bytes(97)]
    return {
      statements: [
        `create table token (id ${type} primary key not null, n integer default 0, owner ${type})`,
        `create table code (id ${of('uuid', 'char(3)', 'varbinary(6)')} primary key not null, n integer default 0,
          next ${of('binary(2)', "char(2) default 'x'", 'binary(2)')})`,
      ],
      tables: {
        token: { key: ['id'], values: { id: uuids, n: small, owner: uuids }, amounts: counted },
        code: { key: ['id'], values: { id: codes, n: small, next: codes }, amounts: counted },
      },
    }
  },
} satisfies Record<string, (engine: Engine) => Schema>
