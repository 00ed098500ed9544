/**
 * Compares what each column type predicts with what the engine stores. *Ordinary* values must be predicted. *Unusual* values
 * need not be, but a prediction is always right, and is never made for a value that the engine refuses.
 */
import { isDeepStrictEqual } from 'node:util'
import * as fc from 'fast-check'
import { expect, it } from 'vitest'
import type { Row, SqlValue } from '../../src/databases/contract.ts'
import type { ParticipantHandle } from '../../src/databases/participant-contract.ts'
import { type CatalogHandle, type ColumnSchema, type NonNull, unknown } from '../../src/databases/table-contract.ts'
import { afterTest } from '../support/apps.ts'
import { type Engine, openDatabase } from '../support/tables.ts'

interface Values {
  readonly ordinary: fc.Arbitrary<NonNull>
  readonly unusual: fc.Arbitrary<NonNull>
}

const count = process.env['HEADRACE_CASES'] === 'all' ? 3_000 : 100
const joined = (...parts: string[]) => fc.string({ unit: fc.constantFrom(...parts), maxLength: 6 })
const words = joined(...'aabBé😀\uffff\u2028\u00a0\x7f\x01\x1f\b\f\n\r\t\v"\\/u,:{}[] \'10', 'null', '__proto__')
const cents = fc.integer({ min: -999_999, max: 999_999 }).map((units) => units / 100)
const doubles = fc.double({ noNaN: true, noDefaultInfinity: true })
const fractions = fc.tuple(fc.integer(), fc.integer({ min: 1, max: 99_999 })).map(([a, b]) => a / b)

const documents = (numbers: fc.Arbitrary<number>) =>
  fc
    .letrec((tie) => ({
      value: fc.oneof(
        { maxDepth: 3 },
        fc.oneof(words, numbers, fc.constantFrom(null, true, false)),
        fc.array(tie('value'), { maxLength: 3 }),
        fc.dictionary(words, tie('value'), { maxKeys: 5 }),
      ),
    }))
    .value.chain((value) => fc.constantFrom(JSON.stringify(value), JSON.stringify(value, null, 1)))

const nested = (depth: number): string => '['.repeat(depth) + ']'.repeat(depth)
const json: Values = {
  ordinary: documents(fc.oneof(cents, fc.integer(), fc.constantFrom(1_767_225_600_000, 0.000001))),
  unusual: fc.oneof(
    documents(fc.oneof(doubles, fractions)),
    fractions.map(String),
    fc.constantFrom(...['1.0', '1.50', '-0', '1E2', '1e-7', '1e400', '9007199254740993', '{"a":1,"a":2}', '{"a":"\\u0000","a":2}']),
    fc.constantFrom(
      ...['"\\ud800"', '"\\u00e4\\/"', '"\\\\\\u0000"', '"\\u001F"', '', '{', "{'a':1}", ' 1 ', ...[31, 32, 101].map(nested)],
    ),
  ),
}

const arrays = (elements: fc.Arbitrary<NonNull>): Values => ({
  ordinary: fc
    .array(fc.option(elements), { maxLength: 4 })
    .map((list) => `{${list.map((each) => (each === null ? 'NULL' : `"${String(each).replace(/["\\]/g, '\\$&')}"`))}}`),
  unusual: joined(...'{}",,\\ aa01é', 'null', '"a"', '"\\n"').chain((body) => fc.constantFrom(`{${body}}`, `{${body}`)),
})

const times = (textOf: (date: Date) => string): Values => {
  const dates = (min: number, max: number) =>
    fc
      .tuple(fc.integer({ min, max }), fc.oneof(fc.nat(999), fc.constantFrom(0, 5, 50, 499, 500, 999)))
      .map(([seconds, ms]) => new Date(seconds * 1_000 + ms))
      .chain((date) => fc.constantFrom<NonNull>(date, textOf(date), textOf(date).replace('.000', '')))
  const texts = ['2026-02-30T00:00:00.000Z', '2026-01-01T00:00:00.000+02:00', '2026-01-01 00:00:00.0005', '2026-01-01', '12', '1e3', '1e-3']
  return {
    ordinary: dates(1e9, 2e9),
    unusual: fc.oneof(dates(-1e9, 1e9), fc.constantFrom(...texts, ' 1.5 ', 7, new Date(253_402_300_799_999))),
  }
}
const isoTimes = times((date) => date.toISOString())
const mysqlTimes = times((date) => date.toISOString().slice(0, -1).replace('T', ' '))

const decimals: Values = {
  ordinary: fc.oneof(
    cents,
    cents.map(String),
    cents.map((each) => (each + 0.005) * 0.19),
    fc.constantFrom('1.005', '-1.005', '-0.001'),
  ),
  unusual: fc.oneof(doubles, fractions, fc.constantFrom('999999.995', '-999999.994', `0.${'4'.repeat(40)}`)),
}
const floats: Values = {
  ordinary: fc.oneof(cents, fc.constantFrom(1 / 3, 0.1 + 0.2, 52.520008)),
  unusual: fc.oneof(
    doubles,
    fractions,
    fc.float({ noNaN: true, noDefaultInfinity: true }),
    fc.nat(2 ** 26).map((each) => each / 8),
  ),
}

const columns: Record<Engine, Record<string, Values>> = {
  sqlite: {
    'decimal(8,2)': {
      ordinary: fc.oneof(
        cents,
        fractions,
        cents.map((each) => (each * 1.1).toFixed(3)),
      ),
      unusual: decimals.ordinary,
    },
    datetime: isoTimes,
    jsonb: { ...json, ordinary: json.ordinary.map((each) => `[${each}]`) },
  },
  postgres: {
    jsonb: json,
    json,
    'text[]': arrays(words),
    'varchar(2)[]': arrays(fc.constantFrom('a', 'é ', '')),
    'integer[]': arrays(fc.integer()),
    'uuid[]': arrays(fc.uuid().map((each) => each.toUpperCase())),
    'jsonb[]': arrays(json.ordinary),
    real: floats,
    'numeric(8,2)': decimals,
    'numeric(8,0)': decimals,
    'numeric(65,30)': decimals,
    'timestamp(0)': isoTimes,
    'timestamptz(2)': isoTimes,
    'timestamp(3)': isoTimes,
    timestamptz: isoTimes,
  },
  mariadb: {
    json,
    tinyblob: { ordinary: fc.uint8Array(), unusual: fc.uint8Array({ minLength: 254, maxLength: 257 }) },
    float: floats,
    'decimal(8,2)': decimals,
    'decimal(65,30)': decimals,
    datetime: mysqlTimes,
    'datetime(3)': mysqlTimes,
    'timestamp(1) null': mysqlTimes,
  },
}

/** Columns whose defaults must be predicted. */
const defaults: Record<Engine, readonly string[]> = {
  sqlite: ["jsonb default '{}'", 'real default 0.0', 'real default -1.05'],
  postgres: [
    `jsonb default '{"b":0.1,"a":[]}'`,
    "json default '[ ]'::json",
    "text[] default '{}'",
    'text[] default array[]::text[]',
    '"Mood"[] default array[]::"Mood"[]',
    `"Mood" default 'calm'`,
    'real default 0.1',
    "char(4) default 'USD'",
    'double precision default -1.05',
    'numeric(65,30) default 0',
  ],
  mariadb: [
    "json default ('{}')",
    'json default (json_array())',
    'json default (json_object())',
    "enum('calm', 'wild') default 'wild'",
    'float default 0',
    "json default '{}' comment 'it''s'",
    "varchar(20) default 'a COMMENT b'",
    "enum('in progress') default 'in progress'",
    'double default 0.05',
    'decimal(65,30) default 0',
  ],
}

/** Creates the table `a` with the columns `id`, `c0`, `c1` and so on. */
async function open(engine: Engine, types: readonly string[]) {
  const create = `create table a (id integer primary key, ${types.map((type, index) => `c${index} ${type}`)})`
  const { handle, runExternal } = await openDatabase(engine, 'create table if not exists unused (n integer)')
  if (engine === 'postgres') await runExternal(`create type "Mood" as enum ('calm', 'wild')`)
  await runExternal(create)
  const participant = await (handle as ParticipantHandle).connect()
  const branch = await participant.begin({ gid: `stored_${crypto.randomUUID().slice(-12)}`, statementTimeoutMs: 20_000 })
  afterTest(() => branch.abort().then(() => participant.close()))
  const schema = await (handle as CatalogHandle).tableCatalog?.describe(branch.database, 'a')
  return { database: branch.database, columns: [...(schema?.columns.values() ?? [])].slice(1) }
}

function predict({ store, type: { coerce } }: ColumnSchema, value: NonNull) {
  return store(value) === unknown && coerce !== undefined ? store(coerce(value)) : store(value)
}

export function describeStoredValues(engine: Engine): void {
  it('predicts the values that columns store', async () => {
    const cases = Object.entries(columns[engine])
    const { database, columns: described } = await open(engine, Object.keys(columns[engine]))
    for (const [index, [type, values]] of cases.entries()) {
      const column = described[index] as ColumnSchema
      const isPredicted = (value: NonNull): boolean => predict(column, value) !== unknown
      const ordinary = await fc.sample(values.ordinary, { numRuns: count })
      expect(
        ordinary.filter((value) => !isPredicted(value)),
        type,
      ).toEqual([])
      const written = [...ordinary, ...(await fc.sample(values.unusual, { numRuns: 3 * count })).filter(isPredicted)]
      const ids = written.map((_, id) => id)
      const rowsOf = (list: SqlValue[]): Row[] => list.map((value, id) => ({ id, [column.name]: value }))
      const stored = async () =>
        (await database.selectIn('a', 'id', ids))
          .sort((a, b) => Number(a['id']) - Number(b['id']))
          .map((row) => row[column.name] as SqlValue)
      for (const write of [
        (rows: Row[]) => database.insertMany('a', rows),
        (rows: Row[]) => database.updateMany('a', 'id', rows),
        (rows: Row[]) => database.upsertMany('a', 'id', rows),
      ]) {
        await write(rowsOf(written.reverse()))
        const wrong = (await stored()).flatMap((value, id) => {
          const predicted = predict(column, written[id] as NonNull)
          return isDeepStrictEqual(value, predicted) ? [] : [{ written: written[id], predicted, stored: value }]
        })
        expect(wrong.slice(0, 5), type).toEqual([])
      }
      await database.deleteIn('a', 'id', ids)
    }
  })

  if (engine === 'mariadb')
    it('does not predict a default that the catalog has rounded', async () => {
      const types = ['float default 99999.99', 'float default 1234567', 'float default 0.9999999', 'double default 0.10000000000000002']
      const { columns: described } = await open(engine, types)
      expect(described.map(({ defaultValue }) => defaultValue)).toEqual(types.map(() => unknown))
    })

  it('predicts constant defaults', async () => {
    const { database, columns: described } = await open(engine, defaults[engine])
    await database.insertMany('a', [{ id: 1 }])
    const predicted = Object.fromEntries(described.map(({ name, defaultValue }) => [name, defaultValue]))
    expect(await database.selectIn('a', 'id', [1])).toEqual([{ id: 1, ...predicted }])
  })
}
