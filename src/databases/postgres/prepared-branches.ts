/**
 * Commits and rolls back prepared branches. Any process may call these operations at any time, and may repeat them.
 *
 * If COMMIT PREPARED does not find a branch, that does not show how the branch ended. Only the branch's commit marker,
 * a row in `headrace_branch`, shows this:
 *
 *   marker says committed     the branch is committed
 *   marker says aborted       the branch was rolled back, or can never be prepared
 *   no marker, not prepared   the branch was never prepared, or was rolled back manually
 *
 * A branch inserts its own marker, which locks the marker's key while the branch is running or prepared. A process that
 * aborts the branch inserts the same key. That insert either comes first, or waits for the branch, or finds that the
 * branch has committed.
 *
 * Names of prepared transactions are global to the server. A copy of Headrace's tables on the same server has the same
 * deployment and participant names, so its branch names look the same. A branch's lock on its marker table shows which
 * set of tables the branch belongs to. Branches of a copy are never listed, committed or rolled back.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Row } from '../contract.ts'
import { type BranchEnd, gidPattern, type PreparedBranch } from '../participant-contract.ts'
import { sqlState } from '../../connections/postgres/errors.ts'
import { checkGid, branchEndOf } from '../sql/system-tables.ts'
import type { PostgresConnection } from '../../connections/postgres/connection.ts'
import type { PipelineStatement, Result } from '../../connections/postgres/pipeline.ts'
import type { SystemSchema } from './system-tables/system-schema.ts'
import { preparedName, markAbortedSql, selectMarker } from './system-tables/statements.ts'

/** Beyond this limit, the oldest gid is evicted from `#preparedHere`. */
const rememberedMax = 10_000

/** Selects the names in $1 that are prepared in another database, or whose marker is not in $2. Never waits for a lock. */
const selectForeign = `with locks as (select virtualtransaction, transactionid, relation from pg_locks)
select gid from pg_prepared_xacts where gid = any($1::text[]) and (database <> current_database() or (
  select bool_and(marker.relation <> $2::text::regclass) from locks as own join locks as marker using (virtualtransaction)
  join pg_class on pg_class.oid = marker.relation where own.transactionid = transaction and relname = 'headrace_branch'))`

export interface PreparedHost {
  readonly name: string
  readonly deadlineMs: number
  readonly systemSchema: SystemSchema
  /** Calls `run` with a connection that is not part of any transaction. */
  withConnection<T>(run: (connection: PostgresConnection) => Promise<T>): Promise<T>
  /** Runs a read outside of any transaction. Never returns rows from a server that has become read-only. */
  queryRows(text: string, values: PipelineStatement['values']): Promise<readonly Row[]>
  /** Runs one transaction, and resolves when the commit is on disk. Waits only briefly for locks. */
  runDurably(connection: PostgresConnection, text: string): Promise<Result[]>
}

export class PreparedBranches {
  readonly #host: PreparedHost
  /** These branches need no check that they belong to a copy of Headrace's tables, which saves a round trip per transaction. */
  readonly #preparedHere = new Set<string>()

  constructor(host: PreparedHost) {
    this.#host = host
  }

  /** Call this before the branch is prepared. */
  markPreparedHere(gid: string): void {
    this.#preparedHere.add(gid)
    if (this.#preparedHere.size > rememberedMax) this.#preparedHere.delete(this.#preparedHere.values().next().value as string)
  }

  async commit(gid: string): Promise<void> {
    checkGid(gid)
    await this.#host.withConnection(async (connection) => {
      if (await this.#finish(connection, 'commit', gid)) return
      const end = await this.#readMarker(connection, gid)
      if (end === 'committed') return
      const found = end === 'aborted' ? 'is marked as aborted' : 'is neither prepared nor marked: somebody rolled it back by hand'
      throw this.#heuristicError(gid, `was supposed to be committed, but ${found}`)
    })
  }

  async rollback(gid: string): Promise<void> {
    checkGid(gid)
    await this.#host.withConnection(async (connection) => {
      // Roll back first, because a prepared branch locks its marker. The aborted marker then fails a branch that is not
      // prepared yet.
      let end: BranchEnd | 'busy' = 'busy'
      for (let attempt = 0; attempt < 2 && end === 'busy'; attempt++) {
        await this.#finish(connection, 'rollback', gid)
        end = await this.#markAborted(connection, gid)
      }
      if (end === 'busy') throw this.#busyError(gid)
      if (end === 'committed')
        throw this.#heuristicError(gid, 'was supposed to be rolled back, but is marked as committed: somebody committed it by hand')
    })
  }

  async settle(gid: string): Promise<BranchEnd> {
    checkGid(gid)
    const end = await this.#host.withConnection((connection) => this.#markAborted(connection, gid))
    if (end === 'busy') throw this.#busyError(gid)
    return end
  }

  async marker(gid: string): Promise<BranchEnd | null> {
    checkGid(gid)
    const [row] = await this.#host.queryRows(selectMarker(gid, this.#host.name), [])
    return branchEndOf(row)
  }

  async list(prefix: string): Promise<PreparedBranch[]> {
    const suffix = preparedName('', this.#host.name)
    const rows = await this.#host.queryRows(
      `select gid, prepared from pg_prepared_xacts
where database = current_database() and left(gid, length($1)) = $1 and right(gid, length($2)) = $2 order by prepared, gid`,
      [prefix, suffix],
    )
    const names = rows.map(({ gid }) => String(gid))
    const foreign = names.length === 0 ? [] : await this.#host.withConnection((connection) => this.#findForeign(connection, names))
    return rows
      .filter(({ gid }) => !foreign.includes(String(gid)))
      .map(({ gid, prepared }) => ({
        gid: String(gid).slice(0, -suffix.length),
        preparedAt: prepared instanceof Date ? prepared.getTime() : null,
      }))
      .filter(({ gid }) => gidPattern.test(gid))
  }

  async #findForeign(connection: PostgresConnection, names: readonly string[]): Promise<string[]> {
    const { systemSchema, deadlineMs } = this.#host
    const { rows } = await connection.query(
      selectForeign,
      [names, systemSchema.qualifySql(' headrace.headrace_branch')],
      'call',
      deadlineMs,
    )
    return rows.map(({ gid }) => String(gid))
  }

  /** Returns false if no such branch is prepared. */
  async #finish(connection: PostgresConnection, action: 'commit' | 'rollback', gid: string): Promise<boolean> {
    const { name, deadlineMs } = this.#host
    const prepared = preparedName(gid, name)
    if (!this.#preparedHere.delete(gid) && (await this.#findForeign(connection, [prepared])).length > 0) return false
    try {
      await connection.script(`${action} prepared '${prepared}'`, 'call', deadlineMs)
      return true
    } catch (error) {
      const state = sqlState((error as HeadraceError).cause)
      if (state === '42704') return false
      // Another session is finishing this branch, or the session that prepared it has not released it yet.
      if (state === '55000') throw this.#busyError(gid)
      throw error
    }
  }

  /** Inserts an 'aborted' marker unless a marker exists, and returns the stored state, or 'busy' after a lock timeout. */
  async #markAborted(connection: PostgresConnection, gid: string): Promise<BranchEnd | 'busy'> {
    try {
      const results = await this.#host.runDurably(connection, markAbortedSql(gid, this.#host.name))
      return branchEndOf(results.at(-1)?.rows[0]) ?? 'busy'
    } catch (error) {
      if (HeadraceError.is(error) && error.code === 'sql-busy') return 'busy'
      throw error
    }
  }

  async #readMarker(connection: PostgresConnection, gid: string): Promise<BranchEnd | null> {
    const { name, systemSchema, deadlineMs } = this.#host
    const [result] = await connection.script(systemSchema.qualifySql(selectMarker(gid, name)), 'call', deadlineMs)
    return branchEndOf(result?.rows[0])
  }

  #busyError(gid: string): HeadraceError {
    const { name } = this.#host
    return new HeadraceError(
      'sql-busy',
      `The branch '${gid}' of PostgreSQL '${name}' is held by a session that is still active. Try again.`,
      {
        details: { database: name, gid },
        retryAfterMs: 100,
      },
    )
  }

  #heuristicError(gid: string, what: string): HeadraceError {
    const { name } = this.#host
    return new HeadraceError('transaction-heuristic', `The branch '${gid}' of PostgreSQL '${name}' ${what}.`, {
      details: { database: name, gid },
    })
  }
}
