/** The app under test. Its commands run generated transactions, and its queries read the rooms and the first other table. */
import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import { z } from 'zod'
import { partitionOfValue } from '../../../src/app/routing.ts'
import { accept, command, type DatabaseHandle, defineApp, query, type ReadDatabase, reject, table } from '../../../src/entries/index.ts'
import type { Engine } from '../../support/tables.ts'
import { failed, outcomeOf } from './serial-order.ts'
import { sqlStore, tablePrefix } from './sql-program.ts'
import { type Item, runSteps, type Store, type TableName, type Transaction, textOf } from './transactions.ts'

/** Only handlers that are meant to time out have the short timeout. All other limits are out of reach, even on a loaded machine. */
const shortTimeoutMs = 60
export const patienceMs = 120_000

const isLate = ({ pace }: Transaction): boolean => pace === 'hangs' || pace.startsWith('stalls')
const routingValues = [0, 1].map((partition) => [...'abcdefgh'].find((value) => partitionOfValue(value, 2) === partition))

type Handles = Record<TableName, Record<keyof Store, (...values: unknown[]) => unknown>>
interface Context {
  readonly input: { readonly index: number }
  readonly tables: unknown
  readonly databases: { readonly handle?: ReadDatabase }
  readonly signal: AbortSignal
}

export function createApp(engine: Engine, handle: DatabaseHandle, names: readonly TableName[], dataDir: string) {
  const optionsOf = (name: TableName) => ({ readOnly: name === 'read_only', triggersSet: name === 'promised' ? ['edits'] : undefined })
  const tables = Object.fromEntries(
    names.map((name) => [name, table<Item>(handle, tablePrefix + name, optionsOf(name) as object).key('id')]),
  )
  const submitted: { readonly transaction: Transaction; runs: number }[] = []

  /** Returns a store that makes each call either through `tables`, or with the handler's own SQL. */
  function storeOf({ tables, databases }: Context, name: TableName, sqlCalls: readonly number[]): Store {
    const runSql = (sql: string) => (databases.handle as ReadDatabase).sql(Object.assign([sql], { raw: [sql] }))
    const withKey = (value: unknown): unknown => {
      if (name !== 'padded') return value
      return typeof value === 'number'
        ? String(value)
        : 'id' in (value as Item)
          ? { ...(value as Item), id: String((value as Item).id) }
          : value
    }
    let calls = 0
    const call =
      (method: keyof Store) =>
      (first: unknown, ...rest: unknown[]) =>
        sqlCalls.includes(calls++) || method === 'insertIgnore'
          ? (sqlStore(engine, runSql, name) as Handles[TableName])[method](first, ...rest)
          : (tables as Handles)[name][method](withKey(first), ...rest)
    return new Proxy({} as Store, { get: (_, method) => call(method as keyof Store) })
  }

  async function run(context: Context) {
    const entry = submitted[context.input.index] as (typeof submitted)[number]
    const { pace } = entry.transaction
    const isFirstRun = entry.runs++ === 0
    // The handler continues after its timeout, and nothing that it does then may count.
    const timeout = async () => context.signal.aborted || once(context.signal, 'abort')
    if (pace === 'stalls first' && isFirstRun) await timeout()
    const pause = pace === 'slow' ? () => sleep(2) : undefined
    const result = await runSteps(entry.transaction, (name, sqlCalls) => storeOf(context, name, sqlCalls), pause)
    if (pace === 'hangs' || (pace === 'stalls last' && isFirstRun)) await timeout()
    if (pace === 'throws') throw new Error('thrown on purpose')
    return result === null ? reject('too-few') : accept(result)
  }

  const input = z.object({ route: z.string(), key: z.int(), index: z.int() })
  const common = { input, key: ({ route, key }: z.infer<typeof input>) => `${route}/${key}`, invalidates: () => ['all'] }
  const define = (name: string, timeoutMs: number, databases = {}) =>
    command(name, { ...common, tables, ...databases, timeoutMs, retries: 1, run: (context) => run(context as Context) })
  const commands = {
    tables: [define('tables', patienceMs), define('tables.late', shortTimeoutMs)],
    mixed: [define('mixed', patienceMs, { databases: { handle } }), define('mixed.late', shortTimeoutMs, { databases: { handle } })],
  } as const
  const touch = command('touch', { ...common, run: () => accept() })

  const [, items] = names as [TableName, TableName]
  const readOf = (handles: unknown, name: TableName) => storeOf({ tables: handles, databases: {} } as Context, name, [])
  async function loadRooms(_: unknown, handles: unknown): Promise<(number | null)[]> {
    const first = await readOf(handles, 'room').get(1)
    await sleep(1)
    return [first, await readOf(handles, 'room').get(2)].map((row) => row?.n ?? null)
  }
  const cached = { input: z.object({}), tables, key: () => 'all', ttlMs: 10 * patienceMs }
  const queries = {
    uncached: query('uncached', { input: z.object({}), tables, load: loadRooms }),
    rooms: query('rooms', { ...cached, load: loadRooms }),
    growing: query('growing', { ...cached, load: async (_, handles) => textOf(await readOf(handles, items).find({ grp: 4 })) }),
  }

  const app = defineApp({
    name: 'second-writer',
    dataDir,
    commands: [...commands.tables, ...commands.mixed, touch],
    queries: Object.values(queries),
    ...(engine === 'postgres' ? { partitions: 2, partitionBy: 'route' } : {}),
    retryBaseMs: 1,
    // A loaded server may take long to release the locks of an aborted batch.
    batchRetriesMax: 100,
    handlerTimeoutMs: patienceMs,
    queryTimeoutMs: patienceMs,
    statementTimeoutMs: patienceMs,
    expectedWaitMsMax: 100 * patienceMs,
  })

  return {
    app,
    queries,
    /** Invalidates the queries, which a SQL program cannot do. */
    touch: () => app.submit(touch, { route: routingValues[0] as string, key: 0, index: 0 }),
    async submit(transaction: Transaction): Promise<string> {
      const { writer, key, form, pace } = transaction
      const [route, index] = [routingValues[writer === 'app' ? 0 : 1] as string, submitted.push({ transaction, runs: 0 }) - 1]
      const outcome = await app.submit(commands[form as 'tables'][isLate(transaction) ? 1 : 0], { route, key, index })
      if (outcome.status === 'failed') {
        if (isLate(transaction) ? outcome.code.endsWith('timeout') : pace === 'throws' && outcome.code === 'handler-failed') return failed
        return `dead letter ${outcome.code}: ${(await app.deadLetters.get(outcome.position))?.message}`
      }
      const text = outcomeOf(outcome.status === 'committed' ? (outcome.result as string) : null)
      return pace === 'hangs' || pace === 'throws' ? `${text}, but must fail` : text
    },
  }
}
