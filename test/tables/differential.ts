/**
 * Checks that batching does not change the behavior of table commands. The same random commands are applied in three
 * modes, which must produce the same outcomes, the same values read and the same rows:
 *
 *   direct   Each command is committed alone, and each of its calls is one statement. This is the reference.
 *   alone    Each command is committed alone, through the row cache and the write log.
 *   batched  All commands are submitted at once.
 *
 * When the database refuses a write, Headrace splits the batch, which can hide a wrong merge or a wrong order. So the
 * commands that commit are also applied as a separate batch, in which the database must refuse nothing. Then they are
 * applied together with one command that the database refuses.
 */
import { isDeepStrictEqual } from 'node:util'
import { expect, it, vi } from 'vitest'
import { z } from 'zod'
import type { Row } from '../../src/databases/contract.ts'
import { runQuery } from '../../src/databases/sql/table-schema.ts'
import { accept, command, defineApp, type Outcome, table } from '../../src/index.ts'
import { ConstraintViolations } from '../../src/owner/failures/constraint-violations.ts'
import { testSeed } from '../../src/testing/random-seed.ts'
import { afterTest, collectEvents, startForTest, temporaryFolder } from '../support/apps.ts'
import { type Engine, openDatabase } from '../support/tables.ts'
import {
  type Call,
  type CommandName,
  commandsPerScenario,
  type Handles,
  interpret,
  type Submission,
  scenarioOf,
  textOf,
} from './scenario.ts'
import { type Schema, type SchemaName, schemas } from './schemas.ts'

/**
 * The maximum number of refused commands per scenario that are replayed. Each replay combines one refused command with
 * all commands that commit.
 */
const refusedReplaysMax = 3
const extraSeedsMax = 20

interface Result {
  readonly outcomes: readonly string[]
  readonly rows: Readonly<Record<string, readonly string[]>>
  /** True if the database refused a statement, even if all commands committed afterwards. */
  readonly hadRefusal: boolean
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
  return outcome === reference || (calls.length > 1 && isRefused(reference) && !isCommitted(outcome))
}

async function startApp(engine: Engine, schema: Schema) {
  const { handle, runExternal } = await openDatabase(engine, 'create table if not exists unused (n integer)')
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
  const common = {
    input: z.object({ key: z.string(), program: z.int() }),
    key: ({ key }: { key: string }) => key,
    tables,
    retries: 0,
    constraints: { '*': 'violation' },
    run: ({ input, tables }: { input: { program: number }; tables: unknown }) =>
      interpret(programs[input.program] ?? [], tables as Handles),
  }
  const commands = {
    first: command('first', common),
    second: command('second', common),
    direct: command('direct', { ...common, databases: { handle } }),
    // After the database refuses a write, Headrace uses savepoints for that command name. The mode 'alone' has a separate command
    // name, so that it does not affect the batched commands.
    alone: command('alone', common),
  }
  const takeRows = command('take-rows', {
    input: z.object({}),
    key: () => 'shared',
    databases: { handle },
    async run({ databases }) {
      const rows: Record<string, string[]> = {}
      for (const name of names) {
        // On PostgreSQL, read each row as text, because a `Date` would lose the microseconds.
        const found = await runQuery(databases.handle, queries[name] ?? `select ${engine === 'postgres' ? 't::text' : '*'} from ${name} t`)
        rows[name] = name in queries ? found.map(textOf) : found.map(textOf).sort()
      }
      if (schema.beforeDelete !== undefined) await runQuery(databases.handle, schema.beforeDelete)
      for (const name of names.toReversed()) await runQuery(databases.handle, `delete from ${name}`)
      return accept(rows)
    },
  })
  const app = await startForTest(
    defineApp({
      name: 'differential',
      dataDir: temporaryFolder(),
      commands: [...Object.values(commands), takeRows],
      handlerTimeoutMs: 30_000,
    }),
  )
  return {
    submit: ({ name, key, calls }: Submission, as: CommandName | 'alone' = name): Promise<string> =>
      app.submit(commands[as] as typeof commands.first, { key, program: programs.push(calls) - 1 }).then(summaryOf),
    /** Returns all rows, and empties the tables. */
    async takeRows(): Promise<Result['rows']> {
      const outcome = await app.submit(takeRows, {})
      if (outcome.status !== 'committed') throw new Error((await app.deadLetters.get(outcome.position))?.message)
      return outcome.result
    },
  }
}

export async function startDifferential(engine: Engine, schemaName: SchemaName) {
  const schema: Schema = schemas[schemaName](engine)
  const app = await startApp(engine, schema)
  const batches = collectEvents('headrace:batch')
  // Spy on this method, because no diagnostic event reports a refused statement that is rolled back within its batch.
  const refusals = vi.spyOn(ConstraintViolations.prototype, 'guard')
  afterTest(() => refusals.mockRestore())
  const counts = { committed: 0, refused: 0, wholeBatches: 0 }

  /** Runs the scenario of this seed in all modes. Returns a description of the first difference, or null if there is none. */
  async function differenceAt(seed: number): Promise<string | null> {
    const { initial, commands } = scenarioOf(schema, seed)
    const direct = (calls: readonly Call[]): Promise<string> => app.submit({ name: 'direct', key: 'shared', calls })
    const initialOutcomes = await Promise.all(initial.map((call) => direct([call])))
    const inserts = initial.filter((_, index) => isCommitted(initialOutcomes[index]))
    await app.takeRows()

    async function play(mode: 'direct' | 'alone' | 'batched', list: readonly Submission[]): Promise<Result> {
      expect(await direct(inserts)).toBe('committed []')
      batches.length = 0
      refusals.mockClear()
      const outcomes = mode === 'batched' ? await Promise.all(list.map((each) => app.submit(each))) : []
      if (mode !== 'batched') for (const each of list) outcomes.push(await app.submit(each, mode))
      const rows = await app.takeRows()
      if (batches.some((batch) => batch.commands === commandsPerScenario)) counts.wholeBatches += 1
      return { outcomes, rows, hadRefusal: refusals.mock.calls.length > 0 }
    }

    const reference = await play('direct', commands)
    const all = [...commands.keys()]
    const committed = all.filter((index) => isCommitted(reference.outcomes[index]))
    const refused = all.filter((index) => isRefused(reference.outcomes[index]))
    counts.committed += committed.length
    counts.refused += refused.length
    const withOneRefused = refused.slice(0, refusedReplaysMax).map((extra) => [...committed, extra].sort((a, b) => a - b))
    const subsets = [committed, ...withOneRefused].filter(({ length }) => length < all.length)
    const replays = [['alone', all] as const, ...[...subsets, all].map((subset) => ['batched', subset] as const)]

    for (const [mode, indexes] of replays) {
      const list = indexes.map((index) => commands[index] as Submission)
      const expected = indexes.map((index) => reference.outcomes[index])
      const { outcomes, rows, hadRefusal } = await play(mode, list)
      const agreements = list.map((each, place) => agrees(outcomes[place], expected[place], each))
      const isWronglyRefused = hadRefusal && !expected.some(isRefused)
      if (!agreements.includes(false) && isDeepStrictEqual(rows, reference.rows) && !isWronglyRefused) continue
      return [
        `Seed ${seed}: '${mode}' ${isWronglyRefused ? 'sent a statement that the database refused' : "differs from 'direct'"}.`,
        ...inserts.map((call) => `initial ${textOf(call)}`),
        ...list.flatMap(({ name, calls }, place) => [
          `${name}: ${expected[place]}${agreements[place] ? '' : `, BUT ${mode.toUpperCase()}: ${outcomes[place]}`}`,
          ...calls.map((call) => `    ${textOf(call)}`),
        ]),
        `rows direct: ${textOf(reference.rows)}`,
        `rows ${mode}: ${textOf(rows)}`,
      ].join('\n')
    }
    return null
  }
  return { differenceAt, counts }
}

const schemaNames = Object.keys(schemas) as SchemaName[]

/**
 * Defines a test for each schema, which runs `seedsByDefault` fixed seeds. With HEADRACE_SEEDS=n, each test instead
 * runs n seeds, starting at the seed of the test run.
 */
export function differentialOn(engine: Engine, seedsByDefault: number, file: string): void {
  const configuredCount = process.env['HEADRACE_SEEDS']
  const count = Number(configuredCount ?? seedsByDefault)
  it.each(schemaNames)('with %s', { timeout: 200_000 + count * 10_000 }, async (name) => {
    const { differenceAt, counts } = await startDifferential(engine, name)
    // The seed also selects which actions a scenario uses, so each schema starts at a different seed.
    const first = configuredCount === undefined ? 1 + 1000 * schemaNames.indexOf(name) : testSeed
    const isOnlyRepeated = configuredCount === '1'
    // Some seeds produce no command that the database refuses, so a few extra seeds may be needed to test a refusal.
    const needsRefusal = (seed: number): boolean => !isOnlyRepeated && counts.refused === 0 && seed < first + count + extraSeedsMax
    for (let seed = first; seed < first + count || needsRefusal(seed); seed++) {
      const difference = await differenceAt(seed)
      if (difference !== null)
        expect.fail(`${difference}\nTo repeat: HEADRACE_SEED=${seed} HEADRACE_SEEDS=1 npm test -- ${file} -t '${engine} .*${name}'`)
    }
    if (isOnlyRepeated) return
    // Not every batch commits as a whole, because some failures make Headrace split a batch.
    expect(counts.wholeBatches).toBeGreaterThan(count / 2)
    expect(counts.committed).toBeGreaterThan(count)
    expect(counts.refused).toBeGreaterThan(0)
  })
}
