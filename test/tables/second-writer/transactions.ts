/** Defines what a transaction does. Handlers, SQL programs and the model all run this code, each on its own kind of `Store`. */

/** 'other' is a second partition of the app. On an engine whose partitions share no tables, it is a second SQL program. */
export type Writer = 'app' | 'other' | 'program'

export const itemTables = ['plain', 'triggered', 'promised', 'padded'] as const
export type TableName = 'room' | 'read_only' | (typeof itemTables)[number]

/** A row of any table. In the tables 'triggered' and 'promised', a trigger counts the updates of the row in `edits`. */
export interface Item {
  readonly id: number
  readonly grp: number
  readonly n: number
  readonly edits: number
}
export type NewItem = Omit<Item, 'edits'>

export interface Where {
  readonly grp: number
  readonly n?: { readonly lt: number }
}
export interface ListOptions {
  readonly orderBy: { readonly n: 'asc' }
  readonly limit: number
  readonly after?: Item | undefined
}

export interface Store {
  get(id: number): Promise<Item | null>
  find(where: Where, options?: ListOptions): Promise<readonly Item[]>
  count(where: Where): Promise<number>
  insert(row: NewItem): unknown
  update(id: number, values: { n: number } | { grp: number }): unknown
  add(id: number, amounts: { n: number }): unknown
  upsert(row: NewItem, options?: { add: ['n'] }): unknown
  delete(id: number): unknown
  /** Inserts the row with SQL, unless the row exists. */
  insertIgnore(row: NewItem): unknown
}

/** `Name` is a parameter, because the type `Action` is derived from functions that take a step. */
export interface Step<Name extends string = string> {
  readonly action: Name
  readonly table: TableName
  readonly group: number
  readonly id: number
  readonly amount: number
  /** If true, the step first awaits a `get` of its group's room. */
  readonly isGuarded: boolean
  /** If true, the step reports its room and adds 1 to it. That fixes the serial order, so every outdated read shows. */
  readonly countsVisit: boolean
  /** If true, the step makes the action 'glance' before it locks the room. */
  readonly glancesFirst: boolean
  /** The numbers of the step's calls that a handler makes with its own SQL instead of `tables`. */
  readonly sqlCalls: readonly number[]
}

export interface Transaction {
  readonly writer: Writer
  /** The transactions of one writer and key must take effect in order. */
  readonly key: number
  readonly form: 'tables' | 'mixed' | 'program'
  /** A handler that stalls exceeds its timeout in its first run, before or after its steps. A handler that hangs does so in every run. */
  readonly pace: 'fast' | 'slow' | 'throws' | 'stalls first' | 'stalls last' | 'hangs'
  readonly isParallel: boolean
  readonly steps: readonly Step<Action>[]
}

export const textOf = (rows: readonly (Item | null)[]): string =>
  rows.map((row) => (row === null ? 'null' : `${Number(row.id)}:${row.n}${row.edits > 0 ? `~${row.edits}` : ''}`)).join(',') || 'none'

const refusal = 'too few'
const rowOf = ({ id, group }: Step, n: number): NewItem => ({ id, grp: group, n })

/** Creates an action that reads its row, passes the row to `write`, and reports the row. */
const afterGet = (write: (store: Store, step: Step, row: Item | null) => unknown) => async (store: Store, step: Step) => {
  const row = await store.get(step.id)
  await write(store, step, row)
  return textOf([row])
}

async function overwrite(store: Store, step: Step, n: number): Promise<void> {
  await store.delete(step.id)
  await store.insert(rowOf(step, n))
}

const whereOf = ({ group, amount }: Step): Where => (amount % 3 === 0 ? { grp: group, n: { lt: 10 + 2 * amount } } : { grp: group })

/** Reads the rows of the step's group that have the lowest `n`. */
const lowest = (store: Store, step: Step, after?: Item): Promise<readonly Item[]> =>
  store.find(whereOf(step), { orderBy: { n: 'asc' }, limit: step.amount > 6 ? 2 : 1, after })

/** Creates an action that reads the lowest rows, passes the last of them to `write`, and reports the rows. */
const afterLowest = (write: (store: Store, step: Step, row: Item) => unknown) => async (store: Store, step: Step) => {
  const rows = await lowest(store, step)
  const row = rows.at(-1)
  if (row !== undefined) await write(store, { ...step, id: Number(row.id) }, row)
  return textOf(rows)
}

const listActions = {
  lowest: afterLowest(() => undefined),
  pop: afterLowest((store, { id }) => store.delete(id)),
  claim: afterLowest((store, { id, group }) => store.update(id, { grp: -group })),
  postpone: afterLowest((store, { id, amount }, row) => store.update(id, { n: row.n + 3 * amount })),
  range: async (store, step) => textOf(await store.find({ grp: step.group, n: { lt: 10 + 2 * step.amount } })),
  count: async (store, step) => String(await store.count(whereOf(step))),
  async twoPages(store, step) {
    const first = await lowest(store, step)
    return textOf([...first, ...(await lowest(store, step, first.at(-1)))])
  },
} satisfies Record<string, (store: Store, step: Step) => unknown>

function glance(store: Store, step: Step): Promise<unknown> {
  const { action, id, group, amount } = step
  if (action === 'count' || action === 'range') return listActions[action](store, step)
  if (action in listActions) return lowest(store, step)
  return amount % 2 === 0 ? store.get(id) : store.find({ grp: group })
}

/** An action that returns a string reports it in the result of its transaction. */
const actions = {
  ...listActions,
  get: afterGet(() => undefined),
  find: async (store, { group }) => textOf(await store.find({ grp: group })),
  /** Reads without a lock on the room, and reports nothing. Headrace must not serve a later, guarded read from this result. */
  glance,
  add: (store, { id, amount }) => store.add(id, { n: amount }),
  update: (store, { id, amount }) => store.update(id, { n: amount }),
  delete: (store, { id }) => store.delete(id),
  upsert: (store, step) => store.upsert(rowOf(step, step.amount)),
  upsertAdd: (store, step) => store.upsert(rowOf(step, step.amount), { add: ['n'] }),
  overwrite: (store, step) => overwrite(store, step, step.amount),
  /** Moves the row out of the result of `find`, or back in. */
  move: (store, { id, group, amount }) => store.update(id, { grp: amount % 2 === 0 ? group : -group }),
  leave: (store, { id, group }) => store.update(id, { grp: -group }),
  raise: afterGet((store, { id, amount }, row) => row && store.update(id, { n: row.n + amount })),
  replace: afterGet((store, step, row) => row && overwrite(store, { ...step, group: row.grp }, row.n + step.amount)),
  renew: afterGet((store, step, row) => overwrite(store, step, (row?.n ?? 0) + step.amount)),
  credit: afterGet((store, step, row) => store.upsert(rowOf(step, (row?.n ?? 0) + step.amount))),
  open: afterGet((store, step, row) => (row === null ? store.insert(rowOf(step, step.amount)) : store.add(step.id, { n: step.amount }))),
  async take(store, { id, amount }) {
    const row = await store.get(id)
    if (row === null) return refusal
    await (row.n > amount ? store.add(id, { n: -amount }) : store.delete(id))
    return textOf([row])
  },
  async ensure(store, step) {
    if ((await store.get(step.id)) === null) await store.insertIgnore(rowOf(step, 0))
    await store.add(step.id, { n: step.amount })
  },
  ensureCredit: afterGet(async (store, step, row) => {
    if (row === null) await store.insertIgnore(rowOf(step, 0))
    await store.update(step.id, { n: (row?.n ?? 0) + step.amount })
  }),
  async transfer(store, { id, amount }) {
    await store.add(id, { n: -amount })
    await store.add(3 - id, { n: amount })
  },
} satisfies Record<string, (store: Store, step: Step) => unknown>

export type Action = keyof typeof actions

/** Returns what the steps have read, or null if the transaction must be rejected. `pause` is awaited before each action. */
export async function runSteps(
  { steps, isParallel }: Pick<Transaction, 'steps' | 'isParallel'>,
  storeOf: (table: TableName, sqlCalls: readonly number[]) => Store,
  pause?: () => Promise<unknown>,
): Promise<string | null> {
  async function run(step: Step<Action>): Promise<string> {
    if (step.glancesFirst) await actions.glance(storeOf(step.table, []), step)
    const room = step.isGuarded ? await storeOf('room', []).get(step.group) : null
    if (pause !== undefined) await pause()
    const report = await actions[step.action](storeOf(step.table, step.sqlCalls), step)
    const text = typeof report === 'string' ? report : '-'
    if (!step.countsVisit) return text
    await storeOf('room', []).add(step.group, { n: 1 })
    return `room ${textOf([room])} ${text}`
  }
  const reports = isParallel ? await Promise.all(steps.map(run)) : []
  if (!isParallel) for (const step of steps) reports.push(await run(step))
  return reports.some((report) => report.endsWith(refusal)) ? null : reports.join(' | ')
}
