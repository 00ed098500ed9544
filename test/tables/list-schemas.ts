/**
 * The schemas of the differential test for conditions, orders and counts. A *list* is a table with many keys, whose rows fall
 * into a few groups by the column `grp`. All values have the type of their column, so that plain SQL is an unambiguous oracle.
 */
import { withMicroseconds } from '../../src/std/precise-dates.ts'
import type { Engine } from '../support/tables.ts'
import { byEngine, type Choices, type Declaration, type Schema } from './schemas.ts'

const ids = Array.from({ length: 110 }, (_, index) => index - 5)
const common = 'grp integer default 1, n integer default 0'
const time = (text: string): Date => withMicroseconds(new Date(`${text}Z`), text)
const hoursFromNow = (hours: number): Date => new Date(Date.now() + hours * 3_600_000)

function list(values: Choices, { amounts, bounds, ...rest }: Partial<Declaration> = {}): Declaration {
  return {
    isList: true,
    key: ['id'],
    values: { id: ids, grp: [1, 1, 1, 1, 1, 1, 1, 2, 2, 2, 2, null], n: [-1, 0, 1, 2, 3, 9, 10, null], ...values },
    amounts: { n: [1, -1, 4, -10], ...amounts },
    bounds: { n: [5], ...bounds },
    ...rest,
  }
}

/** Selects a part of a column's definition for MariaDB and for MySQL. */
const flavored = (mariadb: string, mysql: string): string => `/*M! ${mariadb} */ /*!80000 ${mysql} */`

export const listSchemas = {
  'lists of numbers': (engine) => {
    const of = byEngine(engine)
    const large = [2 ** 53 - 1, 2n ** 53n, 2n ** 53n + 1n, -(2n ** 53n) - 1n, 2n ** 62n]
    return {
      statements: [
        `create table bid (id integer primary key, ${common}, price decimal(6,2) default 1.5, exact ${of('numeric', 'numeric', 'decimal(30,10)')},
          big bigint, ratio double precision, flag boolean default false)`,
        'create index bid_price on bid (grp, price)',
      ],
      tables: {
        bid: list(
          {
            price: ['-10.00', '-9.50', '0.00', '1.50', '1.5', 1.51, '2', '9.99', '10.00', '1.505', null],
            exact: [
              '-0.5',
              '0',
              '1',
              '1.0',
              '1.00',
              '1.25',
              '9',
              '10',
              ...of([], ['12345678901234567.01', '12345678901234567.02'], ['12345678901234567.01', '12345678901234567.02']),
              null,
            ],
            big: [-1, 0, 9, 10, ...large, null],
            ratio: [-1.5, 0, 0.1, 0.3, 0.1 + 0.2, 2, 1e20, null],
            flag: [true, false, false, null],
          },
          {
            amounts: { price: ['0.01', '-0.50', 1, '8.49'], exact: ['0.25', -1], big: [1, -1] },
            bounds: {
              price: ['1.499', '1.501', '1.504', '1.500', '-0.001', '9.995', '100000'],
              exact: ['1.000000000001', '0.999'],
              big: [2n ** 53n + 2n],
            },
          },
        ),
      },
    }
  },

  'lists of text': (engine) => {
    const of = byEngine(engine)
    const types = {
      by_bytes: of('text', 'text collate "C"', `varchar(9) collate ${flavored('utf8mb4_nopad_bin', 'utf8mb4_0900_bin')}`),
      by_default: of('text', 'varchar(9)', 'varchar(9)'),
      caseless: of('text collate nocase', 'citext', 'varchar(9) collate utf8mb4_general_ci'),
      padded: of('text collate rtrim', 'char(4)', 'varchar(9) collate utf8mb4_bin'),
      ...of<object>(
        {},
        { linguistic: 'text collate "und-x-icu"', loose: 'text collate loose' },
        { linguistic: 'varchar(9) collate utf8mb4_unicode_520_ci' },
      ),
    }
    // UTF-16 sorts the emoji before U+FF5E, and UTF-8 after it. A padded collation sorts a tab before the end of a text.
    const letters = ['a', 'B', 'b', 'é', 'Z', '_', '10', '9', '\uff5e', '😀']
    const names = [...letters, '', 'A', 'a ', 'a\t', 'ab', 'e', 'ß', 'ss', '😁', null]
    const keys = letters.flatMap((first) => ['', '\t', 'c', 'D', '\uff5e', '😀'].map((second) => first + second))
    return {
      statements: [
        ...of(
          [],
          [
            'create extension if not exists citext',
            "create collation loose (provider = icu, locale = 'und-u-ks-level1', deterministic = false)",
          ],
          [],
        ),
        ...Object.entries(types).flatMap(([name, type]) => [
          `create table ${name} (id integer primary key, ${common}, name ${type})`,
          `create table ${name}_key (id ${type} not null primary key, ${common})`,
        ]),
      ],
      tables: Object.fromEntries(
        Object.keys(types).flatMap((name) => [
          [name, list({ name: names })],
          [`${name}_key`, list({ id: keys, n: [0, 1, null] })],
        ]),
      ),
    }
  },

  'lists of uuids, enums and bytes': (engine) => {
    const of = byEngine(engine)
    const uuid = of('text', 'uuid', flavored('uuid', 'char(36)'))
    // MariaDB sorts some versions of uuids by their last part first.
    const uuids = [...'09af'].flatMap((first) =>
      [...'147'].flatMap((version) => [...'f0a9'].map((last) => `${first.repeat(8)}-0000-${version}000-8000-${last.repeat(12)}`)),
    )
    const states = ['open', 'held', 'sold']
    const hashes = [[], [0], [1], [1, 0], [127], [128], [255]].map((each) => new Uint8Array(each))
    const columns = `owner ${uuid}, state ${of('text', 'state', "enum('open', 'held', 'sold')")} default 'open', hash ${of('blob', 'bytea', 'varbinary(2)')}`
    const values = {
      owner: [...uuids.filter((_, index) => index % 7 === 0), null, null],
      state: [...states, null],
      hash: [...hashes, null],
    }
    const rest = { unbounded: of([], [], ['state']), bounds: { owner: [(uuids[42] as string).toUpperCase()] } }
    return {
      statements: [
        ...of([], ["create type state as enum ('open', 'held', 'sold')"], []),
        `create table ticket (id ${uuid} not null primary key, ${common}, ${columns})`,
        `create table seat (id integer not null, grp integer not null, n integer default 0, ${columns}, primary key (grp, id))`,
      ],
      tables: {
        ticket: list({ id: uuids, ...values }, rest),
        seat: list({ id: ids.slice(0, 25), grp: [1, 1, 2], ...values }, { ...rest, key: ['grp', 'id'] }),
      },
    }
  },

  'lists of times': (engine) => {
    const of = byEngine(engine)
    // The clocks of St. John's go back at 04:30 UTC on this day.
    const times = [
      '00:00:00',
      '00:00:00.000001',
      '00:00:00.000999',
      '00:00:00.001',
      '00:00:00.6',
      '00:00:01',
      '04:00:00',
      '05:00:00',
      '23:00:00',
    ]
    const instants = [...times.map((each) => time(`2026-11-01T${each}`)), time('1999-12-31T23:59:59.999999'), null]
    const now = of("(strftime('%Y-%m-%dT%H:%M:%fZ', 'now'))", 'now()', 'current_timestamp(6)')
    const stamped = list(
      { created: [-3, -2, -0.5, 2].map(hoursFromNow) },
      { bounds: { created: [-1, -1, -1, -1.001, 1].map(hoursFromNow) }, clock: { column: 'created', isDistinct: engine !== 'sqlite' } },
    )
    const zoned = of('text', 'timestamptz', 'timestamp(6) null')
    const plain = of('text', 'timestamp', 'datetime(6)')
    return {
      timeZone: 'America/St_Johns',
      statements: [
        ...of([], ["do $$ begin execute format('alter database %I set timezone = ''Asia/Shanghai''', current_database()); end $$"], []),
        `create table event (id integer primary key, ${common}, zoned ${zoned}, plain ${plain},
          coarse ${of('text', 'timestamptz(3)', 'datetime(3)')}, day ${of('text', 'date', 'date')})`,
        `create table zoned_log (id integer primary key, ${common}, created ${zoned} default ${now})`,
        `create table plain_log (id integer primary key, ${common}, created ${plain} default ${now})`,
      ],
      tables: {
        event: list(
          {
            zoned: instants,
            plain: instants,
            coarse: instants,
            day: ['1999-12-31', '2026-10-31', '2026-11-01', '2026-11-02', null],
          },
          { coarse: ['coarse'] },
        ),
        zoned_log: stamped,
        plain_log: stamped,
      },
      queries: Object.fromEntries(['zoned_log', 'plain_log'].map((name) => [name, `select id, grp, n from ${name} order by id`])),
    }
  },
} satisfies Record<string, (engine: Engine) => Schema>
