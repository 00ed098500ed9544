/**
 * Checks that table commands stay serializable against other writers: a second partition, and plain SQL programs.
 *
 * A seed is a new app and a few rounds (workload.ts). In a round, each writer submits its transactions, and the proxy
 * interleaves their statements in the turns of the seed. The outcomes, the values read and the rows after the round must
 * equal those of a serial order (serial-order.ts). Queries must never see half of a transaction, and must end up current.
 *
 * SQLite has no proxy, because another program can only commit between batches.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { withTimeout } from '../../../src/std/async/timeout.ts'
import { afterTest, temporaryFolder } from '../../support/apps.ts'
import { type Engine, openDatabase } from '../../support/tables.ts'
import { createApp, patienceMs } from './app.ts'
import { type Finished, hasSerialOrder, outcomeOf, stateText } from './serial-order.ts'
import { connectProgram, schemaOf, sqlStore, tablePrefix } from './sql-program.ts'
import { StatementProxy } from './statement-proxy.ts'
import { type Item, runSteps, type Step, type TableName, type Transaction, textOf } from './transactions.ts'
import { type Actor, type Round, type Rows, roomsTotal, scenarioOf, type ThemeSet } from './workload.ts'

type TestApp = ReturnType<typeof createApp>

/** Ends the turn of an actor that neither finishes nor waits for a lock, such as a batch that backs off. */
const turnMsMax = 150

/** Counts the sessions that wait for a lock, and the sessions that still work on a statement. */
const activitySql = {
  postgres: `select count(*) filter (where wait_event_type = 'Lock') as waiting,
      count(*) filter (where state = 'active' and wait_event is null) as working
    from pg_stat_activity where datname = current_database() and pid <> pg_backend_pid()`,
  mariadb: "show global status like 'Innodb_row_lock_current_waits'",
}

function stepText({ action, table, id, amount, group, isGuarded, glancesFirst, sqlCalls }: Step): string {
  const before = `${glancesFirst ? 'glance, ' : ''}${isGuarded ? `get room ${group}, ` : ''}`
  return `${before}${action} ${table} ${id} by ${amount}${sqlCalls.length > 0 ? ` (SQL for calls ${sqlCalls})` : ''}`
}

const historyText = (history: readonly Finished[]): string[] =>
  history.flatMap(({ writer, key, form, pace, isParallel, steps, outcome }) => [
    `  ${writer}, key ${key} (${form}, ${pace}${isParallel ? ', parallel' : ''}): ${outcome}`,
    ...steps.map((step) => `      ${stepText(step)}`),
  ])

export async function startRace(engine: Engine) {
  const proxy = new StatementProxy()
  afterTest(() => proxy.close())
  let url: string | undefined
  const throughProxy = async (direct: string) => (url = await proxy.listen(direct))
  const { handle, runExternal } = await openDatabase(engine, 'create table if not exists unused (n integer)', 'shop', throughProxy)
  for (const statement of schemaOf(engine)) await runExternal(statement)
  const address = url ?? (handle.options['file'] as string)
  const programs = { program: await connectProgram(engine, address), other: await connectProgram(engine, address) }
  const dataDir = temporaryFolder()
  const counts = { seeds: 0, commands: 0, programTransactions: 0, lockWaits: 0 }

  /** Returns the rows of the tables, after replacing them if `reset` is given. */
  const rowsOf = (tables: readonly TableName[], reset: Rows | null = null): Promise<Rows> =>
    programs.program(async (run) => {
      const rows: Partial<Record<TableName, Item[]>> = {}
      for (const table of tables) {
        if (reset !== null) await run(`delete from ${tablePrefix}${table}`)
        for (const row of reset?.[table] ?? []) await sqlStore(engine, run, table).insert(row)
        const found = (await run(`select * from ${tablePrefix}${table} order by id`)) as Item[]
        rows[table] = found.map((row) => ({ ...row, id: Number(row.id) }))
      }
      return rows
    })

  async function activity(): Promise<{ waiting: number; working: number }> {
    const [row] = engine === 'sqlite' ? [] : await runExternal(activitySql[engine])
    return { waiting: Number(row?.['waiting'] ?? row?.['Value'] ?? 0), working: Number(row?.['working'] ?? 0) }
  }

  /** Starts each actor in its first turn. A turn ends when its actor has finished, is held by the proxy, or waits for a lock. */
  async function takeTurns({ turns, endsAtLockWait }: Round, start: (actor: Actor) => Promise<unknown>): Promise<void> {
    const started = new Map<Actor, Promise<unknown>>()
    const finished = new Set<Actor>()
    for (const [actor, statements] of turns) {
      if (finished.has(actor)) continue
      const isHeld = proxy.allow(actor, statements)
      const finish = () => finished.add(actor)
      if (!started.has(actor)) started.set(actor, start(actor))
      started.get(actor)?.then(finish, finish)
      const endAt = performance.now() + (engine === 'sqlite' ? Math.min(statements - 1, 10) : turnMsMax)
      let isWaiting = false
      while (!isWaiting && !finished.has(actor) && performance.now() < endAt) {
        const wasHeld = isHeld()
        await sleep(1)
        const { waiting, working } = await activity()
        isWaiting = waiting > 0
        if (wasHeld && working === 0) break
      }
      if (isWaiting) counts.lockWaits += 1
      if (isWaiting && endsAtLockWait) break
    }
    proxy.release()
    for (const [actor] of turns) if (!started.has(actor)) started.set(actor, start(actor))
    await Promise.all(started.values())
  }

  /** Plays a round. Returns its history, and the results of the query that ran during the round. */
  async function play({ app, queries, submit }: TestApp, round: Round) {
    const { transactions } = round
    const outcomes = new Map<Transaction, string>()
    const seen: unknown[] = []
    await takeTurns(round, async (actor) => {
      if (actor === 'query') return seen.push(await app.query(queries.uncached, {}))
      const own = transactions.filter(({ writer }) => writer === actor)
      const isProgram = own[0]?.form === 'program'
      counts[isProgram ? 'programTransactions' : 'commands'] += own.length
      if (!isProgram) return Promise.all(own.map(async (each) => outcomes.set(each, await submit(each))))
      for (const each of own)
        outcomes.set(each, outcomeOf(await programs[actor as 'other']((run) => runSteps(each, (table) => sqlStore(engine, run, table)))))
      return undefined
    })
    return { history: transactions.map((each): Finished => ({ ...each, outcome: outcomes.get(each) as string })), seen }
  }

  /** Runs the scenario of a seed. Returns a description of the first wrong result, or null if there is none. */
  async function failureAt(seed: number, themeSet: ThemeSet = 'rows'): Promise<string | null> {
    const { theme, tables, rounds } = scenarioOf(seed, engine === 'postgres', themeSet)
    const testApp = createApp(engine, handle, tables, dataDir)
    const lines: string[] = []

    async function firstProblem(): Promise<string | null> {
      let rows = await rowsOf(tables, rounds[0]?.reset)
      await testApp.app.start()
      const watchers = theme.hasQueries ? startWatchers(testApp) : null
      for (const [index, round] of rounds.entries()) {
        if (index > 0 && round.reset !== null) rows = await rowsOf(tables, round.reset)
        if (watchers !== null) await testApp.touch()
        lines.push(`Round ${index + 1}, turns: ${round.turns.map((turn) => turn.join(' ')).join(', ')}`, `  before: ${stateText(rows)}`)
        const { history, seen } = await play(testApp, round)
        const after = await rowsOf(tables)
        lines.push(...historyText(history), `  after: ${stateText(after)}`)
        if (!(await hasSerialOrder(rows, history, after))) return 'No serial order explains the last round.'
        rows = after
        if (watchers === null) continue
        if (history.some(({ form }) => form === 'program')) await testApp.touch()
        const problem = await watchers.problemWith(after.room ?? [], after[tables[1] as TableName] ?? [], seen)
        if (problem !== null) return problem
      }
      return null
    }

    counts.seeds += 1
    const checked = firstProblem().catch((error: Error) => error.stack ?? error.message)
    const problem = await withTimeout(checked, 2 * patienceMs, () => 'The last round did not finish.')
    proxy.release()
    await testApp.app.stop()
    return problem === null ? null : [`Seed ${seed} on ${engine} (${theme.name}): ${problem}`, legend, ...lines].join('\n')
  }
  return { failureAt, counts }
}

const legend = 'A row is id:n~edits. An outcome lists what each step has read. See transactions.ts for the actions.'

/** Watches two queries that share a key, until the app stops. */
function startWatchers({ app, queries }: TestApp) {
  const watched = [queries.rooms, queries.growing as never as typeof queries.rooms].map((query) => {
    const values: unknown[] = []
    const watch = async () => {
      for await (const value of app.watch(query, {})) values.push(value)
    }
    watch().catch((error: Error) => values.push(error.message))
    return { query, values }
  })
  const isWhole = (rooms: unknown): boolean => Array.isArray(rooms) && !rooms.includes(null) && rooms[0] + rooms[1] === roomsTotal
  return {
    async problemWith(rooms: readonly Item[], items: readonly Item[], seen: readonly unknown[]): Promise<string | null> {
      const current = [rooms.map(({ n }) => n), textOf(items.filter(({ grp }) => grp === 4))].map(String)
      for (const [index, { query, values }] of watched.entries()) {
        const result = String(await app.query(query, {}))
        if (result !== current[index]) return `The query '${query.name}' returned ${result} instead of ${current[index]}.`
        for (const endAt = performance.now() + patienceMs / 2; String(values.at(-1)) !== result; await sleep(2))
          if (performance.now() > endAt) return `The watcher of '${query.name}' stays at ${values.at(-1)} instead of ${result}.`
      }
      const half = [...seen, ...(watched[0]?.values ?? [])].find((value) => !isWhole(value))
      return half === undefined ? null : `A query saw the rooms ${JSON.stringify(half)}, which do not add up to ${roomsTotal}.`
    },
  }
}
