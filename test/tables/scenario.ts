/** Generates random commands for the differential test. A command is a list of table calls, which a single handler interprets. */
import { inspect } from 'node:util'
import type { Row, SqlValue } from '../../src/databases/contract.ts'
import { accept, type Decision, reject, type TableWriter } from '../../src/index.ts'
import { createRandom, type Random } from '../../src/std/random.ts'
import { type Choices, type Declaration, numberedColumn, type Schema } from './schemas.ts'

/** A placeholder for a number that is derived from the last row read, so that keys and values depend on earlier reads. */
const derived = Symbol('derived')
type Values = Readonly<Record<string, SqlValue | typeof derived>>

type Action = 'get' | 'find' | 'insert' | 'append' | 'upsert' | 'update' | 'add' | 'delete' | 'reject' | 'throw'

export interface Call {
  readonly action: Action
  readonly table: string
  readonly key: Values
  readonly values?: Values
  readonly options?: { readonly add: string[]; readonly insertOnly: string[] }
  /**
   * If true, the handler uses only the column `n` of the rows that it reads. A value that Headrace cannot predict in
   * another column then causes no extra query.
   */
  readonly isNarrow?: boolean
  /** If true, the handler makes its next calls before it awaits this read. */
  readonly isAwaitedLater?: boolean
}

/**
 * The commands 'first' and 'second' are batched. The command 'direct' also declares `databases`, so each of its calls
 * runs as one statement.
 */
export type CommandName = 'first' | 'second' | 'direct'

export interface Submission {
  readonly name: CommandName
  readonly key: string
  readonly calls: readonly Call[]
}

export interface Scenario {
  /** The inserts that create the initial rows. The database refuses some of them. */
  readonly initial: readonly Call[]
  readonly commands: readonly Submission[]
}

export const commandsPerScenario = 16

const writes: readonly Action[] = ['insert', 'upsert', 'update', 'add', 'delete']
const allActions: readonly Action[] = [...writes, 'upsert', 'update', 'add', 'get', 'get', 'get', 'find', 'find', 'reject', 'throw']
const themes: readonly (readonly Action[])[] = [
  ...writes.map((action) => [action]),
  ['insert', 'delete'],
  ['get', 'add', 'add'],
  ['get', 'get', 'find', 'delete'],
  ['find', 'update'],
]

/**
 * Generates the scenario of a seed. Each seed uses only some actions, tables and columns, so that sequences of similar
 * writes occur (swarm testing; Groce et al., 2012).
 */
export function scenarioOf({ tables }: Schema, seed: number): Scenario {
  const random = createRandom(seed)
  const actions = random.chance(0.4) ? random.pick(themes) : Array.from({ length: random.between(2, 11) }, () => random.pick(allActions))
  const focus = random.chance(0.6) ? random.int(1000) : null
  const all = Object.entries(tables)
  const chosen = random.chance(0.4) ? [random.pick(all)] : all
  const callsMax = random.between(1, 4)
  const isMixed = random.chance(0.2)
  // Commands with different names keep their order only if they have the same key.
  const sharesKey = isMixed || random.chance(0.5)
  const rowsPerTable = actions.includes('insert') ? random.int(3) : 5
  return {
    initial: all.flatMap((table) => Array.from({ length: rowsPerTable }, () => callOf(random, table, 'insert', focus))),
    commands: Array.from({ length: commandsPerScenario }, (_, index) => ({
      name: random.pick<CommandName>(isMixed ? ['first', 'first', 'second', 'direct'] : ['first', 'second']),
      key: sharesKey ? 'shared' : String(index),
      calls: Array.from({ length: random.between(1, callsMax) }, () => callOf(random, random.pick(chosen), random.pick(actions), focus)),
    })),
  }
}

function callOf(random: Random, [table, declaration]: [string, Declaration], action: Action, focus: number | null): Call {
  const { values: choices, amounts = {}, required = [] } = declaration
  const draw = (columns: readonly string[], from: Choices = choices): Values => {
    const mayDerive = (column: string): boolean => from === choices && [1, 2].every((value) => from[column]?.includes(value))
    return Object.fromEntries(
      columns.map((column) => [column, mayDerive(column) && random.chance(0.15) ? derived : random.pick(from[column] ?? [])]),
    )
  }
  const oneOf = (from: Choices): string => {
    const columns = Object.keys(from).filter((column) => !declaration.key.includes(column))
    return focus === null ? random.pick(columns) : (columns[focus % columns.length] as string)
  }
  const some = (): string[] => Array.from({ length: random.between(1, 2) }, () => oneOf(choices))
  if (declaration.usesNextId === true) return { action: 'append', table, key: {}, values: draw(some()) }
  if (declaration.key.length === 0) return { action: 'insert', table, key: {}, values: draw(some()) }

  const call = { action, table, key: draw(declaration.key) }
  const reading = { isNarrow: random.chance(0.4), isAwaitedLater: random.chance(0.2) }
  switch (action) {
    case 'get':
      return { ...call, ...reading }
    case 'find': {
      // Leave out the JSON column, because PostgreSQL and MySQL compare JSON differently. Leave out null values, because `find`
      // does not accept them.
      const columns = random.shuffle(Object.keys(choices).filter((column) => column !== 'doc')).slice(0, random.chance(0.8) ? 1 : 2)
      const values = columns.map((column) => [column, random.pick(choices[column]?.filter((value) => value !== null) ?? [])])
      return { action, table, key: {}, values: Object.fromEntries(values), ...reading }
    }
    case 'insert':
      return { ...call, values: draw([...required, ...some()]) }
    case 'update':
      return { ...call, values: draw(some()) }
    case 'add':
      return { ...call, values: draw([oneOf(amounts)], amounts) }
    case 'upsert': {
      const add = random.chance(0.6) ? [oneOf(amounts)] : []
      const set = add.length > 0 && random.chance(0.5) ? [] : [oneOf(choices)].filter((column) => !add.includes(column))
      const options = { add, insertOnly: random.chance(0.3) ? set : [] }
      return { ...call, values: { ...draw([...required, ...set]), ...draw(add, amounts) }, options }
    }
    default:
      return call
  }
}

/** Formats a value on one line, in a form that shows the type of each nested value. */
export const textOf = (value: unknown): string => inspect(value, { depth: null, breakLength: Number.POSITIVE_INFINITY, compact: true })

export type Handles = Readonly<Record<string, TableWriter<Record<string, unknown>, string, Row>>>

/** Executes the calls of a generated command. This is the handler of all commands, and its result lists the rows that it has read. */
export async function interpret(calls: readonly Call[], tables: Handles): Promise<Decision> {
  const reads: [Call, Promise<unknown>][] = []
  let last: Readonly<Record<string, unknown>> | null = null
  const resolved = (values: Values = {}): Row =>
    Object.fromEntries(
      Object.entries(values).map(([column, value]) => [column, value === derived ? (Math.abs(Number(last?.['n'] ?? 0)) % 3) + 1 : value]),
    )
  const finishReads = () => Promise.all(reads.map(([, read]) => read))
  for (const call of calls) {
    const { action } = call
    const table = tables[call.table] as Handles[string]
    const [keyColumns, values] = [resolved(call.key), resolved(call.values)]
    const key = Object.keys(keyColumns).length === 1 ? Object.values(keyColumns)[0] : keyColumns
    if (action === 'get' || action === 'find') {
      const read = action === 'get' ? table.get(key) : table.find(values as never)
      reads.push([call, read])
      if (call.isAwaitedLater === true) read.catch(() => undefined)
      else last = [await read].flat()[0] ?? null
    } else if (action === 'reject' || action === 'throw') {
      await finishReads()
      if (action === 'reject' && last === null) return reject('rejected')
      if (action === 'throw' && last?.['n'] !== 0) throw new Error('The handler throws on purpose.')
    } else if (action === 'append') table.insert({ ...values, [numberedColumn]: (await table.nextId()) as number })
    else if (action === 'insert') table.insert({ ...values, ...keyColumns })
    else if (action === 'upsert') table.upsert({ ...values, ...keyColumns }, call.options as never)
    else if (action === 'delete') table.delete(key)
    else table[action](key, values as never)
  }
  const results = await finishReads()
  return accept(textOf(reads.map(([call], index) => [results[index] ?? []].flat().map((row) => viewOf(row as Row, call)))))
}

function viewOf(row: Row, { isNarrow }: Call): unknown {
  if (isNarrow === true) return row['n']
  return numberedColumn in row ? { ...row, [numberedColumn]: typeof row[numberedColumn] } : { ...row }
}
