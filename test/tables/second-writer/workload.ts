/**
 * Generates the transactions of a seed, and the turns in which the writers send their statements.
 *
 * A missing row cannot be locked, so arbitrary transactions would show the anomalies that docs/start/tables.md names. Each
 * row therefore belongs to a family, whose rule excludes these anomalies. Every history must then be serializable.
 *
 *   rooms     The two rooms exist at every commit, and transfers keep the sum of their amounts at `roomsTotal`.
 *   guarded   Any step is allowed, after a `get` of the row's room. Only SQL programs write the read-only table.
 *   dwindling Rows are changed, replaced and deleted, but a missing row stays missing.
 *   growing   Each step creates its row if the row is missing, so the primary key reveals a conflict.
 *   receding  Rows only leave their list, or move towards its end. So the start of the list stays as it is while it is locked.
 */
import { createRandom, type Random } from '../../../src/std/random.ts'
import { type Action, type Item, itemTables, type Step, type TableName, type Transaction, type Writer } from './transactions.ts'

export const roomsTotal = 100

const changes: readonly Action[] = ['get', 'find', 'add', 'update', 'delete', 'raise', 'take', 'replace']
const creations: readonly Action[] = ['credit', 'open', 'renew', 'upsert', 'upsertAdd', 'overwrite']
const listActions: readonly Action[] = ['lowest', 'pop', 'claim', 'postpone', 'range', 'twoPages']

/** The groups of each family's rows, and the actions that its rule allows. The number of a guarded group is its room. */
const families = {
  rooms: { groups: [0], actions: ['get', 'find', 'transfer', 'transfer', 'replace'] },
  guarded: { groups: [1, 1, 1, 2], actions: [...changes, ...creations, 'find', 'find', 'move', 'glance', 'glance', 'ensure'] },
  dwindling: { groups: [3], actions: [...changes, 'replace', 'replace'] },
  growing: { groups: [4], actions: [...creations, 'credit', 'credit', 'ensure'] },
  receding: { groups: [5], actions: [...listActions, 'lowest', 'postpone', 'add', 'raise', 'replace', 'delete', 'leave'] },
} satisfies Record<string, { groups: number[]; actions: Action[] }>

interface Theme {
  readonly name: string
  readonly families: readonly (keyof typeof families)[]
  /** Replaces the actions of the families. */
  readonly actions?: readonly Action[]
  /** Replaces the actions for the writer 'app'. An insert that the database refuses would rerun the batch, and hide an outdated read. */
  readonly appActions?: readonly Action[]
  /** The probability that a command also declares `databases`. */
  readonly withSql?: number
  /** The probability that handlers exceed their timeout in a round. */
  readonly timeouts?: number
  readonly hasQueries?: boolean
  /** If true, most transactions make the same step on a row that no other writer uses, and on a shared row. */
  readonly hasPairs?: boolean
  readonly countsVisits?: boolean
}

/** Most themes are narrow, because a fault needs several similar steps to meet on one row. */
const rowThemes: readonly Theme[] = [
  { name: 'hot rows', families: ['dwindling'], actions: ['raise', 'take', 'get', 'add'], timeouts: 0.7 },
  {
    name: 'parent locks',
    families: ['guarded'],
    actions: ['upsertAdd', 'open', 'move', 'find'],
    appActions: ['find', 'find', 'get', 'glance', 'add'],
    countsVisits: true,
  },
  {
    name: 'missing rows',
    families: ['growing'],
    actions: [...creations, ...Array<Action>(8).fill('credit')],
    withSql: 0.4,
    hasPairs: true,
  },
  { name: 'replaced rows', families: ['dwindling'], actions: [...changes, 'replace', 'replace', 'replace', 'add'], withSql: 0.1 },
  { name: 'tables and SQL', families: ['guarded', 'growing'], withSql: 0.8 },
  { name: 'queries', families: ['rooms', 'rooms', 'growing'], hasQueries: true },
  { name: 'only tables', families: ['rooms', 'guarded', 'dwindling', 'growing'], timeouts: 0.1 },
  { name: 'everything', families: ['rooms', 'guarded', 'dwindling', 'growing'], withSql: 0.2, timeouts: 0.2, hasQueries: true },
]

const guardedLists: readonly Action[] = [...listActions, 'count', 'count', 'open', 'upsert', 'upsertAdd', 'update', 'move', 'delete']

/** The themes with conditions, orders, limits and counts. */
const listThemes: readonly Theme[] = [
  { name: 'lists without a parent', families: ['receding'], withSql: 0.15 },
  {
    name: 'lists under parent locks',
    families: ['guarded'],
    actions: ['upsertAdd', 'upsert', 'open', 'move', 'pop', 'count'],
    appActions: ['lowest', 'count', 'count', 'range', 'postpone', 'add'],
    countsVisits: true,
  },
  { name: 'moving rows', families: ['receding'], actions: ['postpone', 'postpone', 'replace', 'pop', 'claim'], appActions: listActions },
  { name: 'lists and SQL', families: ['guarded'], actions: guardedLists, withSql: 0.3, timeouts: 0.1 },
]

const themeSets = { rows: rowThemes, lists: listThemes }
export type ThemeSet = keyof typeof themeSets

export type Actor = Writer | 'query'
export type Rows = Readonly<Partial<Record<TableName, readonly Item[]>>>

export interface Round {
  /** The rows that replace all rows before the round, or null if the round continues with the rows of the last round. */
  readonly reset: Rows | null
  readonly transactions: readonly Transaction[]
  /** Each turn lets one actor send this many statements on the tables. After the last turn, all actors run freely. */
  readonly turns: readonly (readonly [Actor, number])[]
  /** If true, the first wait for a lock skips the remaining turns, so that the lock's holder commits during the wait. */
  readonly endsAtLockWait: boolean
}

export interface Scenario {
  readonly theme: Theme
  readonly tables: readonly TableName[]
  readonly rounds: readonly Round[]
}

const roundCount = 6
const ownIds = { app: 42, other: 43, program: 44 }
const some = <T>(random: Random, items: readonly T[], min: number, max: number): T[] =>
  random.shuffle(items).slice(0, random.between(min, max))

export function scenarioOf(seed: number, hasPartitions: boolean, themeSet: ThemeSet): Scenario {
  const random = createRandom(seed)
  const hasLists = themeSet === 'lists'
  const groupSize = hasLists ? 5 : 2
  const idsOf = (group: number): number[] => (group === 0 ? [1, 2] : Array.from({ length: groupSize }, (_, index) => group * 10 + index))
  const themes = themeSets[themeSet]
  const theme = themes[seed % themes.length] as Theme
  const written = some(random, ['plain', ...itemTables] as const, 1, random.pick([1, 1, 2]))
  const hasReadOnly = theme.families.includes('guarded') && random.chance(0.3)
  const tables = [...new Set<TableName>(['room', ...written, ...(hasReadOnly ? ['read_only' as const] : [])])]
  const chosen = theme.families.map((name) => ({ name, actions: theme.actions ?? some(random, families[name].actions, 3, 10) }))

  function stepOf(writer: Writer, isCommand: boolean, withSql: boolean): Step<Action> {
    const { name, actions } = random.pick(chosen)
    const group = random.pick(families[name].groups)
    const isGuarded = name === 'guarded'
    const table = name === 'rooms' ? 'room' : isGuarded && hasReadOnly && random.chance(0.5) ? 'read_only' : random.pick(written)
    const action =
      table === 'read_only' && isCommand
        ? random.pick<Action>(hasLists ? ['lowest', 'range', 'count'] : ['get', 'find', 'glance'])
        : random.pick((writer === 'app' && theme.appActions) || actions)
    const id = idsOf(group)[random.zipf(groupSize)] as number
    const amount = name === 'rooms' && action === 'replace' ? 0 : random.between(1, 9)
    const mayEnsure = action === 'ensure' || action === 'credit'
    return {
      action:
        withSql && mayEnsure && amount % 3 === 0 ? 'ensureCredit' : action === 'ensure' && isCommand && !withSql ? 'upsertAdd' : action,
      table,
      group,
      id,
      amount,
      isGuarded: isGuarded && action !== 'glance',
      countsVisit: theme.countsVisits === true && action !== 'glance',
      glancesFirst: isGuarded && isCommand && random.chance(0.4),
      // A handler's own SQL has only the engine's isolation, so it would not protect a missing row that `tables` has read.
      sqlCalls: withSql && name !== 'growing' ? some(random, [0, 1, 2], 0, 2) : [],
    }
  }

  function transactionOf(writer: Writer, timeouts: 'none' | 'some' | 'all'): Transaction {
    const isCommand = writer === 'app' || (writer === 'other' && hasPartitions)
    const withSql = isCommand && random.chance(theme.withSql ?? 0)
    const drawn = Array.from({ length: random.between(1, 3) }, () => stepOf(writer, isCommand, withSql))
    const [first] = drawn as [Step<Action>]
    const steps = theme.hasPairs && random.chance(0.7) ? [ownIds[writer], first.id].map((id) => ({ ...first, id })) : drawn
    if (!isCommand) return { writer, key: 0, steps, form: 'program', pace: 'fast', isParallel: false }
    const isLate = timeouts === 'all' || (timeouts === 'some' && random.chance(0.4))
    const latePaces = timeouts === 'all' ? (['stalls first'] as const) : (['stalls first', 'stalls last', 'hangs'] as const)
    const pace = isLate ? random.pick(latePaces) : random.chance(0.03) ? 'throws' : random.chance(0.15) ? 'slow' : 'fast'
    // The model runs the steps in order, so only steps on different rows may run in parallel.
    const footprints = new Set(
      steps.map(({ table, group, id, countsVisit }) => (countsVisit ? group : `${table} ${group === 4 ? id : group}`)),
    )
    const isParallel = footprints.size === steps.length && random.chance(0.6)
    return { writer, key: random.int(2), steps, form: withSql ? 'mixed' : 'tables', pace, isParallel }
  }

  function rowsOf(table: TableName): Item[] {
    if (table === 'room') return idsOf(0).map((id) => ({ id, grp: 0, n: roomsTotal / 2, edits: 0 }))
    const rowsIn = (grp: number, share: number): Item[] =>
      idsOf(grp).flatMap((id) => (random.chance(share) ? [{ id, grp, n: random.between(5, 30), edits: 0 }] : []))
    if (hasLists) return [...rowsIn(1, 0.5), ...rowsIn(2, 0.5), ...rowsIn(5, 1)]
    return [...rowsIn(1, 0.2), ...rowsIn(2, 0.5), ...rowsIn(3, 1), ...rowsIn(4, 0.1)]
  }

  function roundOf(index: number): Round {
    const others = random.pick<Writer[]>([['other'], ['program'], ['other', 'program']])
    const timeouts = random.chance(theme.timeouts ?? 0) ? random.pick(['some', 'all', 'all'] as const) : 'none'
    const transactions = [
      ...Array.from({ length: random.between(1, theme.hasPairs ? 2 : 5) }, () => transactionOf('app', timeouts)),
      ...others.flatMap((writer) => Array.from({ length: random.between(1, 2) }, () => transactionOf(writer, 'none'))),
    ]
    const actors: Actor[] = ['app', ...others, ...(theme.hasQueries ? ['query' as const] : [])]
    const turns = [...random.shuffle(actors), ...random.shuffle(actors)].map(
      (actor) => [actor, random.pick([1, 1, 1, 2, 3, 5, 99, 99])] as const,
    )
    const reset = index === 0 || random.chance(0.7) ? Object.fromEntries(tables.map((table) => [table, rowsOf(table)])) : null
    return { reset, transactions, turns, endsAtLockWait: random.chance(0.6) }
  }

  return { theme, tables, rounds: Array.from({ length: roundCount }, (_, index) => roundOf(index)) }
}
