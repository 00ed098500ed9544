/**
 * Implements a MySQL or MariaDB database as a participant in global transactions. `pools.ts` manages its connections,
 * and `prepared-branches.ts` commits and rolls back its prepared branches.
 */
import type { ReadDatabase, Row } from '../contract.ts'
import { InFlightMap } from '../../std/collections/in-flight-map.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { retry, isRetryable } from '../../std/async/retry.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import type {
  Branch,
  BranchEnd,
  BranchStart,
  InternalPartitionEpoch,
  Decision,
  PartitionEpoch,
  Finding,
  LockHolder,
  Participant,
  PreparedBranch,
  ServerConnectionLimit,
} from '../participant-contract.ts'
import { runAll } from '../../connections/mysql/connection.ts'
import { type BranchHost, MysqlBranch } from './branch.ts'
import { checkDatabase } from './configuration-checks.ts'
import type { MysqlDriver } from '../../connections/mysql/driver.ts'
import { errno, errnoOf } from '../../connections/mysql/errors.ts'
import { exemptFromSafeUpdates } from '../../connections/mysql/safe-updates.ts'
import { readConnectionLimits } from './connection-limits.ts'
import { findLockHolders } from './lock-holders.ts'
import { migrateDatabase, migrationText, moveDatabase } from './system-tables/migrate.ts'
import { readerOf } from '../sql/database-method-calls.ts'
import type { MethodCall } from '../sql/method-call.ts'
import { checkGid, decisionColumns, decisionOf, type Exchange } from '../sql/system-tables.ts'
import { IdentifierQuoter } from '../sql/validate-sql-input.ts'
import {
  checkEpochs,
  decisionInsert,
  deleteByGid,
  epochStatements,
  markedRead,
  markersRead,
  refuseOutdated,
  xidOf,
} from './system-tables/statements.ts'
import { findOwnerSessions, killSessions, markSession } from './orphaned-sessions.ts'
import type { SnapshotSource } from '../snapshot-contract.ts'
import { MysqlQuerySnapshot } from './query-snapshot.ts'
import { PreparedBranches } from './prepared-branches.ts'
import { type Result, rowsOf } from '../../connections/mysql/results.ts'
import { auxiliaryLockWaitS, Pools, type PoolsOptions } from './pools.ts'
import { TableMetadataCache } from './catalog/table-metadata-cache.ts'
import { DatabaseMethods } from './methods/database-methods.ts'

const gidsPerStatementMax = 1_000

/** Returns one quoted list per statement. The gids are sorted, so that their rows are always locked in the same order. */
function chunkGids(gids: readonly string[]): string[][] {
  for (const gid of gids) checkGid(gid)
  const quoted = [...new Set(gids)].sort().map((gid) => `'${gid}'`)
  return Array.from({ length: Math.ceil(quoted.length / gidsPerStatementMax) }, (_, at) =>
    quoted.slice(at * gidsPerStatementMax, (at + 1) * gidsPerStatementMax),
  )
}

type QueryFunction = (text: string) => Promise<readonly Row[]>

async function findGids(query: QueryFunction, gids: readonly string[], select: (list: string) => string): Promise<string[]> {
  const found: string[] = []
  for (const list of chunkGids(gids)) for (const { gid } of await query(select(list.join(', ')))) found.push(String(gid))
  return found
}

/** After this many attempts, a branch whose prepare got no response is left to recovery. */
const rollbackAttemptsMax = 5
const rollbackBackoffMs = 100

export interface MysqlParticipantOptions extends PoolsOptions {
  readonly driver: MysqlDriver
  readonly schema: string | null
}

export class MysqlParticipant implements Participant {
  readonly name: string
  readonly engine = 'mysql'
  readonly canPrepare = true
  readonly canDecide = true
  readonly reader: ReadDatabase
  readonly snapshots: SnapshotSource
  readonly #options: MysqlParticipantOptions
  readonly #pools: Pools
  readonly #prepared: PreparedBranches
  readonly #catalog: TableMetadataCache
  readonly #names: IdentifierQuoter
  readonly #openBranches = new InFlightMap<MysqlBranch, true>()
  readonly #hasIdMark = new Map<string, boolean>()
  readonly #quote: (text: string) => string
  readonly #lifetime: Lifetime

  constructor(options: MysqlParticipantOptions) {
    this.#options = options
    this.name = options.name
    this.#quote = (text) => options.driver.escape(text)
    this.#catalog = new TableMetadataCache(options.name, this.#quote)
    this.#names = new IdentifierQuoter(options.name, { quote: '`', lengthMax: 64 })
    this.#lifetime = new Lifetime(() => new HeadraceError('engine-unavailable', `MySQL '${options.name}' at ${options.address} is closed.`))
    this.#pools = new Pools(options, this.#lifetime)
    this.#prepared = new PreparedBranches({
      name: options.name,
      timeoutMs: this.#lockingTimeoutMs,
      multiStatements: options.multiStatements,
      isMariadb: () => this.#pools.server.mariadb,
      layout: () => this.#pools.layout,
      withConnection: (run) => this.#pools.withConnection(run),
      detach: (gid) => this.#pools.detach(gid),
    })
    this.reader = readerOf((call) => this.#read(call))
    const { multiStatements, statementTimeoutMs: timeoutMs } = options
    this.snapshots = {
      openMax: options.auxiliary.max,
      open: async () =>
        new MysqlQuerySnapshot(await this.#pools.acquireForRead(), this.#readMethods(new Set()), { multiStatements, timeoutMs }),
      openScope: () => {
        const variables = new Set<string>()
        return (call) => this.#read(call, variables)
      },
      canBlockScopes: true,
    }
  }

  get location(): string {
    return this.#options.address
  }

  openReadScope(): ReadDatabase {
    return readerOf(this.snapshots.openScope())
  }

  async #read(call: MethodCall, earlierVariables?: Set<string>): Promise<Row[] | number> {
    const read = (): Promise<Row[] | number> =>
      this.#pools.withUnverifiedConnection(
        (connection) => this.#readMethods(earlierVariables).run(call, connection, { timeoutMs: this.#options.statementTimeoutMs }),
        true,
      )
    try {
      return await read()
    } catch (error) {
      // The table was altered, so retry once with reloaded table metadata.
      if (HeadraceError.is(error) && error.code === 'sql-conflict') return read()
      throw error
    }
  }

  async begin(start: BranchStart): Promise<Branch> {
    checkGid(start.gid)
    this.#lifetime.throwIfClosed()
    const { gid, epochs = [], statementTimeoutMs, lockTimeoutMs, idleMsMax, signal } = start
    if (!Number.isSafeInteger(statementTimeoutMs) || statementTimeoutMs < 1)
      throw new HeadraceError('option-invalid', `statementTimeoutMs must be a whole number from 1, not ${String(statementTimeoutMs)}.`)
    if (signal?.aborted === true) throw new HeadraceError('wait-aborted', `The caller aborted the transaction ${gid} before it began.`)
    // By default, the lock wait timeout is slightly shorter than the statement timeout, as far as whole seconds allow.
    const lockWaitS =
      lockTimeoutMs === undefined ? Math.max(1, Math.ceil(statementTimeoutMs / 1_000) - 1) : Math.floor(lockTimeoutMs / 1_000)
    const timeoutMs = Math.max(statementTimeoutMs, this.#options.connectTimeoutMs)
    const branchIdleS = idleMsMax === undefined ? null : Math.ceil(idleMsMax / 1_000)
    const connection = await this.#pools.acquireForBranch({ timeoutMs, lockWaitS, branchIdleS, signal })
    this.#lifetime.throwIfClosed()
    const branch = new MysqlBranch(this.#branchHost(), connection, start)
    // Register the branch before its first statement, so that `close()` also terminates it.
    this.#openBranches.set(branch, true)
    try {
      const options = { timeoutMs: statementTimeoutMs, signal, own: true, shape: 'the begin of a branch' }
      if (epochs[0] !== undefined) await markSession(connection, epochs[0].deployment, { timeoutMs: statementTimeoutMs, signal })
      connection.pendingBegin = `xa start ${xidOf(gid, this.name)}`
      if (!this.#options.multiStatements) await connection.run('', options)
      if (epochs.length > 0) {
        const statements = this.#epochStatements(epochs)
        const check = (results: readonly Result[]): void => checkEpochs(epochs, rowsOf(results.at(-1)), this.name)
        const mayDefer = this.#options.multiStatements && epochs.every((each: InternalPartitionEpoch) => each.mayDefer === true)
        if (mayDefer) connection.pendingFence = { statements, check }
        else check(await runAll(connection, statements, this.#options.multiStatements, options))
      }
      this.#lifetime.throwIfClosed()
    } catch (error) {
      // Discard a connection that was already inside another transaction or XA branch.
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
    return this.#inSession((query) => findGids(query, gids, (list) => markedRead(this.#pools.layout, list, this.name)))
  }

  async markers(prefix: string, limit: number): Promise<string[]> {
    checkGid(prefix)
    const rows = await this.#inSession((query) => query(markersRead(this.#pools.layout, prefix, this.name, limit)))
    return rows.map(({ gid }) => String(gid))
  }

  async settle(gid: string): Promise<BranchEnd> {
    return this.#prepared.settle(gid)
  }

  async decision(gid: string): Promise<Decision | null> {
    checkGid(gid)
    const [row] = await this.#queryRows(`select ${decisionColumns} from ${this.#pools.layout.decisions} where gid = '${gid}'`)
    return row === undefined ? null : decisionOf(row)
  }

  async decideAbort(gid: string, participants: readonly string[]): Promise<Decision> {
    const existing = await this.decision(gid)
    if (existing !== null) return existing
    const decision: Decision = { gid, verdict: 'abort', participants, decidedAt: Date.now() }
    await this.#queryRows(`${decisionInsert(this.#pools.layout, decision, this.#quote)} on duplicate key update gid = gid`)
    const found = await this.decision(gid)
    if (found === null)
      throw new HeadraceError('sql-busy', `The decision on ${gid} in MySQL '${this.name}' was dropped meanwhile. Call again.`)
    return found
  }

  async decisions(prefix: string, limit: number): Promise<Decision[]> {
    if (!Number.isSafeInteger(limit) || limit < 0)
      throw new HeadraceError('option-invalid', `limit must be a whole number from 0, not ${String(limit)}.`)
    // A gid never contains a tilde, so the prefix followed by '~' sorts after every gid with that prefix.
    const range = prefix === '' ? '' : `where gid >= ${this.#quote(prefix)} and gid < ${this.#quote(`${prefix}~`)} `
    const rows = await this.#queryRows(
      `select ${decisionColumns} from ${this.#pools.layout.decisions} ${range}order by decided_at, gid limit ${limit}`,
    )
    return rows.map(decisionOf)
  }

  async forget(gids: readonly string[]): Promise<void> {
    if (gids.length > 0) await this.exchange({ needs: [], adds: null, drops: gids })
  }

  /** Runs each statement in autocommit mode. An open transaction would keep its locks on the server if this machine lost power. */
  async exchange({ needs, adds, drops }: Exchange): Promise<boolean> {
    const lists = chunkGids(drops)
    return this.#inSession(async (query) => {
      const { layout } = this.#pools
      const markedOrDecided = (list: string): string =>
        `${markedRead(layout, list, this.name)} union select gid from ${layout.decisions} where gid in (${list})`
      if ((await findGids(query, needs, markedOrDecided)).length < new Set(needs).size) return false
      if (adds !== null) await query(`${decisionInsert(layout, adds, this.#quote)} on duplicate key update gid = gid`)
      for (const list of lists) {
        // Delete the decision last. As long as the decision exists, an interrupted cleanup can be repeated.
        await query(`${deleteByGid(layout.branches, list)} and kept.participant = '${this.name}'`)
        await query(deleteByGid(layout.decisions, list))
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
      refuseOutdated(epochs, await this.#queryRows(this.#epochStatements(epochs)[1]), this.name)
      await this.terminateOlderOwners(first)
      await this.#raise(epochs)
    }
  }

  async terminateOlderOwners(epoch: PartitionEpoch): Promise<void> {
    const options = { timeoutMs: this.#options.statementTimeoutMs }
    await this.#pools.withConnection(async (connection) => {
      // The sessions of all owners look alike, but an owner begins no branch before it has raised the epoch. So if the epoch is
      // still lower after the sessions were listed, all of them belong to older owners.
      const sessions = await findOwnerSessions(connection, epoch.deployment, options)
      if (sessions.length === 0) return
      const [stored] = await connection.run(this.#epochStatements([epoch])[1], { ...options, own: true, shape: 'the epoch' })
      if (rowsOf(stored).every((row) => Number(row['epoch']) < epoch.epoch)) await killSessions(connection, sessions, options)
    })
  }

  async #raise(epochs: readonly PartitionEpoch[]): Promise<void> {
    await this.#pools.withConnection(async (connection) => {
      const [raise, read] = this.#epochStatements(epochs)
      const options = { timeoutMs: this.#lockingTimeoutMs, own: true, shape: 'raising epochs' }
      try {
        // Raise a single epoch in autocommit mode, so that a power cut cannot leave an open transaction on the server.
        if (epochs.length > 1) await connection.run('start transaction', options)
        await connection.run(raise, options)
        const [result] = await connection.run(read, options)
        checkEpochs(epochs, rowsOf(result), this.name)
        await connection.run('commit', { ...options, interruptible: false })
      } catch (error) {
        await connection
          .run('rollback', { timeoutMs: this.#options.statementTimeoutMs, interruptible: false })
          .catch(() => connection.destroy())
        throw error
      }
    })
  }

  /** Call this only after the first connection, which detects the layout of Headrace's tables. */
  #epochStatements(epochs: readonly PartitionEpoch[]): [raise: string, read: string] {
    return epochStatements(this.#pools.layout, epochs, this.name, this.#quote)
  }

  migration(): string {
    return migrationText(this.#options)
  }

  async migrate(): Promise<void> {
    await migrateDatabase(this.#options, this.#pools.context, this.#lifetime)
    this.#catalog.clear()
  }

  move(schema: string): Promise<string[]> {
    return moveDatabase(this.#options, this.#pools.context, this.#lifetime, schema)
  }

  async check(): Promise<Finding[]> {
    return checkDatabase(this.#options, (run) => this.#pools.withUnverifiedConnection(run))
  }

  connectionLimits(): Promise<ServerConnectionLimit[]> {
    return this.#pools.withUnverifiedConnection((connection) => readConnectionLimits(connection, this.#options.statementTimeoutMs))
  }

  holders(): Promise<LockHolder[]> {
    return this.#pools.withUnverifiedConnection((connection) => findLockHolders(connection, this.#options.statementTimeoutMs))
  }

  close(): Promise<void> {
    return this.#lifetime.close(async () => {
      for (const branch of this.#openBranches.keys()) branch.destroy()
      this.#openBranches.clear()
      this.#pools.end()
    })
  }

  /**
   * Exceeds the server's lock wait timeout, so that a blocked statement fails with the server's lock error, which shows
   * that another session holds the lock.
   */
  get #lockingTimeoutMs(): number {
    return Math.max(this.#options.statementTimeoutMs, (auxiliaryLockWaitS + 1) * 1_000)
  }

  #branchHost(): BranchHost {
    const { mariadb } = this.#pools.server
    return {
      layout: this.#pools.layout,
      name: this.name,
      names: this.#names,
      quote: this.#quote,
      catalog: this.#catalog,
      mariadb,
      multiStatements: this.#options.multiStatements,
      hasMark: this.#hasIdMark,
      runOutside: (text) => this.#queryRows(text),
      attach: (gid, attached) => this.#pools.attach(gid, attached),
      rollbackInDoubt: (gid) => this.#rollbackInDoubt(gid),
      onEnded: (branch) => this.#openBranches.delete(branch),
    }
  }

  #readMethods(earlierVariables: Set<string> | undefined): DatabaseMethods {
    const { mariadb } = this.#pools.server
    return new DatabaseMethods({
      name: this.name,
      names: this.#names,
      quote: this.#quote,
      catalog: this.#catalog,
      mariadb,
      multiStatements: this.#options.multiStatements,
      onWrite: () => undefined,
      earlierVariables,
    })
  }

  #queryRows(text: string): Promise<readonly Row[]> {
    return this.#inSession((query) => query(text))
  }

  async #inSession<T>(use: (query: QueryFunction) => Promise<T>): Promise<T> {
    return this.#pools.withConnection((connection) =>
      use(async (text) => {
        const options = { timeoutMs: this.#options.statementTimeoutMs, own: true, shape: text.slice(0, 80) }
        const [result] = await connection.run(exemptFromSafeUpdates(text, connection.state), options)
        return rowsOf(result)
      }),
    )
  }

  async #rollbackInDoubt(gid: string): Promise<void> {
    const shouldRetry = (error: unknown, attempts: number): boolean => isRetryable(error) && attempts < rollbackAttemptsMax
    const retryOptions = { shouldRetry, signal: this.#lifetime.signal, baseMs: rollbackBackoffMs, maxMs: 2 * rollbackBackoffMs }
    await retry(() => this.#prepared.rollback(gid), retryOptions).catch(() => undefined)
  }
}
