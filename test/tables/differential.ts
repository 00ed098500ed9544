/**
 * Checks that batching does not change the behavior of table commands. The same random commands are applied in several
 * modes, which must produce the same outcomes, the same values read and the same rows:
 *
 *   sql      Like 'direct', but `find` and `count` are plain SQL (plain-sql.ts). This is the reference for list-schemas.ts.
 *   direct   Each command is committed alone, and each of its calls is one statement. This is the reference for schemas.ts.
 *   alone    Each command is committed alone, through the row cache and the write log. Only for schemas.ts.
 *   batched  All commands are submitted at once.
 *
 * When the database refuses a write, Headrace splits the batch, which can hide a wrong merge or a wrong order. So the
 * commands that commit are also applied as a separate batch, in which the database must refuse nothing. Then they are
 * applied together with one command that the database refuses.
 *
 * The reads of some commands are also repeated in a query, which must return the same rows as the reference.
 */
import { isDeepStrictEqual } from 'node:util'
import { expect, it, vi } from 'vitest'
import { z } from 'zod'
import type { Row } from '../../src/databases/contract.ts'
import { runQuery } from '../../src/databases/sql/table-schema.ts'
import { accept, command, defineApp, type Outcome, query, table } from '../../src/entries/index.ts'
import { ConstraintViolations } from '../../src/owner/failures/constraint-violations.ts'
import { RowCache } from '../../src/owner/tables/row-cache.ts'
import { testSeed } from '../support/random-seed.ts'
import { afterTest, collectEvents, startForTest, temporaryFolder } from '../support/apps.ts'
import { type Engine, openDatabase } from '../support/tables.ts'
import { type Call, type Handle, type Handles, interpret, isRead, type ListReader, textOf, wrongPages } from './interpreter.ts'
import { listSchemas } from './list-schemas.ts'
import { plainSqlReader } from './plain-sql.ts'
import { commandsPerScenario, type Scenario, type Submission, scenarioOf, shrink } from './scenario.ts'
import { type Declaration, type Schema, schemas } from './schemas.ts'

type Mode = 'sql' | 'direct' | 'alone' | 'batched'
type Observer = (reader: ListReader) => ListReader
type CreateDatabase = () => Promise<string>

/**
 * The maximum number of refused commands per scenario that are replayed. Each replay combines one refused command with
 * all commands that commit.
 */
const refusedReplaysMax = 3
const extraSeedsMax = 20
const queryReadsMax = 8
/** The average number of reads in a scenario of lists that must be answered from merged writes. */
const mergedReadsMin = 3

interface Result {
  readonly outcomes: readonly string[]
  readonly rows: Readonly<Record<string, readonly string[]>>
  /** True if the database refused a statement, even if all commands committed afterwards. */
  readonly hadRefusal: boolean
  readonly wrongQuery: string | null
}

function summaryOf(outcome: Outcome): string {
  if (outcome.status === 'committed') return `committed ${outcome.result}`
  return outcome.code
}

const isCommitted = (outcome = ''): boolean => outcome.startsWith('committed')
const isRefused = (outcome = ''): boolean => outcome === 'violation' || outcome === 'sql-failed'

/**
 * Returns true if an outcome is consistent with the reference outcome. A command that has two reasons to fail may
 * report either reason. A batched handler finishes before its writes are sent, so its own rejection precedes the
 * database's error. Its writes may also be sent in a different order.
 */
function agrees(outcome: string | undefined, reference: string | undefined, { calls }: Submission): boolean {
  if (outcome?.includes(wrongPages) === true) return false
  return outcome === reference || (calls.length > 1 && isRefused(reference) && !isCommitted(outcome))
}

/** Returns the tables with other implementations of `find` and `count`. */
function withReaders(tables: unknown, readerOf: (handle: Handle, name: string) => ListReader): Handles {
  const replace = (handle: Handle, reader: ListReader): Handle =>
    new Proxy(handle, { get: (_, method: 'find') => reader[method] ?? handle[method].bind(handle) })
  return Object.fromEntries(Object.entries(tables as Handles).map(([name, handle]) => [name, replace(handle, readerOf(handle, name))]))
}

/** `observe` wraps the reads of the batched commands. */
async function startApp(engine: Engine, schema: Schema, observe: Observer | null, createDatabase?: CreateDatabase) {
  const { handle, runExternal } = await openDatabase(
    engine,
    'create table if not exists unused (n integer)',
    'shop',
    undefined,
    createDatabase,
  )
  for (const statement of schema.statements) await runExternal(statement)
  const declarations = Object.entries(schema.tables)
  const tables = Object.fromEntries(
    declarations.map(([name, { table: stored = name, key, triggersSet }]) => {
      const keyless = table<Row>(handle, stored, { triggersSet })
      return [name, key.length === 0 ? keyless : keyless.key(...(key as [string]))]
    }),
  )
  const queries = schema.queries ?? {}
  const names = [...new Set([...declarations.map(([name, each]) => each.table ?? name), ...Object.keys(queries)])]

  // The calls contain dates, bytes and symbols, which JSON cannot represent. A command's input therefore contains only an index
  // into this list.
  const programs: (readonly Call[])[] = []
  type Context = { input: { program: number }; tables: unknown }
  const common = {
    input: z.object({ key: z.string(), program: z.int() }),
    key: ({ key }: { key: string }) => key,
    tables,
    retries: 0,
    constraints: { '*': 'violation' },
    run: ({ input, tables }: Context) => interpret(programs[input.program] ?? [], tables as Handles),
  }
  const observed =
    (wrap: Observer) =>
    ({ input, tables }: Context) =>
      common.run({ input, tables: withReaders(tables, wrap) })
  const commands = {
    first: command('first', { ...common, run: observe === null ? common.run : observed(observe) }),
    second: command('second', common),
    direct: command('direct', { ...common, databases: { handle } }),
    sql: command('sql', {
      ...common,
      databases: { handle },
      run({ input, tables, databases }) {
        const readerOf = (_: Handle, name: string) => plainSqlReader(engine, databases.handle, name, schema.tables[name] as Declaration)
        return common.run({ input, tables: withReaders(tables, readerOf) })
      },
    }),
    // After the database refuses a write, Headrace uses savepoints for that command name. The mode 'alone' has a separate command
    // name, so that it does not affect the batched commands.
    alone: command('alone', common),
    load: command('load', common),
  }
  const takeRows = command('take-rows', {
    input: z.object({ only: z.string().optional() }),
    key: () => 'shared',
    databases: { handle },
    async run({ input: { only }, databases }) {
      const taken = only === undefined ? names : [only]
      const rows: Record<string, string[]> = {}
      for (const name of taken) {
        // On PostgreSQL, read each row as text, because a `Date` would lose the microseconds.
        const found = await runQuery(databases.handle, queries[name] ?? `select ${engine === 'postgres' ? 't::text' : '*'} from ${name} t`)
        rows[name] = name in queries ? found.map(textOf) : found.map(textOf).sort()
      }
      if (schema.beforeDelete !== undefined) await runQuery(databases.handle, schema.beforeDelete)
      for (const name of taken.toReversed()) await runQuery(databases.handle, `delete from ${name}`)
      return accept(rows)
    },
  })
  const read = query('read', {
    input: z.object({ program: z.int() }),
    tables,
    load: async (input, tables) => ((await common.run({ input, tables })) as { result?: unknown }).result,
  })
  const app = await startForTest(
    defineApp({
      name: 'differential',
      dataDir: temporaryFolder(),
      commands: [...Object.values(commands), takeRows],
      queries: [read],
      queryTimeoutMs: 30_000,
      handlerTimeoutMs: 30_000,
    }),
  )
  return {
    submit: ({ name, key, calls }: Submission, as: keyof typeof commands = name): Promise<string> =>
      app.submit(commands[as] as typeof commands.first, { key, program: programs.push(calls) - 1 }).then(summaryOf),
    query: (calls: readonly Call[]): Promise<string> =>
      app.query(read, { program: programs.push(calls) - 1 }).then((result) => `committed ${result}`, String),
    /** Returns and deletes the rows of all tables, or of `only` one. */
    async takeRows(only?: string): Promise<Result['rows']> {
      const outcome = await app.submit(takeRows, { only })
      if (outcome.status !== 'committed') throw new Error((await app.deadLetters.get(outcome.position))?.message)
      return outcome.result
    },
  }
}

const { load, commit } = RowCache.prototype

/** Counts the reads of lists that the row cache answers without a wave, although the database has not got all writes yet. */
function countMerges(counts: { merged: number }): Observer {
  let [waves, hasUnsentWrites] = [0, false]
  const spies = [
    vi.spyOn(RowCache.prototype, 'load').mockImplementation(function (this: RowCache) {
      waves += 1
      hasUnsentWrites = false
      return load.call(this)
    }),
    vi.spyOn(RowCache.prototype, 'commit').mockImplementation(function (this: RowCache, writes, ...rest) {
      hasUnsentWrites ||= writes.length > 0
      commit.call(this, writes, ...rest)
    }),
  ]
  for (const spy of spies) afterTest(() => spy.mockRestore())
  function counted<T>(read: Promise<T>): Promise<T> {
    const before = waves
    const count = (): void => {
      counts.merged += Number(waves === before && hasUnsentWrites)
    }
    read.then(count, () => undefined)
    return read
  }
  return (reader) => ({ find: (where, options) => counted(reader.find(where, options)), count: (where) => counted(reader.count(where)) })
}

const allSchemas = { ...schemas, ...listSchemas }
export type SchemaName = keyof typeof allSchemas
export const schemaNames = Object.keys(allSchemas) as SchemaName[]

export async function startDifferential(engine: Engine, schemaName: SchemaName, createInZone?: CreateDatabase) {
  const schema: Schema = allSchemas[schemaName](engine)
  if (schema.timeZone !== undefined) {
    vi.stubEnv('TZ', schema.timeZone)
    afterTest(() => vi.unstubAllEnvs())
  }
  const hasLists = schemaName in listSchemas
  const counts = { committed: 0, refused: 0, wholeBatches: 0, merged: 0 }
  const app = await startApp(
    engine,
    schema,
    hasLists ? countMerges(counts) : null,
    schema.timeZone === undefined ? undefined : createInZone,
  )
  const batches = collectEvents('headrace:batch')
  // Spy on this method, because no diagnostic event reports a refused statement that is rolled back within its batch.
  const refusals = vi.spyOn(ConstraintViolations.prototype, 'guard')
  afterTest(() => refusals.mockRestore())
  const referenceMode = hasLists ? 'sql' : 'direct'
  const direct = (calls: readonly Call[]): Promise<string> => app.submit({ name: 'direct', key: 'shared', calls })
  const insert = (calls: readonly Call[]): Promise<string> =>
    app.submit({ name: 'direct', key: 'shared', calls }, hasLists ? 'load' : 'direct')

  /** Repeats the first reads of these commands in a query. Describes how its result differs from that of the reference. */
  async function queryDifference(commands: readonly Submission[]): Promise<string | null> {
    const reads = commands.flatMap(({ calls }) => calls).filter(isRead)
    if (!reads.some(({ selection }) => selection !== undefined)) return null
    const calls = reads.slice(0, queryReadsMax).map((call) => ({ ...call, mayStop: false }))
    const [expected, result] = [await app.submit({ name: 'direct', key: 'shared', calls }, referenceMode), await app.query(calls)]
    return isCommitted(expected) && result !== expected
      ? [...calls.map(textOf), `${referenceMode}: ${expected}`, `BUT QUERY: ${result}`].join('\n')
      : null
  }

  /** Runs a scenario in all modes. Returns a description of the first difference, or null if there is none. */
  async function differenceIn({ initial, commands }: Scenario): Promise<string | null> {
    const takeRows = () => app.takeRows(hasLists ? [...initial, ...commands.flatMap(({ calls }) => calls)][0]?.table : undefined)
    const initialOutcomes = isCommitted(await insert(initial)) ? null : await Promise.all(initial.map((call) => direct([call])))
    const inserts = initial.filter((_, index) => initialOutcomes === null || isCommitted(initialOutcomes[index]))
    await takeRows()

    async function play(mode: Mode, list: readonly Submission[]): Promise<Result> {
      expect(await insert(inserts)).toBe('committed []')
      batches.length = 0
      refusals.mockClear()
      // To save time, the unbatched commands on lists share a transaction. Their calls are still single statements.
      const isAtOnce = mode === 'batched' || hasLists
      const outcomes = isAtOnce ? await Promise.all(list.map((each) => app.submit(each, mode === 'batched' ? each.name : mode))) : []
      if (!isAtOnce) for (const each of list) outcomes.push(await app.submit(each, mode))
      const wrongQuery = mode === referenceMode ? await queryDifference(list) : null
      const rows = await takeRows()
      if (mode === 'batched' && batches.some((batch) => batch.commands === commandsPerScenario)) counts.wholeBatches += 1
      return { outcomes, rows, hadRefusal: refusals.mock.calls.length > 0, wrongQuery }
    }

    const reference = await play(referenceMode, commands)
    if (reference.wrongQuery !== null) return `A query differs.\n${reference.wrongQuery}\nrows: ${textOf(reference.rows)}`
    const all = [...commands.keys()]
    const committed = all.filter((index) => isCommitted(reference.outcomes[index]))
    const refused = all.filter((index) => isRefused(reference.outcomes[index]))
    counts.committed += committed.length
    counts.refused += refused.length
    const withOneRefused = refused.slice(0, hasLists ? 0 : refusedReplaysMax).map((extra) => [...committed, extra].sort((a, b) => a - b))
    const subsets = [committed, ...withOneRefused].filter(({ length }) => length < all.length)
    const replays: (readonly [Mode, number[]])[] = [
      [hasLists ? 'direct' : 'alone', all],
      ...[...subsets, all].map((subset) => ['batched', subset] as const),
    ]

    for (const [mode, indexes] of replays) {
      const list = indexes.map((index) => commands[index] as Submission)
      const expected = indexes.map((index) => reference.outcomes[index])
      const { outcomes, rows, hadRefusal } = await play(mode, list)
      const agreements = list.map((each, place) => agrees(outcomes[place], expected[place], each))
      const isWronglyRefused = hadRefusal && !expected.some(isRefused)
      if (!agreements.includes(false) && isDeepStrictEqual(rows, reference.rows) && !isWronglyRefused) continue
      return [
        `'${mode}' ${isWronglyRefused ? 'sent a statement that the database refused' : `differs from '${referenceMode}'`}.`,
        ...inserts.map((call) => `initial ${textOf(call)}`),
        ...list.flatMap(({ name, calls }, place) => [
          `${name}: ${expected[place]}${agreements[place] ? '' : `, BUT ${mode.toUpperCase()}: ${outcomes[place]}`}`,
          ...calls.map((call) => `    ${textOf(call)}`),
        ]),
        `rows ${referenceMode}: ${textOf(reference.rows)}`,
        `rows ${mode}: ${textOf(rows)}`,
      ].join('\n')
    }
    return null
  }

  return {
    counts,
    differenceAt: (seed: number): Promise<string | null> => differenceIn(scenarioOf(schema, seed)),
    /** Describes the difference of a seed, after removing the commands, calls and rows that the difference does not need. */
    smallestDifferenceAt: (seed: number): Promise<string | null> => shrink(scenarioOf(schema, seed), differenceIn),
  }
}

interface Options {
  readonly names?: readonly SchemaName[]
  /** The number of fixed seeds for a schema of lists, if it differs from that of the other schemas. */
  readonly listSeeds?: number
  /** Creates a database in another time zone than UTC, for a schema that has a `timeZone`. */
  readonly createInZone?: CreateDatabase
}

/**
 * Defines a test for each schema, which runs `seedsByDefault` fixed seeds. With HEADRACE_SEEDS=n, each test instead
 * runs n seeds, starting at the seed of the test run. With n = 1, a failing scenario is also shrunk.
 */
export function differentialOn(engine: Engine, seedsByDefault: number, file: string, options: Options = {}): void {
  const { names = schemaNames, listSeeds = seedsByDefault, createInZone } = options
  const configuredCount = process.env['HEADRACE_SEEDS']
  for (const name of names) {
    const hasLists = name in listSchemas
    const count = Number(configuredCount ?? (hasLists ? listSeeds : seedsByDefault))
    it(`with ${name}`, { timeout: 200_000 + count * 10_000 }, async () => {
      const { differenceAt, smallestDifferenceAt, counts } = await startDifferential(engine, name, createInZone)
      // The seed also selects which actions a scenario uses, so each schema starts at a different seed.
      const first = configuredCount === undefined ? 1 + 1000 * schemaNames.indexOf(name) : testSeed
      const isOnlyRepeated = configuredCount === '1'
      // Some seeds produce no command that the database refuses, or no read from memory, so a few extra seeds may be needed.
      const isCovered = (): boolean => (hasLists ? counts.merged >= count * mergedReadsMin : counts.refused > 0)
      const needsMore = (seed: number): boolean => !isOnlyRepeated && !isCovered() && seed < first + count + extraSeedsMax
      for (let seed = first; seed < first + count || needsMore(seed); seed++) {
        const difference = await differenceAt(seed)
        if (difference === null) continue
        const repeat = `To repeat and shrink: HEADRACE_SEED=${seed} HEADRACE_SEEDS=1 npm test -- ${file} -t '${engine} .*${name}'`
        expect.fail(`Seed ${seed}: ${(isOnlyRepeated && (await smallestDifferenceAt(seed))) || difference}\n${repeat}`)
      }
      if (isOnlyRepeated) return
      if (configuredCount !== undefined) console.log(`${engine}, ${name}: ${textOf(counts)}`)
      // Not every batch commits as a whole, because some failures make Headrace split a batch.
      expect(counts.wholeBatches).toBeGreaterThan(count / 2)
      expect(counts.committed).toBeGreaterThan(count)
      expect(isCovered(), textOf(counts)).toBe(true)
    })
  }
}
