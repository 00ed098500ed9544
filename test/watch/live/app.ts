/** The app of the property test. It has a command for each form, with and without `writes`, and runs each program live and uncached. */
import { z } from 'zod'
import type { Database, Row, SqlValue } from '../../../src/databases/contract.ts'
import { type AnyCommand, accept, command, defineApp, query, reject, table } from '../../../src/entries/index.ts'
import { startForTest, temporaryFolder } from '../../support/apps.ts'
import { type Engine, openDatabase } from '../../support/tables.ts'
import { type Call, derived, type Handles, interpret, Seen, type Value } from '../../tables/interpreter.ts'
import { forms, type LiveSchema, type Submission } from './rounds.ts'

interface Program {
  readonly calls: readonly Call[]
  /** The next live load waits for `release` after this many calls. */
  hold?: { readonly afterCalls: number; readonly onHeld: () => void; readonly release: Promise<void> } | undefined
}

export interface Loaded {
  /** Counts the live loads of the app, in the order in which they began. */
  readonly serial: number
  readonly text: string
}

export async function startLiveApp(engine: Engine, schema: LiveSchema) {
  const { handle, runExternal } = await openDatabase(engine, 'create table if not exists unused (n integer)')
  for (const statement of [...schema.statements, ...indexesOf(schema)]) await runExternal(statement)
  const declarations = Object.entries(schema.tables)
  const tables = Object.fromEntries(
    declarations.map(([name, { table: stored = name, key, triggersSet }]) => {
      const keyless = table<Row>(handle, stored, { triggersSet })
      return [name, key.length === 0 ? keyless : keyless.key(...(key as [string]))]
    }),
  )
  const storedName = (name: string): string => schema.tables[name]?.table ?? name
  const databases = { db: handle }

  // The calls contain values that JSON cannot represent, so an input is an index into one of these lists.
  const submissions: Submission[] = []
  const programs: Program[] = []
  const submitted = (index: number): Submission => submissions[index] as Submission
  const common = { input: z.int(), key: (index: number) => index, retries: 0, constraints: { '*': 'violation' } }
  const decisionOf = (index: number) => (submitted(index).isRejected ? reject('rejected') : accept())
  const runTables = async ({ input, tables }: { input: number; tables: unknown }) => {
    const decision = await interpret(submitted(input).calls, tables as Handles)
    return decision.accepted ? decisionOf(input) : decision
  }
  const runSql = async (db: Database, index: number): Promise<void> => {
    for (const call of submitted(index).calls) await writeWithSql(db, storedName(call.table), call)
  }

  /** A command with SQL writes one table, so that its `writes` can leave out the others. */
  const nameOf = (form: Submission['form'], listsWrites: boolean, table: string): string =>
    `${form}.${listsWrites ? (form === 'sql' || form === 'decide' ? table.toLowerCase() : 'listed') : 'unlisted'}`
  function commandOf(form: Submission['form'], listsWrites: boolean, target: string): AnyCommand {
    const name = nameOf(form, listsWrites, target)
    const listing = (names: readonly string[]) => (listsWrites ? { writes: names.map((each) => table(handle, each)) } : {})
    const byTriggers = listing(Object.values(schema.triggersWrite ?? {}).flat())
    if (form === 'batched') return command(name, { ...common, ...byTriggers, tables, run: runTables })
    if (form === 'alone') return command(name, { ...common, ...byTriggers, tables, databases, run: runTables })
    const withSql = { ...common, ...listing([storedName(target), ...(schema.triggersWrite?.[target] ?? [])]), databases }
    if (form === 'sql')
      return command(name, { ...withSql, run: ({ input, databases: { db } }) => runSql(db, input).then(() => decisionOf(input)) })
    return command(name, {
      ...withSql,
      load: () => null,
      decide: (_, index) => decisionOf(index),
      async save(_, accepted, { db }) {
        for (const { input } of accepted) await runSql(db, input)
      },
    })
  }
  const all = forms.flatMap((form) => [false, true].flatMap((lists) => declarations.map(([name]) => commandOf(form, lists, name))))
  const commands = new Map(all.map((each) => [each.name, each]))
  const clear = command('clear', {
    ...common,
    databases,
    async run({ databases: { db } }) {
      const deletes = declarations.toReversed().map(([name]) => `delete from ${storedName(name)}`)
      for (const sql of [schema.beforeDelete ?? [], deletes].flat()) await db.run({ sql, params: [] })
      return accept()
    },
  })

  const readable = Object.fromEntries(Object.entries(tables).filter(([, { keyColumns }]) => keyColumns.length > 0))
  const counts = { loads: 0 }
  const fresh = query('fresh', { input: z.int(), tables: readable, load: (index, sources) => read(programs[index]?.calls ?? [], sources) })
  const live = query('live', {
    input: z.int(),
    tables: readable,
    live: true,
    // A result that expires would hide a missing invalidation.
    ttlMs: 3_600_000,
    async load(index, sources): Promise<Loaded> {
      const program = programs[index] as Program
      const { calls, hold } = program
      const serial = ++counts.loads
      program.hold = undefined
      if (hold !== undefined) {
        await read(calls.slice(0, hold.afterCalls), sources)
        hold.onHeld()
        await hold.release
      }
      return { serial, text: await read(calls, sources) }
    },
  })
  const app = await startForTest(
    defineApp({
      name: 'live',
      dataDir: temporaryFolder(),
      commands: [...commands.values(), clear],
      queries: [fresh, live],
      queryTimeoutMs: 30_000,
      handlerTimeoutMs: 30_000,
    }),
  )
  return {
    counts,
    clear: () => app.submit(clear, 0),
    submit(submission: Submission) {
      const { form, listsWrites, calls } = submission
      const target = (calls.at(-1) as Call).table
      const own = form === 'sql' || form === 'decide' ? calls.filter(({ table }) => table === target) : calls
      return app.submit(
        commands.get(nameOf(form, listsWrites, target)) as typeof clear,
        submissions.push({ ...submission, calls: own }) - 1,
      )
    },
    add(program: Program) {
      const index = programs.push(program) - 1
      return {
        calls: program.calls,
        fresh: () => app.query(fresh, index),
        live: () => app.query(live, index),
        watch: () => app.watch(live, index),
      }
    },
  }
}

/** A read may be refused for its values. That refusal is a result like any other, because the values may depend on earlier reads. */
const read = (calls: readonly Call[], sources: unknown): Promise<string> =>
  interpret(calls, sources as Handles).then(
    (decision) => String(decision.accepted && decision.result),
    (error) => `refused: ${error.code}`,
  )

/** Only indexed columns have tags. Some columns stay without an index. */
function indexesOf({ tables, computed }: LiveSchema): string[] {
  const columns = Object.entries(tables).flatMap(([name, { table, key, values }]) =>
    Object.keys(table === undefined ? { ...values, ...computed?.[name] } : {})
      .filter((column) => !key.includes(column) && column !== 'doc')
      .map((column) => [name, column]),
  )
  return columns.filter((_, index) => index % 8 !== 6).map(([name, column]) => `create index live_${name}_${column} on ${name} (${column})`)
}

const plain = (value: Value): SqlValue => (value === derived ? 1 : value instanceof Seen ? value.otherwise : value)

/** Makes a write of the same kind as the call with SQL. Ignores reads. */
async function writeWithSql(db: Database, table: string, { action, key, values = {} }: Call): Promise<void> {
  const [keys, columns] = [Object.keys(key), Object.keys(values)]
  const params = Object.values(action === 'delete' ? key : { ...values, ...key }).map(plain)
  const where = `where ${keys.map((column) => `${column} = ?`).join(' and ')}`
  const set = columns.map((column) => `${column} = ${action === 'add' ? `${column} + ` : ''}?`).join()
  const run = (text: string) => {
    const parts = text.split('?')
    return db.sql(Object.assign(parts, { raw: parts }), ...params)
  }
  if (action === 'insert') await run(`insert into ${table} (${Object.keys({ ...values, ...key })}) values (${params.map(() => '?')})`)
  else if (action === 'delete') await run(`delete from ${table} ${where}`)
  else if (['update', 'add', 'upsert'].includes(action) && columns.length > 0) await run(`update ${table} set ${set} ${where}`)
}
