/** Generates random commands for the differential test. A command is a list of table calls (interpreter.ts). */
import { createRandom, type Random } from '../../src/std/random.ts'
import { type Action, type Call, derived, type Values } from './interpreter.ts'
import type { Choices, Declaration, Schema } from './schemas.ts'
import { listCommandsOf, readsOf } from './selections.ts'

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
  const lists = Object.entries(tables).filter(([, { isList }]) => isList === true)
  if (lists.length > 0) return listScenarioOf(random, lists[seed % lists.length] as [string, Declaration])
  const actions = random.chance(0.4) ? random.pick(themes) : Array.from({ length: random.between(2, 11) }, () => random.pick(allActions))
  const focus = random.chance(0.6) ? random.int(1000) : null
  const all = Object.entries(tables)
  const chosen = random.chance(0.4) ? [random.pick(all)] : all
  const callsMax = random.between(1, 4)
  const isMixed = random.chance(0.2)
  // Commands with different names keep their order only if they have the same key.
  const sharesKey = isMixed || random.chance(0.5)
  const rowsPerTable = actions.includes('insert') ? random.int(3) : 5
  const vary = selectionsInPlaceOfFinds(random.fork('selections'), tables)
  return {
    initial: all.flatMap((table) => Array.from({ length: rowsPerTable }, () => callOf(random, table, 'insert', focus))),
    commands: Array.from({ length: commandsPerScenario }, (_, index) => ({
      name: random.pick<CommandName>(isMixed ? ['first', 'first', 'second', 'direct'] : ['first', 'second']),
      key: sharesKey ? 'shared' : String(index),
      calls: Array.from({ length: random.between(1, callsMax) }, () =>
        callOf(random, random.pick(chosen), random.pick(actions), focus),
      ).map(vary),
    })),
  }
}

function listScenarioOf(random: Random, [table, declaration]: [string, Declaration]): Scenario {
  const { initial, nextCalls } = listCommandsOf(random, table, declaration)
  return { initial, commands: Array.from({ length: commandsPerScenario }, () => ({ name: 'first', key: 'shared', calls: nextCalls() })) }
}

/** Returns a function that replaces half of the plain `find` calls by a few reads with conditions, orders and limits. */
function selectionsInPlaceOfFinds(random: Random, tables: Schema['tables']): (call: Call) => Call {
  const reads: Record<string, (() => Call)[]> = {}
  return (call) => {
    if (call.action !== 'find' || random.chance(0.5)) return call
    const declaration = tables[call.table] as Declaration
    reads[call.table] ??= [1, 2].map(() => readsOf(random, call.table, declaration, comparableColumns(declaration)))
    return random.pick(reads[call.table] ?? [])()
  }
}

/** Leaves out the JSON column, because PostgreSQL and MySQL compare JSON differently. */
const comparableColumns = ({ values }: Declaration): string[] => Object.keys(values).filter((column) => column !== 'doc')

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
  const reading = { ...(random.chance(0.4) && { uses: ['n'] }), isAwaitedLater: random.chance(0.2) }
  switch (action) {
    case 'get':
      return { ...call, ...reading }
    case 'find': {
      const columns = random.shuffle(comparableColumns(declaration)).slice(0, random.chance(0.8) ? 1 : 2)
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

/** Removes commands, calls and initial rows from a scenario as long as a difference remains. Returns the last difference. */
export async function shrink(scenario: Scenario, differenceIn: (scenario: Scenario) => Promise<string | null>): Promise<string | null> {
  let smallest = scenario
  let difference: string | null = null
  /** Tries to remove each half of the items, then each quarter, and so on. */
  async function remove<T>(itemsOf: () => readonly T[], without: (isKept: (item: T) => boolean) => Partial<Scenario>): Promise<void> {
    for (let size = 2 ** Math.floor(Math.log2(itemsOf().length)); size >= 1; size /= 2) {
      const items = itemsOf()
      for (let end = items.length; end > 0; end -= size) {
        const removed = items.slice(Math.max(0, end - size), end)
        const smaller = { ...smallest, ...without((item) => !removed.includes(item)) }
        const found = await differenceIn(smaller)
        if (found !== null) [smallest, difference] = [smaller, found]
      }
    }
  }
  await remove(
    () => smallest.commands,
    (isKept) => ({ commands: smallest.commands.filter(isKept) }),
  )
  await remove(
    () => smallest.initial,
    (isKept) => ({ initial: smallest.initial.filter(isKept) }),
  )
  await remove(
    () => smallest.commands.flatMap(({ calls }) => calls),
    (isKept) => ({ commands: smallest.commands.map((each) => ({ ...each, calls: each.calls.filter(isKept) })) }),
  )
  return difference
}
