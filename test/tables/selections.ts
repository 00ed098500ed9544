/**
 * Generates the conditions, orders and limits of `find` and `count`, and the commands for a schema of lists. These commands
 * repeat a few reads on a few groups of rows, and write the same groups, so that the row cache has to merge the writes.
 */
import type { SqlValue } from '../../src/databases/contract.ts'
import type { Random } from '../../src/std/random.ts'
import { type Action, type Call, type Operator, Seen, type Selection, type Value, type Values } from './interpreter.ts'
import type { Declaration } from './schemas.ts'

const comparisons: readonly Operator[] = ['gt', 'gte', 'lt', 'lte']
const operatorSets: readonly (readonly Operator[])[] = [
  ...[...comparisons, ...comparisons].map((each) => [each]),
  ['is'],
  ['is'],
  ['not'],
  ['not'],
  ['in'],
  ['in'],
  ['gte', 'lt'],
  ['gt', 'lte'],
  ['gt', 'gte'],
  ['lt', 'not'],
  ['in', 'not'],
]

const equalities = operatorSets.filter((operators) => !operators.some((each) => comparisons.includes(each)))

const some = <T>(random: Random, items: readonly T[], count: number): T[] => random.shuffle(items).slice(0, count)

/** Returns a function that generates similar reads of these columns. The reads differ in some of their values and in their limits. */
export function readsOf(
  random: Random,
  table: string,
  declaration: Declaration,
  columns: readonly string[],
  pageSizes = [1, 2, 3],
): () => Call {
  const { key, values, bounds = {}, unbounded = [], isList, clock } = declaration
  const action = random.pick<Action>(['select', 'select', 'select', 'select', 'select', 'count', 'count', 'page'])
  const seenShare = random.pick([0, 0, 0.5, 1])
  const changeShare = random.pick([0, 0.2, 1])
  // Whether two default times are equal may depend on the clock.
  const isRepeatable = (column: string): boolean => column !== clock?.column || clock.isDistinct
  const boundOf = (column: string): SqlValue =>
    random.pick([...(values[column] ?? []), ...(bounds[column] ?? [])].filter((each) => each !== null))

  function operandOf(column: string, operator: Operator): Value | Value[] {
    const one = (): Value => (random.chance(seenShare) && isRepeatable(column) ? new Seen(boundOf(column)) : boundOf(column))
    if (operator === 'in') return Array.from({ length: random.pick([0, 1, 2, 2, 3, 5]) }, one)
    return !comparisons.includes(operator) && values[column]?.includes(null) && random.chance(0.35) ? null : one()
  }

  const isGrouped = isList === true && random.chance(0.85)
  const filtered = some(random, [...columns, ...(random.chance(0.15) ? key : [])], random.pick([0, 1, 1, 1, 2]))
  const conditions = [...new Set(filtered)]
    .filter((column) => !isGrouped || column !== 'grp')
    .flatMap((column) =>
      random
        .pick(unbounded.includes(column) ? equalities : operatorSets)
        .map((operator) => [column, operator, operandOf(column, operator)] as const),
    )
  const sortable = [...new Set([...columns, ...(random.chance(0.2) ? key : [])])].filter(isRepeatable)
  const ordered = some(random, sortable, random.pick([0, 1, 1, 1, 1, 2, 2])).filter(
    (each) => action !== 'page' || !unbounded.includes(each),
  )
  const order = ordered.length === 0 ? {} : { orderBy: ordered.map((column) => ({ [column]: random.pick(['asc', 'desc'] as const) })) }
  const isLimited = action === 'page' || random.chance(0.75) || (!isGrouped && conditions.length === 0)
  const limits = action === 'page' ? pageSizes : random.pick([[1], [1], [2], [3], [0, 1, 2, 5, 50]])
  const hasCursor = action === 'select' && random.chance(0.2) && !ordered.some((each) => unbounded.includes(each))
  const uses = usedColumns(random, declaration)

  function cursor(): Values {
    const isSeen = random.chance(0.6)
    const drawn = [...ordered, ...key].map((column) => [column, random.pick(values[column] ?? [])] as const)
    return Object.fromEntries(drawn.map(([column, value]) => [column, isSeen ? new Seen(value) : value]))
  }

  return () => {
    const varied: Selection['conditions'] = [
      ...(isGrouped ? [['grp', 'is', random.pick(values['grp'] ?? [])] as const] : []),
      ...conditions
        // Without one of its conditions, a read is wider than the other reads.
        .filter(() => !isGrouped || !random.chance(changeShare / 5))
        .map(
          ([column, operator, operand]) => [column, operator, random.chance(changeShare) ? operandOf(column, operator) : operand] as const,
        ),
    ]
    const options = {
      ...order,
      ...(isLimited && { limit: random.pick(limits) }),
      ...(hasCursor && random.chance(0.8) && { after: cursor() }),
    }
    const selection = { conditions: varied, ...(action !== 'count' && options) }
    // The handler's later writes must not fall between the pages.
    const isAwaitedLater = action !== 'page' && random.chance(0.15)
    return {
      action,
      table,
      key: {},
      selection,
      ...uses,
      ...(isAwaitedLater && { isAwaitedLater }),
      ...(random.chance(0.3) && { takesEnd: true }),
    }
  }
}

function usedColumns(random: Random, { key, values, clock }: Declaration): Pick<Call, 'uses'> {
  if (random.chance(0.5)) return { uses: [...key, 'n'] }
  return clock === undefined ? {} : { uses: Object.keys(values).filter((column) => column !== clock.column) }
}

type Step = 'read' | 'check' | 'get' | 'insert' | 'upsert' | 'update' | 'add' | 'delete' | `${'update' | 'add' | 'delete'} found`

/** The commands of real apps, such as taking the first free row, or placing a bid. 'check' is a read that may end the command. */
const typicalPatterns: readonly (readonly Step[])[] = [
  ['check', 'delete found'],
  ['check', 'update found'],
  ['check', 'add found'],
  ['check', 'update found', 'read'],
  ['check', 'delete found', 'check', 'delete found'],
  ['read', 'insert'],
  ['check', 'insert'],
  ['get', 'read', 'insert', 'update'],
]
const patterns: readonly (readonly Step[])[] = [
  ['read', 'read', 'upsert'],
  ['read', 'read'],
  ['read'],
  ...(['insert', 'upsert', 'update', 'add', 'delete'] as const).flatMap((write): Step[][] => [
    [write, 'read'],
    ['read', write, 'read'],
    ['read', write],
  ]),
]

/** Returns the initial inserts into a list, and a function that generates the calls of one command. */
export function listCommandsOf(random: Random, table: string, declaration: Declaration) {
  const { key, values, amounts = {}, clock } = declaration
  const others = Object.keys(values).filter((column) => !key.includes(column) && column !== 'grp')
  const columns = some(random, others, random.between(1, 3))
  // The largest size exceeds the first read-ahead of a group.
  const size = random.pick([0, 4, 8, 8, 8, 16, 16, 80])
  const pageSizes = [3, 5].map((pages) => Math.ceil((size + 1) / pages))
  const reads = Array.from({ length: random.pick([1, 1, 2, 3]) }, () => readsOf(random, table, declaration, columns, pageSizes))
  const chosen = [...some(random, patterns, random.pick([0, 0, 1, 1, 2, 5])), ...some(random, typicalPatterns, random.between(1, 2))]
  const seenShare = random.pick([0, 0.3])
  const draw = (names: readonly string[], from = values): Record<string, SqlValue> =>
    Object.fromEntries(names.map((column) => [column, random.pick(from[column] ?? [])]))
  const seen = (row: Record<string, SqlValue>, share: number): Values =>
    Object.fromEntries(Object.entries(row).map(([column, value]) => [column, random.chance(share) ? new Seen(value) : value]))

  const keysOf = (rows: Values[], column: string): Values[] =>
    rows.flatMap((row) => [...new Set(values[column])].map((value) => ({ ...row, [column]: value })))
  const unused = random.shuffle(key.reduce(keysOf, [{}]))
  const used: Values[] = []
  function newKey(): Values {
    used.push(unused.pop() ?? draw(key))
    return used.at(-1) as Values
  }
  const anyKey = (): Values => (used.length > 0 && random.chance(0.85) ? random.pick(used) : draw(key))
  const newRow = (): Record<string, SqlValue> =>
    draw(['grp', ...columns].filter((column) => !key.includes(column) && random.chance(column === clock?.column ? 0.3 : 0.95)))
  const change = (): Values => seen(draw([random.pick(key.includes('grp') || random.chance(0.75) ? columns : ['grp'])]), seenShare)
  const summed = (): string =>
    random.pick([...columns.filter((column) => column in amounts), ...(random.chance(0.2) ? ['n'] : [])].concat('n'))

  function callOf(step: Step): Call {
    if (step === 'read') return random.pick(reads)()
    if (step === 'check') return { ...random.pick(reads)(), isAwaitedLater: false, mayStop: true }
    const [action, found] = step.split(' ') as [Action, string?]
    const call = { action, table, key: found === undefined ? anyKey() : seen(draw(key), 1) }
    if (action === 'get') return { ...call, ...usedColumns(random, declaration) }
    if (action === 'insert') return { ...call, key: random.chance(0.95) ? newKey() : call.key, values: seen(newRow(), seenShare) }
    if (action === 'update') return { ...call, values: change() }
    if (action === 'add') return { ...call, values: draw([summed()], amounts) }
    if (action === 'delete') return call
    const add = random.chance(0.4) ? [summed()] : []
    const row = { ...newRow(), ...draw(add, amounts) }
    const insertOnly = Object.keys(row).filter((column) => !add.includes(column) && random.chance(0.3))
    return { ...call, key: random.chance(0.4) ? newKey() : call.key, values: row, options: { add, insertOnly } }
  }

  const initial = Array.from(
    { length: Math.min(size, unused.length - 10) },
    (): Call => ({ action: 'insert', table, key: newKey(), values: newRow() }),
  )
  return { initial, nextCalls: (): Call[] => random.pick(chosen).map(callOf) }
}
