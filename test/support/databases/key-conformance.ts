/**
 * Property tests for keys and values, which run on every engine for each of its column types.
 *
 * Two values are the same key if the column compares them as equal. The suite first uses plain SQL to find out how the
 * engine compares each value. It then makes random calls to all database methods, and compares the results with a
 * model. The model applies the rows one by one, and relies only on the comparisons that the engine reported.
 */
import * as fc from 'fast-check'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { repeatCount } from '../tiers.ts'
import { testSeed as seed } from '../random-seed.ts'
import type { Database, Row, SqlValue } from '../../../src/databases/contract.ts'
import type { Participant } from '../../../src/databases/participant-contract.ts'

export interface ColumnUnderTest {
  /** The column type, as written in `create table`. */
  readonly type: string
  /**
   * Sample keys that the column accepts. Values that may compare as equal must be adjacent. Omit this field if the
   * column cannot be a key.
   */
  readonly keys?: readonly SqlValue[]
  /** Values that the column cannot store. A lookup of such a value must match no row. */
  readonly invalidKeys?: readonly SqlValue[]
  /** Converts a value before it is bound in plain SQL. Needed if the engine would otherwise convert the column to the type of the value. */
  readonly plain?: (value: SqlValue) => SqlValue
  /** Generates pairs of a value to write and the value that must be read back. */
  readonly values?: fc.Arbitrary<readonly [written: SqlValue, read: SqlValue]>
}

export interface TableUnderTest {
  readonly name: string
  readonly key: readonly string[]
  readonly create: string
}

type Opened = Pick<Participant, 'begin' | 'close'>

export interface KeysUnderTest {
  readonly columns: readonly ColumnUnderTest[]
  /** Opens a participant whose database contains the given tables, all empty. The suite closes the participant after the tests. */
  open(tables: readonly TableUnderTest[]): Promise<Opened>
  /** True if a unique key accepts any number of nulls. Default: true. */
  readonly nullKeys?: boolean
}

const reproductionHint = `The same again: HEADRACE_SEED=${seed}`

export function keyConformance(engine: string, { columns, open, nullKeys = true }: KeysUnderTest): void {
  describe(`keys and values (${engine})`, () => {
    let participant: Opened
    let branches = 0
    /** Runs `run` in a branch and then aborts the branch, so the tables are empty again afterwards. */
    const withRollback = async <T>(run: (database: Database) => Promise<T>): Promise<T> => {
      const gid = `keys_${process.pid}_${Date.now().toString(36)}_${branches++}`
      const branch = await participant.begin({ gid, statementTimeoutMs: 20_000 })
      try {
        return await run(branch.database)
      } finally {
        await branch.abort()
      }
    }

    beforeAll(async () => {
      participant = await open(columns.flatMap(tablesOf))
    }, 120_000)
    afterAll(() => participant?.close())

    for (const [columnIndex, column] of columns.entries()) {
      const { type, keys, invalidKeys = [], values } = column
      if (keys !== undefined)
        it(`${type}: every database method treats two values as the same key if the column compares them as equal`, async () => {
          const storable = await withRollback((database) =>
            classifyKeys(database, `plain_${columnIndex}`, column, nullKeys ? [...keys, null] : keys),
          )
          const all = [...storable, ...[...invalidKeys, null].map((value) => ({ value, stored: null, same: null, finds: [] }))]
          const matchesModel = fc.asyncProperty(fc.boolean(), callsOf(storable, all), (paired, calls) =>
            withRollback((database) => compare(database, `${paired ? 'pair' : 'one'}_${columnIndex}`, paired, calls)),
          )
          const examples = [false, true].map((paired): [boolean, Call[]] => [paired, everyMethod(storable, all)])
          await fc.assert(matchesModel, {
            seed,
            examples,
            endOnFailure: true,
            numRuns: examples.length + repeatCount({ some: 4, all: 6 }),
          })
        })
      if (values !== undefined)
        it(`${type}: values are read back as they were written, with every database method`, async () => {
          const roundTrips = fc.asyncProperty(
            fc.array(fc.option(values, { freq: 12 }), { minLength: 1, maxLength: 40, size: 'max' }),
            (pairs) => withRollback((database) => writeAndRead(database, `plain_${columnIndex}`, pairs)),
          )
          await fc.assert(roundTrips, { seed, endOnFailure: true, numRuns: repeatCount({ some: 2, all: 4 }) })
        })
    }
  })
}

function tablesOf({ type, keys }: ColumnUnderTest, columnIndex: number): TableUnderTest[] {
  const table = (name: string, key: readonly string[]): TableUnderTest => ({
    name: `${name}_${columnIndex}`,
    key,
    create: `create table if not exists ${name}_${columnIndex} (tag int default 0, g int default 0, k ${type}, n int default 0, unique (${key.join(', ')}))`,
  })
  return [table('plain', ['tag']), ...(keys === undefined ? [] : [table('one', ['k']), table('pair', ['g', 'k'])])]
}

/** A sample value, together with how the engine stores and compares it. Each distinct key is identified by a number. */
interface Key {
  readonly value: SqlValue
  /** The value as the column stores it. */
  readonly stored: SqlValue
  /** The number of the key that this value equals once it is stored. Null if the stored value is not equal to any value. */
  readonly same: number | null
  /**
   * The numbers of the keys that a lookup of this value matches. If the column rounds the value when storing it, the
   * value does not match its own key.
   */
  readonly finds: readonly number[]
}

const plainSql = (database: Database, text: string, ...values: SqlValue[]): Promise<Row[]> =>
  database.sql(text.split('?') as unknown as TemplateStringsArray, ...values)

async function classifyKeys(database: Database, table: string, column: ColumnUnderTest, values: readonly SqlValue[]): Promise<Key[]> {
  const plainValues = values.map((value) => (value === null || column.plain === undefined ? value : column.plain(value)))
  for (const [tag, value] of plainValues.entries()) await plainSql(database, `insert into ${table} (tag, k) values (?, ?)`, tag, value)
  const rows = await plainSql(
    database,
    `select a.k, (select min(b.tag) from ${table} b where b.k = a.k) as same from ${table} a order by a.tag`,
  )
  const keys: Key[] = []
  for (const [tag, { k = null, same }] of rows.entries()) {
    const found = await plainSql(database, `select tag from ${table} where k = ?`, plainValues[tag] ?? null)
    keys.push({ value: values[tag] ?? null, stored: k, same: same as number | null, finds: found.map((row) => Number(row['tag'])) })
  }
  return keys
}

const writeMethods = ['insert', 'insert or ignore', 'upsert', 'upsert and add', 'upsert keys'] as const
const lookupMethods = ['select', 'update', 'add', 'delete'] as const

interface Call {
  readonly method: (typeof writeMethods)[number] | (typeof lookupMethods)[number]
  /** The input rows of the call. `g` is the value of the other column in a two-column key. */
  readonly rows: readonly { readonly key: Key; readonly g: number }[]
  /** True if the call matches rows by the column `k` alone, even if `k` is only part of the table's key. */
  readonly byPartialKey: boolean
}

function callsOf(storable: readonly Key[], all: readonly Key[]): fc.Arbitrary<Call[]> {
  // Choose keys that are adjacent in the list, so that the calls often use keys that compare as equal.
  return fc.nat(all.length - 1).chain((first) => {
    const call = (methods: readonly Call['method'][], keys: readonly Key[]): fc.Arbitrary<Call> => {
      const key = fc.nat(4).map((step) => keys[(first + step) % keys.length] as Key)
      const rows = fc.array(fc.record({ key, g: fc.nat(1) }), { minLength: 1, maxLength: 5 })
      return fc.record({ method: fc.constantFrom(...methods), rows, byPartialKey: fc.boolean() })
    }
    return fc.array(fc.oneof(call(writeMethods, storable), call(lookupMethods, all)), { minLength: 4, maxLength: 8 })
  })
}

/** Returns a fixed series of calls that uses each database method with all keys at once. */
function everyMethod(storable: readonly Key[], all: readonly Key[]): Call[] {
  const call = (method: Call['method'], keys: readonly Key[]): Call => ({
    method,
    rows: keys.map((key) => ({ key, g: 0 })),
    byPartialKey: false,
  })
  return [
    call('upsert and add', storable),
    // Also select a few keys at a time, because the server may choose a different query plan for a short list.
    ...all.flatMap((_, first) => (first % 3 === 0 ? [call('select', all.slice(first, first + 5))] : [])),
    ...lookupMethods.map((method) => call(method, all)),
    call('insert or ignore', storable.toReversed()),
    call('upsert', storable),
    call('insert', storable),
  ]
}

interface ModelRow {
  readonly key: Key
  readonly g: number
  tag: number
  n: number
}

/** An in-memory model of a table, which applies input rows one by one. */
class Model {
  rows: ModelRow[] = []
  readonly #paired: boolean

  constructor(paired: boolean) {
    this.#paired = paired
  }

  /** Applies a call to the model, and returns the result that the database method must resolve with. Returns null if the call must fail. */
  apply(method: Call['method'], inputRows: readonly ModelRow[], byBoth: boolean): ModelRow[] | number | null {
    const finds = (row: ModelRow, old: ModelRow): boolean => row.key.finds.includes(old.key.same ?? -1) && (!byBoth || old.g === row.g)
    const found = this.rows.filter((old) => inputRows.some((row) => finds(row, old)))
    if (method === 'select') return found
    if (method === 'delete') {
      this.rows = this.rows.filter((old) => !found.includes(old))
      return found.length
    }
    let changed = 0
    for (const row of inputRows) {
      const isLookup = method === 'update' || method === 'add'
      const matching = this.rows.filter((old) => (isLookup ? finds(row, old) : this.#isSame(row, old)))
      if (matching.length === 0 && !isLookup) changed += this.#insert(row)
      else if (method === 'insert') return null
      else if (method !== 'insert or ignore' && method !== 'upsert keys') changed += change(method, matching, row)
    }
    return changed
  }

  #isSame(row: ModelRow, old: ModelRow): boolean {
    return row.key.same !== null && row.key.same === old.key.same && (!this.#paired || row.g === old.g)
  }

  #insert(row: ModelRow): number {
    this.rows.push({ ...row })
    return 1
  }
}

function change(method: Call['method'], matching: readonly ModelRow[], row: ModelRow): number {
  for (const old of matching) {
    old.n = method === 'add' || method === 'upsert and add' ? old.n + row.n : row.n
    if (method !== 'add') old.tag = row.tag
  }
  return matching.length
}

function send(
  database: Database,
  table: string,
  method: Call['method'],
  inputRows: readonly ModelRow[],
  byBoth: boolean,
): Promise<Row[] | number> {
  const by = byBoth ? ['g', 'k'] : 'k'
  const values = inputRows.map(({ key }) => key.value)
  const keyed = ({ key, g }: ModelRow): Row => (byBoth ? { g, k: key.value } : { k: key.value })
  const fullRows = inputRows.map(({ key, g, tag, n }) => ({ tag, g, k: key.value, n }))
  switch (method) {
    case 'select':
      return database.selectIn(table, by, byBoth ? inputRows.map(({ key, g }) => [g, key.value]) : values)
    case 'delete':
      return database.deleteIn(table, 'k', values)
    case 'update':
      return database.updateMany(
        table,
        by,
        inputRows.map((row) => ({ ...keyed(row), tag: row.tag, n: row.n })),
      )
    case 'add':
      return database.addMany(
        table,
        by,
        inputRows.map((row) => ({ ...keyed(row), n: row.n })),
      )
    case 'insert':
      return database.insertMany(table, fullRows)
    case 'insert or ignore':
      return database.insertMany(table, fullRows, { onConflict: 'ignore' })
    case 'upsert keys':
      return database.upsertMany(table, by, inputRows.map(keyed))
    default:
      return database.upsertMany(table, by, fullRows, { add: method === 'upsert' ? [] : ['n'] })
  }
}

const inOrder = (rows: readonly Row[]): string[] => rows.map(({ tag = 0, g = 0, k, n = 0 }) => fc.stringify({ tag, g, k, n })).sort()
const rowsOf = (modelRows: readonly ModelRow[]): Row[] => modelRows.map(({ key, ...others }) => ({ ...others, k: key.stored }))

async function compare(database: Database, table: string, paired: boolean, calls: readonly Call[]): Promise<void> {
  const model = new Model(paired)
  let tags = 0
  for (const { method, rows, byPartialKey } of calls) {
    const byBoth = paired && method !== 'delete' && !(byPartialKey && lookupMethods.some((each) => each === method))
    const inputRows = rows.map(({ key, g }): ModelRow => {
      tags += 1
      return method === 'upsert keys' ? { key, g: paired ? g : 0, tag: 0, n: 0 } : { key, g: paired ? g : 0, tag: tags, n: tags }
    })
    const what = `${method} of ${fc.stringify(rows.map(({ key }) => key.value))} in ${table}. ${reproductionHint}`
    const expected = model.apply(method, inputRows, byBoth)
    const sent = send(database, table, method, inputRows, byBoth)
    if (expected === null) {
      await expect(sent, what).rejects.toMatchObject({ code: 'sql-failed' })
      return
    }
    const result = await sent
    if (typeof expected !== 'number') expect(inOrder(result as Row[]), what).toEqual(inOrder(rowsOf(expected)))
    else {
      const all = await plainSql(database, `select * from ${table}`)
      expect([inOrder(all), result], what).toEqual([inOrder(rowsOf(model.rows)), expected])
    }
  }
}

async function writeAndRead(database: Database, table: string, pairs: readonly (readonly [SqlValue, SqlValue] | null)[]): Promise<void> {
  const written = pairs.map((pair) => pair?.[0] ?? null)
  const read = pairs.map((pair) => pair?.[1] ?? null)
  const tags = [...pairs.keys()]
  const rows = written.map((k, tag) => ({ tag, k }))
  const blank = tags.map((tag) => ({ tag, k: null }))
  const check = async (method: string): Promise<void> => {
    const found = (await database.selectIn(table, 'tag', tags)).sort((left, right) => Number(left['tag']) - Number(right['tag']))
    expect(
      found.map(({ k }) => k),
      `${method} of ${fc.stringify(written)}. ${reproductionHint}`,
    ).toEqual(read)
  }
  // Insert the first row separately, because an engine may send a single row in a different form than several rows.
  await database.insertMany(table, rows.slice(0, 1))
  await database.insertMany(table, rows.slice(1))
  await check('insert')
  await database.updateMany(table, 'tag', [...blank, ...rows])
  await check('update')
  await database.upsertMany(table, 'tag', [...blank, ...rows])
  await check('upsert')
}
