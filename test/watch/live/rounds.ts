/**
 * Generates the input of the property test. A *program* is the list of reads of one live result. A *round* is a few
 * commands that are submitted at once. The calls and most schemas are those of the differential test in test/tables.
 */
import type { SqlValue } from '../../../src/databases/contract.ts'
import { createRandom, type Random } from '../../../src/std/random.ts'
import type { Engine } from '../../support/tables.ts'
import { type Call, isRead, Seen } from '../../tables/interpreter.ts'
import { listSchemas } from '../../tables/list-schemas.ts'
import { scenarioOf } from '../../tables/scenario.ts'
import { byEngine, type Choices, type Declaration, type Schema, schemas, trigger } from '../../tables/schemas.ts'
import { readsOf } from '../../tables/selections.ts'

export interface LiveSchema extends Schema {
  /** For each table, the other tables that its triggers change. */
  readonly triggersWrite?: Readonly<Record<string, readonly string[]>>
  /** For each table, the values of the columns that only the database sets. */
  readonly computed?: Readonly<Record<string, Choices>>
}

const small = [0, 1, 2, 3]

export const liveSchemas = {
  ...schemas,
  ...listSchemas,
  'rounding, defaults and generated columns': (engine) => ({
    ...schemas['rounding, defaults and generated columns'](engine),
    computed: { item: { twice: [0, 2, 4, 6] } },
  }),
  'numbered rows': (engine) => ({ ...schemas['numbered rows'](engine), computed: { line: { seq: [1, 2, 3, 10] } } }),
  triggers: (engine) => ({
    ...schemas.triggers(engine),
    triggersWrite: { line: ['total', 'audit'] },
    computed: { page: { version: small } },
  }),
  'triggers that move rows': (engine) => {
    const of = byEngine(engine)
    const moved = { key: ['id'], values: { id: [1, 2, 3, 4], n: small, grp: small }, amounts: { n: [1, -1] } }
    const regroup = (name: string): string[] =>
      ['insert', 'update'].flatMap((event) =>
        engine === 'sqlite'
          ? trigger(engine, `${name}_${event}`, `after ${event} on ${name}`, `update ${name} set grp = new.n where id = new.id`)
          : trigger(engine, `${name}_${event}`, `before ${event} on ${name}`, `${of('', '', 'set ')}new.grp = new.n`),
      )
    return {
      statements: [
        ...['declared', 'undeclared'].flatMap((name) => [
          `create table ${name} (id integer primary key, n integer default 0, grp integer default 1)`,
          ...regroup(name),
        ]),
      ],
      tables: { declared: { ...moved, triggersSet: ['grp'] }, undeclared: moved },
      triggersWrite: { undeclared: ['undeclared'] },
    }
  },
} satisfies Record<string, (engine: Engine) => LiveSchema>

export type SchemaName = keyof typeof liveSchemas

/** 'alone' declares a database beside its tables. 'sql' and 'decide' write with SQL, and 'decide' has `load`, `decide` and `save`. */
export const forms = ['batched', 'alone', 'sql', 'decide'] as const

export interface Submission {
  readonly form: (typeof forms)[number]
  /** If true, the command has a truthful `writes`. */
  readonly listsWrites: boolean
  readonly isRejected: boolean
  readonly calls: readonly Call[]
}

/** A new result, whose first load stops after `afterCalls` reads until the commands of its round are acknowledged. */
export interface Hold {
  readonly program: readonly Call[]
  readonly afterCalls: number
  readonly isWatched: boolean
}

interface Round {
  readonly commands: readonly Submission[]
  readonly hold: Hold | null
  /** If true, the watchers must arrive at the truth before the next round. */
  readonly awaitsWatchers: boolean
}

const programsPerSeed = 14

export function roundsOf(schema: LiveSchema, seed: number) {
  const { initial, commands } = scenarioOf(schema, seed)
  const random = createRandom(seed).fork('live')
  const written = new Set(commands.flatMap(({ calls }) => calls.map(({ table }) => table)))
  const readable = Object.entries(schema.tables).filter(([name, { key, isList }]) => key.length > 0 && (!isList || written.has(name)))
  const known = [...initial, ...commands.flatMap(({ calls }) => calls)]
  const nextRead = (isDependent: boolean): Call => {
    const [name, declaration] = random.pick(readable)
    const values = { ...declaration.values, ...schema.computed?.[name] }
    const calls = known.filter(({ table }) => table === name)
    return readOf(random, name, { ...declaration, values }, calls, isDependent)
  }
  const nextProgram = (): Call[] => Array.from({ length: random.pick([1, 1, 1, 2, 3]) }, (_, index) => nextRead(index > 0))

  // A blind write, or a command with SQL, invalidates so much that it would hide a missing tag in the same batch.
  const readFirstShare = random.pick([0, 0.7, 1, 1])
  const batchedShare = random.pick([0.3, 0.8, 1])
  const withRead = (call: Call): Call[] =>
    ['update', 'add', 'upsert', 'delete'].includes(call.action) && random.chance(readFirstShare)
      ? [{ action: 'get', table: call.table, key: call.key, uses: [] }, call]
      : [call]
  const pending = commands.map(
    ({ calls }): Submission => ({
      form: random.chance(batchedShare) ? 'batched' : random.pick(['alone', 'alone', 'sql', 'decide'] as const),
      listsWrites: random.chance(0.7),
      isRejected: random.chance(0.1),
      calls: calls.flatMap(withRead),
    }),
  )
  const rounds: Round[] = []
  while (pending.length > 0) {
    const program = nextProgram()
    const hold = { program, afterCalls: random.between(1, program.length), isWatched: random.chance(0.3) }
    rounds.push({
      commands: pending.splice(0, random.pick([1, 1, 1, 2, 4])),
      hold: random.chance(0.5) ? hold : null,
      awaitsWatchers: pending.length === 0 || random.chance(0.15),
    })
  }
  return { initial, programs: Array.from({ length: programsPerSeed }, nextProgram), rounds }
}

/** Prefers the columns and values of the scenario's `calls`, so that the writes change the result. */
function readOf(random: Random, table: string, declaration: Declaration, calls: readonly Call[], isDependent: boolean): Call {
  const { key, values, isList } = declaration
  // PostgreSQL and MySQL compare JSON differently.
  const comparable = Object.keys(values).filter((column) => column !== 'doc')
  const kind = random.pick(['get', 'equal', 'equal', 'equal', 'selection', 'repeat'])
  const reads = calls.filter(isRead)
  if (kind === 'repeat' && reads.length > 0) return { ...random.pick(reads), isAwaitedLater: false }
  if (kind === 'selection') return readsOf(random, table, declaration, comparable)()

  const example = calls.length === 0 ? undefined : random.pick(calls)
  const given = { ...example?.values, ...example?.key }
  const drawn = (column: string): SqlValue => random.pick((values[column] ?? [1]).filter((each) => each !== null))
  const operandOf = (column: string) => {
    if (isDependent && random.chance(0.6)) return new Seen(drawn(column))
    return isList === true && key.includes(column) ? (given[column] ?? drawn(column)) : drawn(column)
  }
  if (kind === 'get') return { action: 'get', table, key: Object.fromEntries(key.map((column) => [column, operandOf(column)])) }
  const used = comparable.filter((column) => column in given)
  const columns = random.shuffle(used.length > 0 && random.chance(0.7) ? used : comparable).slice(0, random.pick([1, 1, 2]))
  const conditions = columns.map((column) =>
    random.chance(0.25) ? ([column, 'in', [operandOf(column), operandOf(column)]] as const) : ([column, 'is', operandOf(column)] as const),
  )
  return { action: random.pick(['select', 'select', 'count']), table, key: {}, selection: { conditions } }
}
