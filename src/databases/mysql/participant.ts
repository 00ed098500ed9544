/**
 * A MySQL or MariaDB database as a participant of global transactions.
 * Its connections are in `pools.ts`, and the ends of its prepared branches in
 * `prepared-branches.ts`.
 */
import type { ReadDatabase, Row } from '../contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { insist, isPassing } from '../../std/async/retry.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import type {
  Branch,
  BranchEnd,
  BranchStart,
  Decision,
  PartitionEpoch,
  Finding,
  Holder,
  Participant,
  PreparedBranch,
} from '../participant-contract.ts'
import { type BranchHost, MysqlBranch, runAll } from './branch.ts'
import { checkDatabase } from './configuration-checks.ts'
import type { MysqlDriver } from '../../connections/mysql/driver.ts'
import { errno, errnoOf } from '../../connections/mysql/errors.ts'
import { holdersIn } from './lock-holders.ts'
import { migrateDatabase, migrationText, moveDatabase } from './system-tables/migrate.ts'
import { readerOf } from '../sql/method-calls.ts'
import { checkGid, decisionColumns, decisionOf, type Exchange } from '../sql/system-tables.ts'
import { Names } from '../sql/validation.ts'
import { checkEpochs, decisionInsert, deleteByGid, epochStatements, markedRead, refuseOutdated, xidOf } from './system-tables/statements.ts'
import { endSessions, markSession } from './orphaned-sessions.ts'
import { PreparedBranches } from './prepared-branches.ts'
import { rowsOf } from '../../connections/mysql/results.ts'
import { asideLockWaitS, Pools, type PoolsOptions } from './pools.ts'
import { Catalog } from './catalog/table-metadata.ts'
import { Verbs } from './methods/methods.ts'

/** Gids in one statement. */
const listMax = 1_000

/** Gids as the lists of some statements, in the order in which their rows are locked. */
function listsOf(gids: readonly string[]): string[][] {
  for (const gid of gids) checkGid(gid)
  const quoted = [...new Set(gids)].sort().map((gid) => `'${gid}'`)
  return Array.from({ length: Math.ceil(quoted.length / listMax) }, (_, at) => quoted.slice(at * listMax, (at + 1) * listMax))
}

type Ask = (text: string) => Promise<readonly Row[]>

/** Those of these gids that a statement finds. */
async function gidsIn(ask: Ask, gids: readonly string[], select: (list: string) => string): Promise<string[]> {
  const found: string[] = []
  for (const list of listsOf(gids)) for (const { gid } of await ask(select(list.join(', ')))) found.push(String(gid))
  return found
}

/** Tries to undo a branch whose prepare was not answered; after that, recovery finds it. */
const undoTriesMax = 5
const undoPauseMs = 100

export interface MysqlParticipantOptions extends PoolsOptions {
  readonly driver: MysqlDriver
  /** Whether the branches' pool takes several statements in one call. */
  readonly several: boolean
  readonly schema: string | null
}

export class MysqlParticipant implements Participant {
  readonly name: string
  readonly engine = 'mysql'
  readonly canPrepare = true
  readonly canDecide = true
  readonly reader: ReadDatabase
  readonly #options: MysqlParticipantOptions
  readonly #pools: Pools
  readonly #prepared: PreparedBranches
  readonly #catalog: Catalog
  readonly #names: Names
  readonly #open = new Set<MysqlBranch>()
  readonly #quote: (text: string) => string
  readonly #life: Lifetime

  constructor(options: MysqlParticipantOptions) {
    this.#options = options
    this.name = options.name
    this.#quote = (text) => options.driver.escape(text)
    this.#catalog = new Catalog(options.name, this.#quote)
    this.#names = new Names(options.name, { quote: '`', lengthMax: 64 })
    this.#life = new Lifetime(() => new HeadraceError('engine-unavailable', `MySQL '${options.name}' at ${options.address} is closed.`))
    this.#pools = new Pools(options, this.#life)
    this.#prepared = new PreparedBranches({
      name: options.name,
      timeoutMs: this.#lockingTimeoutMs,
      several: options.several,
      isMariadb: () => this.#pools.server.mariadb,
      layout: () => this.#pools.layout,
      aside: (run) => this.#pools.aside(run),
      detach: (gid) => this.#pools.detach(gid),
    })
    this.reader = readerOf(async (verb) => {
      const read = (): Promise<Row[] | number> =>
        this.#pools.withoutTables((connection) => this.#readVerbs().run(verb, connection, { timeoutMs: options.statementTimeoutMs }), true)
      try {
        return await read()
      } catch (error) {
        // Once more, with a fresh look at the table.
        if (HeadraceError.is(error) && error.code === 'sql-conflict') return read()
        throw error
      }
    })
  }

  async begin(start: BranchStart): Promise<Branch> {
    checkGid(start.gid)
    this.#life.check()
    const { gid, epochs = [], statementTimeoutMs, lockTimeoutMs, idleMsMax, signal } = start
    if (!Number.isSafeInteger(statementTimeoutMs) || statementTimeoutMs < 1)
      throw new HeadraceError('option-invalid', `statementTimeoutMs must be a whole number from 1, not ${String(statementTimeoutMs)}.`)
    if (signal?.aborted === true) throw new HeadraceError('wait-aborted', `The caller aborted the transaction ${gid} before it began.`)
    // A lock is waited for a little shorter than the whole statement may take, where seconds are fine enough.
    const lockWaitS =
      lockTimeoutMs === undefined ? Math.max(1, Math.ceil(statementTimeoutMs / 1_000) - 1) : Math.floor(lockTimeoutMs / 1_000)
    const timeoutMs = Math.max(statementTimeoutMs, this.#options.connectTimeoutMs)
    const branchIdleS = idleMsMax === undefined ? null : Math.ceil(idleMsMax / 1_000)
    const connection = await this.#pools.forBranch({ timeoutMs, lockWaitS, branchIdleS, signal })
    this.#life.check()
    const branch = new MysqlBranch(this.#host(), connection, start)
    // From now on close() ends it, too.
    this.#open.add(branch)
    try {
      const options = { timeoutMs: statementTimeoutMs, signal, own: true, shape: 'the begin of a branch' }
      if (epochs[0] !== undefined) await markSession(connection, epochs[0].deployment, { timeoutMs: statementTimeoutMs, signal })
      connection.ahead = `xa start ${xidOf(gid, this.name)}`
      if (!this.#options.several) await connection.run('', options)
      if (epochs.length > 0) {
        const results = await runAll(connection, this.#epochStatements(epochs), this.#options.several, options)
        checkEpochs(epochs, rowsOf(results.at(-1)), this.name)
      }
      this.#life.check()
    } catch (error) {
      // One that was in a transaction already, or in a branch, is not ours to use.
      if (errnoOf(error) === errno.begunAlready || errnoOf(error) === errno.workOutsideXa) connection.destroy()
      await branch.abort()
      throw error
    }
    return branch
  }

  commitPrepared(gid: string): Promise<void> {
    return this.#prepared.commit(gid)
  }

  rollbackPrepared(gid: string): Promise<void> {
    return this.#prepared.rollback(gid)
  }

  prepared(prefix: string): Promise<PreparedBranch[]> {
    return this.#prepared.list(prefix)
  }

  async marker(gid: string): Promise<BranchEnd | null> {
    return this.#prepared.marker(gid)
  }

  async marked(gids: readonly string[]): Promise<string[]> {
    return this.#inSession((ask) => gidsIn(ask, gids, (list) => markedRead(this.#pools.layout, list, this.name)))
  }

  async settle(gid: string): Promise<BranchEnd> {
    return this.#prepared.settle(gid)
  }

  async decision(gid: string): Promise<Decision | null> {
    checkGid(gid)
    const [row] = await this.#rows(`select ${decisionColumns} from ${this.#pools.layout.decisions} where gid = '${gid}'`)
    return row === undefined ? null : decisionOf(row)
  }

  async decideAbort(gid: string, participants: readonly string[]): Promise<Decision> {
    const before = await this.decision(gid)
    if (before !== null) return before
    const decision: Decision = { gid, verdict: 'abort', participants, decidedAt: Date.now() }
    await this.#rows(`${decisionInsert(this.#pools.layout, decision, this.#quote)} on duplicate key update gid = gid`)
    const found = await this.decision(gid)
    if (found === null)
      throw new HeadraceError('sql-busy', `The decision on ${gid} in MySQL '${this.name}' was dropped meanwhile. Call again.`)
    return found
  }

  async decisions(prefix: string, limit: number): Promise<Decision[]> {
    if (!Number.isSafeInteger(limit) || limit < 0)
      throw new HeadraceError('option-invalid', `limit must be a whole number from 0, not ${String(limit)}.`)
    // Above every gid that starts with it: no gid has a tilde.
    const range = prefix === '' ? '' : `where gid >= ${this.#quote(prefix)} and gid < ${this.#quote(`${prefix}~`)} `
    const rows = await this.#rows(
      `select ${decisionColumns} from ${this.#pools.layout.decisions} ${range}order by decided_at, gid limit ${limit}`,
    )
    return rows.map(decisionOf)
  }

  async forget(gids: readonly string[]): Promise<void> {
    if (gids.length > 0) await this.exchange({ needs: [], adds: null, drops: gids })
  }

  /** Each statement commits by itself: a transaction would keep its locks when the power of this machine is cut. */
  async exchange({ needs, adds, drops }: Exchange): Promise<boolean> {
    const lists = listsOf(drops)
    return this.#inSession(async (ask) => {
      const { layout } = this.#pools
      const either = (list: string): string =>
        `${markedRead(layout, list, this.name)} union select gid from ${layout.decisions} where gid in (${list})`
      if ((await gidsIn(ask, needs, either)).length < new Set(needs).size) return false
      if (adds !== null) await ask(`${decisionInsert(layout, adds, this.#quote)} on duplicate key update gid = gid`)
      for (const list of lists) {
        // The decision last: as long as it is there, somebody can ask again.
        await ask(`${deleteByGid(layout.branches, list)} and kept.participant = '${this.name}'`)
        await ask(deleteByGid(layout.decisions, list))
      }
      return true
    })
  }

  async raiseEpochs(epochs: readonly PartitionEpoch[], olderAreDead = false): Promise<void> {
    const [first] = epochs
    if (first === undefined) return
    try {
      await this.#raise(epochs)
    } catch (error) {
      if (!olderAreDead || !HeadraceError.is(error) || error.code !== 'sql-busy') throw error
      // A newer owner lives, and its sessions have the same marks.
      refuseOutdated(epochs, await this.#rows(this.#epochStatements(epochs)[1]), this.name)
      const options = { timeoutMs: this.#options.statementTimeoutMs }
      if (!(await this.#pools.aside((connection) => endSessions(connection, first.deployment, options)))) throw error
      await this.#raise(epochs)
    }
  }

  async #raise(epochs: readonly PartitionEpoch[]): Promise<void> {
    await this.#pools.aside(async (connection) => {
      const [raise, read] = this.#epochStatements(epochs)
      const options = { timeoutMs: this.#lockingTimeoutMs, own: true, shape: 'raising epochs' }
      try {
        // One alone commits by itself, so that a power cut leaves no transaction behind.
        if (epochs.length > 1) await connection.run('start transaction', options)
        await connection.run(raise, options)
        const [seen] = await connection.run(read, options)
        checkEpochs(epochs, rowsOf(seen), this.name)
        await connection.run('commit', { ...options, interruptible: false })
      } catch (error) {
        await connection
          .run('rollback', { timeoutMs: this.#options.statementTimeoutMs, interruptible: false })
          .catch(() => connection.destroy())
        throw error
      }
    })
  }

  /** The layout is known with the first connection. */
  #epochStatements(epochs: readonly PartitionEpoch[]): [raise: string, read: string] {
    return epochStatements(this.#pools.layout, epochs, this.name, this.#quote)
  }

  migration(): string {
    return migrationText(this.#options)
  }

  async migrate(): Promise<void> {
    await migrateDatabase(this.#options, this.#pools.context, this.#life)
    this.#catalog.clear()
  }

  move(schema: string): Promise<string[]> {
    return moveDatabase(this.#options, this.#pools.context, this.#life, schema)
  }

  async check(): Promise<Finding[]> {
    return checkDatabase(this.#options, (run) => this.#pools.withoutTables(run))
  }

  holders(): Promise<Holder[]> {
    return this.#pools.withoutTables((connection) => holdersIn(connection, this.#options.statementTimeoutMs))
  }

  close(): Promise<void> {
    return this.#life.close(async () => {
      for (const branch of this.#open) branch.drop()
      this.#open.clear()
      this.#pools.end()
    })
  }

  /** Longer than the wait for a lock, which tells who has it. */
  get #lockingTimeoutMs(): number {
    return Math.max(this.#options.statementTimeoutMs, (asideLockWaitS + 1) * 1_000)
  }

  #host(): BranchHost {
    const { mariadb } = this.#pools.server
    return {
      layout: this.#pools.layout,
      name: this.name,
      names: this.#names,
      quote: this.#quote,
      catalog: this.#catalog,
      mariadb,
      several: this.#options.several,
      attach: (gid, attached) => this.#pools.attach(gid, attached),
      undo: (gid) => this.#undo(gid),
      ended: (branch) => this.#open.delete(branch),
    }
  }

  #readVerbs(): Verbs {
    const { mariadb } = this.#pools.server
    return new Verbs({
      name: this.name,
      names: this.#names,
      quote: this.#quote,
      catalog: this.#catalog,
      mariadb,
      several: this.#options.several,
      onWrite: () => undefined,
    })
  }

  #rows(text: string): Promise<readonly Row[]> {
    return this.#inSession((ask) => ask(text))
  }

  async #inSession<T>(use: (ask: Ask) => Promise<T>): Promise<T> {
    return this.#pools.aside((connection) =>
      use(async (text) => {
        const [result] = await connection.run(text, { timeoutMs: this.#options.statementTimeoutMs, own: true, shape: text.slice(0, 80) })
        return rowsOf(result)
      }),
    )
  }

  async #undo(gid: string): Promise<void> {
    const passes = (error: unknown, tries: number): boolean => isPassing(error) && tries < undoTriesMax
    const how = { passes, signal: this.#life.signal, baseMs: undoPauseMs, maxMs: 2 * undoPauseMs }
    await insist(() => this.#prepared.rollback(gid), how).catch(() => undefined)
  }
}
