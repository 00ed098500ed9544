/**
 * PostgreSQL as a participant of global transactions, by PREPARE TRANSACTION.
 *
 * Transactions run in `branch.ts`, reads in `reader.ts`, and what is left prepared is
 * ended in `prepared-branches.ts`. Here are the decisions and the epochs.
 *
 * https://www.postgresql.org/docs/current/sql-prepare-transaction.html
 */
import type { ReadDatabase, Row } from '../contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type {
  BranchEnd,
  BranchStart,
  Decision,
  Finding,
  Held,
  Holder,
  Participant,
  PartitionEpoch,
  PreparedBranch,
} from '../participant-contract.ts'
import { checkWhole } from '../../std/options/bounds.ts'
import { givenUp } from '../sql/abort-error.ts'
import { migrationMsMax, whenUnlocked } from '../sql/migration-lock-retry.ts'
import { checkGid, decisionColumns, decisionOf, epochOutdated, type Exchange } from '../sql/system-tables.ts'
import { PostgresBranch } from './branch.ts'
import { Catalog } from './catalog/table-metadata.ts'
import { checkPostgres } from './configuration-checks.ts'
import { type PostgresConnection, deadlineGraceMs } from '../../connections/postgres/connection.ts'
import type { Connections } from './connections.ts'
import { endOlder, lockOf } from './epoch-locks.ts'
import { holdersIn } from './lock-holders.ts'
import { noResult, type Part, type Result } from '../../connections/postgres/pipeline.ts'
import type { KnownOptions } from './options.ts'
import { moveTables, type Run } from '../../connections/postgres/move-tables.ts'
import { moveSharedTables, type SharedTables } from '../../connections/postgres/shared-tables.ts'
import { checkSchemaName } from '../../connections/postgres/schema.ts'
import { ownMovable } from './system-tables/move.ts'
import { OwnSchema } from './system-tables/schema.ts'
import { decideFirst, exchangePart, once, plain, raisedEpochs, selectMarked } from './system-tables/statements.ts'
import { arrayOf } from './methods/values.ts'
import { PreparedBranches } from './prepared-branches.ts'
import { postgresReader } from './reader.ts'
import { namesAddedTable, upgradeProblem, upgradeRemedy } from './system-tables/upgrade.ts'
import { Verbs } from './methods/methods.ts'
import {
  homeStepsProblem,
  homeStepsRemedy,
  inTurn,
  type MigrationOf,
  migrationSql,
  ownTables,
  ownTablesFor,
  stepsScript,
  upgradeScript,
} from './system-tables/tables.ts'
import { lastVersion, versionRefusal } from '../../connections/migration-steps.ts'

const timeoutMsMax = 3_600_000
/** A shorter time for statements is set for one transaction, and not for its session, in milliseconds. */
const settledTimeoutMsMin = 2_000
/** How long a try of `migrate` waits for a table, in milliseconds: well below the time that a handler has by default. */
const migrationLockWaitMs = 200
/** Markers and decisions dropped in one statement, at most. */
const forgetMax = 1_000

export class PostgresParticipant implements Participant {
  readonly name: string
  readonly engine = 'postgres'
  readonly canDecide = true
  readonly reader: ReadDatabase
  /** Statements on a connection of `keep` go through it. */
  readonly own: OwnSchema
  readonly #options: KnownOptions & MigrationOf
  readonly #branches: Connections
  readonly #readers: Connections | null
  readonly #catalog = new Catalog()
  readonly #verbs: Verbs
  readonly #prepared: PreparedBranches
  readonly #callDeadlineMs: number
  #preparedMax: number | null = null
  #isVerified = false

  /** `readers`: connections that only read; null when the pool is the user's own. */
  constructor(name: string, options: KnownOptions & MigrationOf, branches: Connections, readers: Connections | null) {
    this.name = name
    this.#options = options
    this.#branches = branches
    this.#readers = readers
    this.#callDeadlineMs = options.statementTimeoutMs + deadlineGraceMs
    this.own = new OwnSchema(name, options.headraceSchema, this.#callDeadlineMs, options.app)
    this.#verbs = new Verbs(name)
    this.#prepared = new PreparedBranches({
      name,
      deadlineMs: this.#callDeadlineMs,
      own: this.own,
      aside: (run) => this.#with(run),
      rows: (text, values) => this.#rows(text, values),
      locking: (connection, text) => this.#locking(connection, text),
    })
    this.reader = postgresReader({
      name,
      connections: readers ?? branches,
      catalog: this.#catalog,
      verbs: this.#verbs,
      statementTimeoutMs: options.statementTimeoutMs,
    })
  }

  /** Known after the first connection; until then it is taken for granted, and `prepare` would tell. */
  get canPrepare(): boolean {
    return this.#preparedMax !== 0
  }

  async begin(start: BranchStart): Promise<PostgresBranch> {
    checkGid(start.gid)
    checkWhole('statementTimeoutMs', start.statementTimeoutMs, 1, timeoutMsMax)
    if (start.idleMsMax !== undefined) checkWhole('idleMsMax', start.idleMsMax, 1, timeoutMsMax)
    refuseAborted(this.name, start.signal)
    for (const { partition, epoch } of start.epochs ?? []) {
      checkWhole('partition', partition, 0, 2_147_483_647)
      checkWhole('epoch', epoch, 0, Number.MAX_SAFE_INTEGER)
    }
    const connection = await this.#branches.takeForBranch(start.signal)
    this.#preparedMax = connection.greeting.preparedMax
    try {
      if (!this.#isVerified || !this.own.isKnown) await this.#verify(connection)
      if (this.own.isFirstLayout && (start.epochs?.length ?? 0) > 0) await this.#upgrade(connection)
      // The signal may have been given meanwhile.
      refuseAborted(this.name, start.signal)
    } catch (error) {
      connection.release()
      throw this.own.judged(error)
    }
    const { isolation, idleTimeoutMs, lockTimeoutMs } = this.#options
    const isShared = !this.#branches.pool.isOwn || connection.greeting.pooled
    // Calls about transactions share the connections, so what is set for good must leave them their time.
    const settle = !isShared && start.statementTimeoutMs >= Math.max(settledTimeoutMsMin, 2 * lockTimeoutMs)
    return PostgresBranch.begin({
      name: this.name,
      connection,
      own: this.own,
      catalog: this.#catalog,
      verbs: this.#verbs,
      start,
      isolation,
      idleTimeoutMs: Math.min(idleTimeoutMs, start.idleMsMax ?? idleTimeoutMs),
      settle,
      isShared,
      beforePrepare: () => {
        this.#branches.reserve()
        this.#prepared.expect(start.gid)
      },
    })
  }

  /** Reads what a home in this database keeps, committed. */
  async ask(parts: readonly Part[]): Promise<readonly Result[]> {
    return (await this.#with((connection) => connection.read(this.own.placed(parts), 'call', this.#callDeadlineMs))) ?? this.ask(parts)
  }

  /** With so little memory the server puts the series into a temporary file. That takes no right, and leaves nothing. */
  async checkRoom(): Promise<void> {
    const text = "select count(*) from generate_series(length(set_config('work_mem', '64kB', true)), 80000)"
    await this.ask([plain(text)])
  }

  /** A connection that is kept for long: its session is that of its owner alone, unless a pooler is between. */
  keep(): Promise<PostgresConnection> {
    return this.#branches.take()
  }

  doubt(): () => void {
    this.#readers?.pool.doubt()
    return this.#branches.pool.doubt()
  }

  commitPrepared(gid: string): Promise<void> {
    return this.#prepared.commit(gid)
  }

  rollbackPrepared(gid: string): Promise<void> {
    return this.#prepared.rollback(gid)
  }

  async prepared(prefix: string): Promise<PreparedBranch[]> {
    const found = await this.#prepared.list(prefix)
    // After a crash all new branches may wait for a row in doubt, so that none of them prepares.
    if (found.length > 0) this.#branches.reserve()
    return found
  }

  marker(gid: string): Promise<BranchEnd | null> {
    return this.#prepared.marker(gid)
  }

  async marked(gids: readonly string[]): Promise<string[]> {
    if (gids.length === 0) return []
    return (await this.#rows(selectMarked, [arrayOf(gids, 'gid'), this.name])).map(({ gid }) => String(gid))
  }

  settle(gid: string): Promise<BranchEnd> {
    return this.#prepared.settle(gid)
  }

  async decision(gid: string): Promise<Decision | null> {
    const [row] = await this.#rows(`${selectDecision} where gid = $1`, [gid])
    return row === undefined ? null : decisionOf(row)
  }

  async decideAbort(gid: string, participants: readonly string[]): Promise<Decision> {
    checkGid(gid)
    return this.#with(async (connection) => {
      const decision: Decision = { gid, verdict: 'abort', participants, decidedAt: Date.now() }
      const results = await this.#locking(connection, decideFirst(decision))
      const row = results.at(-1)?.rows[0]
      if (row !== undefined) return decisionOf(row)
      throw new HeadraceError('sql-busy', `The decision on '${gid}' in PostgreSQL '${this.name}' was dropped meanwhile. Try again.`)
    })
  }

  async decisions(prefix: string, limit: number): Promise<Decision[]> {
    // The range is read from the primary key; '~' comes after all that a gid is made of.
    const text = `${selectDecision} where gid >= $1 and gid < $1 || '~' order by decided_at, gid limit $2`
    return (await this.#rows(text, [prefix, String(limit)])).map(decisionOf)
  }

  async forget(gids: readonly string[]): Promise<void> {
    if (gids.length === 0) return
    await this.#with(async (connection) => {
      for (let from = 0; from < gids.length; from += forgetMax) {
        await connection.query(
          this.own.text(`with forgotten as (delete from headrace.headrace_decision where gid = any($1::text[]))
delete from headrace.headrace_branch where gid = any($1::text[]) and participant = $2`),
          [gids.slice(from, from + forgetMax), this.name],
          'call',
          this.#callDeadlineMs,
        )
      }
    })
  }

  async exchange(change: Exchange): Promise<boolean> {
    const parts = [exchangePart(change, this.name)]
    const [result] = await this.#with((connection) => connection.flight(this.own.placed(parts), 'call', this.#callDeadlineMs))
    return result?.rows[0]?.['whole'] === true
  }

  /** Ends sessions of earlier epochs, which may hold rows. Those of another role may not be ended; their own time limits do it. */
  async endOlder(lock: number, epoch: number): Promise<void> {
    try {
      await this.ask([endOlder(lock, epoch)])
    } catch (error) {
      if (!HeadraceError.is(error) || error.details?.['sqlState'] !== '42501') throw error
    }
  }

  async raiseEpochs(epochs: readonly PartitionEpoch[], olderAreDead = false): Promise<void> {
    const [first] = epochs
    if (first === undefined) return
    if (olderAreDead) for (const { deployment, epoch } of epochs) await this.endOlder(lockOf(deployment), epoch)
    const { idleTimeoutMs, lockTimeoutMs, statementTimeoutMs } = this.#options
    // All in one message: when the way to the server is lost meanwhile, no transaction stays there.
    const parts = [
      once('begin isolation level read committed'),
      plain(`set local lock_timeout = ${lockTimeoutMs}`),
      plain(`set local statement_timeout = ${statementTimeoutMs}`),
      plain(`set local idle_in_transaction_session_timeout = ${idleTimeoutMs}`),
      plain('set local synchronous_commit = on'),
      raisedEpochs(epochs),
      plain('commit'),
    ]
    await this.#with(async (connection) => {
      const results = await connection.flight(this.own.placed(parts), 'call', this.#callDeadlineMs).catch(async (error: unknown) => {
        await connection.rollBack(this.#callDeadlineMs)
        throw error
      })
      if (results.at(-2)?.rowCount !== epochs.length) throw epochOutdated(`PostgreSQL '${this.name}'`, first)
    })
  }

  migration(): string {
    return migrationSql(this.#options)
  }

  async migrate(): Promise<void> {
    const script = migrationSql({ ...this.#options, headraceSchema: this.own.named }, migrationLockWaitMs)
    await this.#change((connection) => connection.script(script, 'call', migrationMsMax))
    this.own.changed()
  }

  async lacksSteps(): Promise<boolean> {
    const rows = await this.#rows('select value from headrace.headrace_meta', [])
    return rows.every(({ value }) => Number(value) < lastVersion(ownTables))
  }

  /** Upgrades the tables of Headrace alone, as a home needs them. Throws 'tables-outdated' when the account may not. */
  async takeSteps(patienceMs: number): Promise<void> {
    const script = stepsScript(this.own.schema, migrationLockWaitMs)
    try {
      await this.#change((connection) => connection.script(script, 'call', migrationMsMax), patienceMs)
    } catch (error) {
      if (!HeadraceError.is(error) || error.details?.['sqlState'] !== '42501') throw error
      throw new HeadraceError('tables-outdated', `PostgreSQL '${this.name}' ${homeStepsProblem} ${homeStepsRemedy}`, { cause: error })
    }
    this.own.changed()
  }

  /** `beside`: tables of other subjects, which go along in the same transaction. */
  async move(to: string, beside: readonly SharedTables[] = []): Promise<string[]> {
    checkSchemaName('--schema', to)
    const database = `PostgreSQL '${this.name}'`
    const { named } = this.own
    let done: string[] = []
    await this.#change(async (connection) => {
      const run: Run = async (text) => (await connection.script(text, 'call', migrationMsMax)).at(-1)?.rows ?? []
      await run(`begin; ${inTurn} set local lock_timeout = ${migrationLockWaitMs}; set local synchronous_commit = on`)
      done = await moveTables(run, ownMovable(this.name, this.#options.app), { to, named, database })
      for (const tables of beside) done.push(...(await moveSharedTables(run, tables, to, database)))
      await run('commit')
    })
    this.own.changed(to)
    return named === undefined || named === to ? done : [...done, `Set headraceSchema to '${to}' before you start the app.`]
  }

  /** A transaction that changes tables, again while others have them. */
  async #change(change: (connection: PostgresConnection) => Promise<unknown>, patienceMs = migrationMsMax): Promise<void> {
    const attempt = async (): Promise<void> => {
      const connection = await this.#branches.take()
      this.#preparedMax = connection.greeting.preparedMax
      try {
        if (!connection.greeting.pooled)
          await connection.settle(
            'reset statement_timeout; reset lock_timeout; reset idle_in_transaction_session_timeout',
            this.#callDeadlineMs,
          )
        await change(connection)
      } catch (error) {
        await connection.rollBack(this.#callDeadlineMs)
        throw error
      } finally {
        connection.release()
      }
    }
    const tries = { lockWaitMs: migrationLockWaitMs, patienceMs }
    await whenUnlocked(attempt, { database: `PostgreSQL '${this.name}'`, life: this.#branches.pool.life, ...tries })
    this.#isVerified = false
  }

  async check(asHome = false): Promise<Finding[]> {
    let connection: PostgresConnection
    try {
      connection = await this.#branches.pool.take()
    } catch (error) {
      if (!HeadraceError.is(error)) throw error
      return [{ name: 'connection', level: 'error', message: error.message }]
    }
    try {
      return await checkPostgres(this.name, connection, this.own, this.#callDeadlineMs, asHome)
    } catch (error) {
      if (!HeadraceError.is(error)) throw error
      return [{ name: 'check', level: 'error', message: error.message }]
    } finally {
      connection.release()
    }
  }

  async holders(held: Held): Promise<Holder[]> {
    const connection = await this.#branches.take()
    try {
      return await holdersIn(connection, held, this.#callDeadlineMs)
    } finally {
      connection.release()
    }
  }

  async close(): Promise<void> {
    await Promise.all([this.#branches.pool.destroy(), this.#readers?.pool.destroy()])
  }

  async #rows(text: string, values: Part['values']): Promise<readonly Row[]> {
    const [result = noResult] = await this.ask([{ text, values, keep: false, rows: true }])
    return result.rows
  }

  /** Statements as one transaction, on disk when it resolves; a lock that others hold is waited for only for a moment. */
  #locking(connection: PostgresConnection, text: string): Promise<Result[]> {
    return connection.script(
      `set local lock_timeout = ${this.#options.lockTimeoutMs}; set local synchronous_commit = on; ${this.own.text(text)}`,
      'call',
      this.#callDeadlineMs,
    )
  }

  /** That the tables are of the version that is worked with here. Each branch asks for itself until one knows: the connection of another may be silent. */
  async #verify(connection: PostgresConnection): Promise<void> {
    if (!this.own.isKnown) await this.own.find(connection)
    const { rows } = await connection.query(this.own.text(selectVersion), [], 'call', this.#callDeadlineMs)
    const found = Number(rows[0]?.['value'] ?? 0)
    const refusal = versionRefusal(ownTablesFor(found), `PostgreSQL '${this.name}'`, found)
    if (refusal !== null) throw refusal
    this.#isVerified = true
  }

  /** Changes nothing unless the tables have the first layout. */
  async #upgrade(connection: PostgresConnection): Promise<void> {
    try {
      await connection.script(
        `set local statement_timeout = ${this.#options.statementTimeoutMs}; ${upgradeScript(this.own.schema)}`,
        'call',
        this.#callDeadlineMs,
      )
      this.own.isFirstLayout = false
    } catch (error) {
      const state = HeadraceError.is(error) ? error.details?.['sqlState'] : undefined
      if (state === '57014' || state === '55P03')
        throw new HeadraceError(
          'engine-timeout',
          `PostgreSQL '${this.name}' did not upgrade Headrace's tables in time. The upgrade is blocked by another migration, or by a session that has locked headrace_partition. Try again.`,
          { details: { database: this.name }, cause: error },
        )
      if (state !== '42501') throw error
      throw new HeadraceError('tables-outdated', `PostgreSQL '${this.name}' ${upgradeProblem} ${upgradeRemedy}`, { cause: error })
    }
  }

  async #with<T>(use: (connection: PostgresConnection) => Promise<T>): Promise<T> {
    const connection = await this.#branches.take()
    this.#preparedMax = connection.greeting.preparedMax
    const { own } = this
    let schema: string | undefined
    try {
      if (!own.isKnown) await own.find(connection)
      schema = own.schema
      return await use(connection)
    } catch (error) {
      if (!HeadraceError.is(error) || error.code !== 'tables-missing' || error.cause === undefined) throw error
      // The tables were moved, or the upgrade adds this one, or another process has added it since.
      await own.find(connection)
      const isAdded = namesAddedTable(error.message)
      if (!isAdded && own.isKnown && own.schema === schema) throw error
      if (isAdded && own.isFirstLayout) await this.#upgrade(connection)
      return await use(connection)
    } finally {
      connection.release()
    }
  }
}

const selectVersion = `select value from headrace.headrace_meta where name = 'tables'`
const selectDecision = `select ${decisionColumns} from headrace.headrace_decision`

function refuseAborted(name: string, signal: AbortSignal | undefined): void {
  if (signal?.aborted === true) throw givenUp(`PostgreSQL '${name}'`, signal)
}
