/**
 * Keys and values on every engine, as properties over the types of its columns.
 *
 * Two values are one key when the column says so. The engine is asked that value
 * by value, with plain SQL. Random calls of all verbs must then do what a model
 * does, which takes their rows one by one and knows nothing but those answers.
 */
import fc from 'fast-check'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { rounds } from '../../../test/support/sample.ts'
import { testSeed as seed } from '../../testing/seed.ts'
import type { Database, Row, SqlValue } from '../contract.ts'
import type { Participant } from '../participant-contract.ts'

export interface ColumnUnderTest {
  /** As `create table` takes it. */
  readonly type: string
  /** Values that the column takes; those that may be one key stand side by side. None: it cannot be a key. */
  readonly keys?: readonly SqlValue[]
  /** Values that the column cannot hold: they find nothing. */
  readonly strangers?: readonly SqlValue[]
  /** How plain SQL gives a value, where the engine would else convert the column to the type of the value. */
  readonly plain?: (value: SqlValue) => SqlValue
  /** What is written, and what must be read. */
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
  /** A participant that has these tables, empty. It is closed after the tests. */
  open(tables: readonly TableUnderTest[]): Promise<Opened>
  /** Whether a unique key takes any number of nulls. Default: true. */
  readonly nullKeys?: boolean
}

const again = `The same again: HEADRACE_SEED=${seed}`

export function keyConformance(engine: string, { columns, open, nullKeys = true }: KeysUnderTest): void {
  describe(`keys and values (${engine})`, () => {
    let participant: Opened
    let branches = 0
    /** Nothing is kept, so the tables are empty again afterwards. */
    const undone = async <T>(run: (database: Database) => Promise<T>): Promise<T> => {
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

    for (const [place, column] of columns.entries()) {
      const { type, keys, strangers = [], values } = column
      if (keys !== undefined)
        it(`${type}: two values are one key when the column says so, for every verb`, async () => {
          const held = await undone((database) => askEngine(database, `plain_${place}`, column, nullKeys ? [...keys, null] : keys))
          const all = [...held, ...[...strangers, null].map((value) => ({ value, stored: null, same: null, finds: [] }))]
          const follows = fc.asyncProperty(fc.boolean(), callsOf(held, all), (paired, calls) =>
            undone((database) => compare(database, `${paired ? 'pair' : 'one'}_${place}`, paired, calls)),
          )
          const examples = [false, true].map((paired): [boolean, Call[]] => [paired, everyVerb(held, all)])
          await fc.assert(follows, { seed, examples, endOnFailure: true, numRuns: examples.length + rounds({ some: 4, all: 60 }) })
        })
      if (values !== undefined)
        it(`${type}: values come back as they were written, by every verb`, async () => {
          const comesBack = fc.asyncProperty(
            fc.array(fc.option(values, { freq: 12 }), { minLength: 1, maxLength: 40, size: 'max' }),
            (pairs) => undone((database) => writeAndRead(database, `plain_${place}`, pairs)),
          )
          await fc.assert(comesBack, { seed, endOnFailure: true, numRuns: rounds({ some: 2, all: 30 }) })
        })
    }
  })
}

function tablesOf({ type, keys }: ColumnUnderTest, place: number): TableUnderTest[] {
  const table = (name: string, key: readonly string[]): TableUnderTest => ({
    name: `${name}_${place}`,
    key,
    create: `create table if not exists ${name}_${place} (tag int default 0, g int default 0, k ${type}, n int default 0, unique (${key.join(', ')}))`,
  })
  return [table('plain', ['tag']), ...(keys === undefined ? [] : [table('one', ['k']), table('pair', ['g', 'k'])])]
}

/** A value, and what the engine says of it. Keys are told apart by numbers. */
interface Key {
  readonly value: SqlValue
  /** What the column makes of it. */
  readonly stored: SqlValue
  /** The key that it is once it is stored; null: it is equal to nothing. */
  readonly same: number | null
  /** The keys that it finds: not its own, if the column has rounded it. */
  readonly finds: readonly number[]
}

const plainSql = (database: Database, text: string, ...values: SqlValue[]): Promise<Row[]> =>
  database.sql(text.split('?') as unknown as TemplateStringsArray, ...values)

async function askEngine(database: Database, table: string, column: ColumnUnderTest, values: readonly SqlValue[]): Promise<Key[]> {
  const given = values.map((value) => (value === null || column.plain === undefined ? value : column.plain(value)))
  for (const [tag, value] of given.entries()) await plainSql(database, `insert into ${table} (tag, k) values (?, ?)`, tag, value)
  const rows = await plainSql(
    database,
    `select a.k, (select min(b.tag) from ${table} b where b.k = a.k) as same from ${table} a order by a.tag`,
  )
  const keys: Key[] = []
  for (const [tag, { k = null, same }] of rows.entries()) {
    const found = await plainSql(database, `select tag from ${table} where k = ?`, given[tag] ?? null)
    keys.push({ value: values[tag] ?? null, stored: k, same: same as number | null, finds: found.map((row) => Number(row['tag'])) })
  }
  return keys
}

const writing = ['insert', 'insert or ignore', 'upsert', 'upsert and add', 'upsert keys'] as const
const finding = ['select', 'update', 'add', 'delete'] as const

interface Call {
  readonly verb: (typeof writing)[number] | (typeof finding)[number]
  /** `g` is the other column of a key of two. */
  readonly rows: readonly { readonly key: Key; readonly g: number }[]
  /** It finds rows by `k` alone, also where that is a part of the key. */
  readonly partly: boolean
}

function callsOf(held: readonly Key[], all: readonly Key[]): fc.Arbitrary<Call[]> {
  // Neighbours, so that they meet often.
  return fc.nat(all.length - 1).chain((first) => {
    const call = (verbs: readonly Call['verb'][], keys: readonly Key[]): fc.Arbitrary<Call> => {
      const key = fc.nat(4).map((step) => keys[(first + step) % keys.length] as Key)
      const rows = fc.array(fc.record({ key, g: fc.nat(1) }), { minLength: 1, maxLength: 5 })
      return fc.record({ verb: fc.constantFrom(...verbs), rows, partly: fc.boolean() })
    }
    return fc.array(fc.oneof(call(writing, held), call(finding, all)), { minLength: 4, maxLength: 8 })
  })
}

/** Each verb with all keys at once. */
function everyVerb(held: readonly Key[], all: readonly Key[]): Call[] {
  const call = (verb: Call['verb'], keys: readonly Key[]): Call => ({ verb, rows: keys.map((key) => ({ key, g: 0 })), partly: false })
  return [
    call('upsert and add', held),
    // For a few keys a server may choose another plan.
    ...all.flatMap((_, first) => (first % 3 === 0 ? [call('select', all.slice(first, first + 5))] : [])),
    ...finding.map((verb) => call(verb, all)),
    call('insert or ignore', held.toReversed()),
    call('upsert', held),
    call('insert', held),
  ]
}

interface Kept {
  readonly key: Key
  readonly g: number
  tag: number
  n: number
}

/** A table that takes rows one by one. */
class Model {
  rows: Kept[] = []
  readonly #paired: boolean

  constructor(paired: boolean) {
    this.#paired = paired
  }

  /** What the verb resolves with; null: it fails. */
  take(verb: Call['verb'], given: readonly Kept[], byBoth: boolean): Kept[] | number | null {
    const finds = (row: Kept, old: Kept): boolean => row.key.finds.includes(old.key.same ?? -1) && (!byBoth || old.g === row.g)
    const found = this.rows.filter((old) => given.some((row) => finds(row, old)))
    if (verb === 'select') return found
    if (verb === 'delete') {
      this.rows = this.rows.filter((old) => !found.includes(old))
      return found.length
    }
    let changed = 0
    for (const row of given) {
      const isLookup = verb === 'update' || verb === 'add'
      const met = this.rows.filter((old) => (isLookup ? finds(row, old) : this.#isSame(row, old)))
      if (met.length === 0 && !isLookup) changed += this.#insert(row)
      else if (verb === 'insert') return null
      else if (verb !== 'insert or ignore' && verb !== 'upsert keys') changed += change(verb, met, row)
    }
    return changed
  }

  #isSame(row: Kept, old: Kept): boolean {
    return row.key.same !== null && row.key.same === old.key.same && (!this.#paired || row.g === old.g)
  }

  #insert(row: Kept): number {
    this.rows.push({ ...row })
    return 1
  }
}

function change(verb: Call['verb'], met: readonly Kept[], row: Kept): number {
  for (const old of met) {
    old.n = verb === 'add' || verb === 'upsert and add' ? old.n + row.n : row.n
    if (verb !== 'add') old.tag = row.tag
  }
  return met.length
}

function send(database: Database, table: string, verb: Call['verb'], given: readonly Kept[], byBoth: boolean): Promise<Row[] | number> {
  const by = byBoth ? ['g', 'k'] : 'k'
  const values = given.map(({ key }) => key.value)
  const keyed = ({ key, g }: Kept): Row => (byBoth ? { g, k: key.value } : { k: key.value })
  const whole = given.map(({ key, g, tag, n }) => ({ tag, g, k: key.value, n }))
  switch (verb) {
    case 'select':
      return database.selectIn(table, by, byBoth ? given.map(({ key, g }) => [g, key.value]) : values)
    case 'delete':
      return database.deleteIn(table, 'k', values)
    case 'update':
      return database.updateMany(
        table,
        by,
        given.map((row) => ({ ...keyed(row), tag: row.tag, n: row.n })),
      )
    case 'add':
      return database.addMany(
        table,
        by,
        given.map((row) => ({ ...keyed(row), n: row.n })),
      )
    case 'insert':
      return database.insertMany(table, whole)
    case 'insert or ignore':
      return database.insertMany(table, whole, { onConflict: 'ignore' })
    case 'upsert keys':
      return database.upsertMany(table, by, given.map(keyed))
    default:
      return database.upsertMany(table, by, whole, { add: verb === 'upsert' ? [] : ['n'] })
  }
}

const inOrder = (rows: readonly Row[]): string[] => rows.map(({ tag = 0, g = 0, k, n = 0 }) => fc.stringify({ tag, g, k, n })).sort()
const rowsOf = (kept: readonly Kept[]): Row[] => kept.map(({ key, ...others }) => ({ ...others, k: key.stored }))

async function compare(database: Database, table: string, paired: boolean, calls: readonly Call[]): Promise<void> {
  const model = new Model(paired)
  let tags = 0
  for (const { verb, rows, partly } of calls) {
    const byBoth = paired && verb !== 'delete' && !(partly && finding.some((each) => each === verb))
    const given = rows.map(({ key, g }): Kept => {
      tags += 1
      return verb === 'upsert keys' ? { key, g: paired ? g : 0, tag: 0, n: 0 } : { key, g: paired ? g : 0, tag: tags, n: tags }
    })
    const what = `${verb} of ${fc.stringify(rows.map(({ key }) => key.value))} in ${table}. ${again}`
    const expected = model.take(verb, given, byBoth)
    const sent = send(database, table, verb, given, byBoth)
    if (expected === null) {
      await expect(sent, what).rejects.toMatchObject({ code: 'sql-failed' })
      return
    }
    const answer = await sent
    if (typeof expected !== 'number') expect(inOrder(answer as Row[]), what).toEqual(inOrder(rowsOf(expected)))
    else {
      const all = await plainSql(database, `select * from ${table}`)
      expect([inOrder(all), answer], what).toEqual([inOrder(rowsOf(model.rows)), expected])
    }
  }
}

async function writeAndRead(database: Database, table: string, pairs: readonly (readonly [SqlValue, SqlValue] | null)[]): Promise<void> {
  const written = pairs.map((pair) => pair?.[0] ?? null)
  const read = pairs.map((pair) => pair?.[1] ?? null)
  const tags = [...pairs.keys()]
  const rows = written.map((k, tag) => ({ tag, k }))
  const blank = tags.map((tag) => ({ tag, k: null }))
  const check = async (verb: string): Promise<void> => {
    const found = (await database.selectIn(table, 'tag', tags)).sort((left, right) => Number(left['tag']) - Number(right['tag']))
    expect(
      found.map(({ k }) => k),
      `${verb} of ${fc.stringify(written)}. ${again}`,
    ).toEqual(read)
  }
  // A row alone may travel in another form than rows together.
  await database.insertMany(table, rows.slice(0, 1))
  await database.insertMany(table, rows.slice(1))
  await check('insert')
  await database.updateMany(table, 'tag', [...blank, ...rows])
  await check('update')
  await database.upsertMany(table, 'tag', [...blank, ...rows])
  await check('upsert')
}
