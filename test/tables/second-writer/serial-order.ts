/** The oracle. It runs the transactions of a round one at a time on rows in memory, and searches for an order that explains the history. */
import { type Item, type NewItem, runSteps, type Store, type TableName, type Transaction, type Where } from './transactions.ts'
import type { Rows } from './workload.ts'

/** A transaction that failed as its pace demands. It must have no effect. */
export const failed = 'failed'
export const outcomeOf = (result: string | null): string => (result === null ? 'rejected' : `committed ${result}`)

export interface Finished extends Transaction {
  readonly outcome: string
}

export const stateText = (rows: Rows): string =>
  Object.entries(rows)
    .map(
      ([table, items]) =>
        `${table} ${items.map(({ id, grp, n, edits }) => `${id}:${n}${edits > 0 ? `~${edits}` : ''}${grp < 0 ? '(moved)' : ''}`)}`,
    )
    .join('; ')

function memoryStore(rows: Partial<Record<TableName, readonly Item[]>>, table: TableName): Store {
  const all = (): readonly Item[] => rows[table] ?? []
  const get = (id: number): Item | null => all().find((row) => row.id === id) ?? null
  const without = (id: number): Item[] => all().filter((row) => row.id !== id)
  const put = (row: Item): void => {
    rows[table] = [...without(row.id), row].sort((a, b) => a.id - b.id)
  }
  const insert = (row: NewItem): void => put({ ...row, edits: 0 })
  function update(id: number, values: Partial<Item>): void {
    const row = get(id)
    if (row !== null) put({ ...row, ...values, edits: row.edits + Number(table === 'triggered' || table === 'promised') })
  }
  const sum = (id: number, n: number): number => (get(id)?.n ?? 0) + n
  const matching = ({ grp, n }: Where): Item[] => all().filter((row) => row.grp === grp && (n === undefined || row.n < n.lt))
  const compare = (a: Item, b: Item): number => a.n - b.n || a.id - b.id
  return {
    get: async (id) => get(id),
    async find(where, options) {
      if (options === undefined) return matching(where)
      const { after, limit } = options
      return matching(where)
        .filter((row) => after === undefined || compare(row, after) > 0)
        .sort(compare)
        .slice(0, limit)
    },
    count: async (where) => matching(where).length,
    insert,
    insertIgnore: (row) => get(row.id) ?? insert(row),
    update,
    add: (id, { n }) => update(id, { n: sum(id, n) }),
    upsert: (row, options) => (get(row.id) === null ? insert(row) : update(row.id, { ...row, n: options ? sum(row.id, row.n) : row.n })),
    delete(id) {
      rows[table] = without(id)
    },
  }
}

/** Returns true if some order that keeps the order of each key gives the same outcomes, and leads from `before` to `after`. */
export function hasSerialOrder(before: Rows, history: readonly Finished[], after: Rows): Promise<boolean> {
  const visited = new Set<string>()
  async function search(rows: Rows, remaining: readonly Finished[]): Promise<boolean> {
    if (remaining.length === 0) return stateText(rows) === stateText(after)
    const node = `${remaining.map((each) => history.indexOf(each))} ${stateText(rows)}`
    if (visited.has(node)) return false
    visited.add(node)
    for (const next of remaining) {
      if (remaining.find(({ writer, key }) => writer === next.writer && key === next.key) !== next) continue
      const changed = { ...rows }
      const result = await runSteps({ steps: next.steps, isParallel: false }, (table) => memoryStore(changed, table))
      const rest = remaining.filter((each) => each !== next)
      if (outcomeOf(result) === next.outcome && (await search(result === null ? rows : changed, rest))) return true
    }
    return false
  }
  return search(
    before,
    history.filter(({ outcome }) => outcome !== failed),
  )
}
