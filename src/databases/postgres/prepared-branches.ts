/**
 * The ends of prepared branches: what anybody may ask for, at any time, and again.
 *
 * COMMIT PREPARED of a name that is not there proves nothing, so the marker tells:
 *
 *   marker committed          it is committed
 *   marker aborted            it is undone, or can never be prepared
 *   no marker, not prepared   it was never prepared, or a person undid it
 *
 * A branch writes its marker itself, so the key of the marker is locked while the
 * branch is under way or prepared. Whoever refuses the branch inserts the same
 * key: either it is first, or it waits, or it finds the branch committed.
 *
 * Names of branches are those of the whole server, where a copy of these tables has
 * the same deployment and the same participant. The lock on the table of its marker
 * tells whose a branch is. That of a copy is neither listed nor ended.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Row } from '../contract.ts'
import { type BranchEnd, gidPattern, type PreparedBranch } from '../participant-contract.ts'
import { sqlState } from '../../connections/postgres/errors.ts'
import { checkGid, branchEndOf } from '../sql/system-tables.ts'
import type { PostgresConnection } from '../../connections/postgres/connection.ts'
import type { PipelineStatement, Result } from '../../connections/postgres/pipeline.ts'
import type { SystemSchema } from './system-tables/schema.ts'
import { preparedName, markAbortedSql, selectMarker } from './system-tables/statements.ts'

/** Branches of this participant that are remembered; past it the oldest is asked about like any other. */
const rememberedMax = 10_000

/** Those of the names $1 that are prepared in another database, or with their marker in another table than $2. It waits for no lock. */
const selectForeign = `with locks as (select virtualtransaction, transactionid, relation from pg_locks)
select gid from pg_prepared_xacts where gid = any($1::text[]) and (database <> current_database() or (
  select bool_and(marker.relation <> $2::text::regclass) from locks as own join locks as marker using (virtualtransaction)
  join pg_class on pg_class.oid = marker.relation where own.transactionid = transaction and relname = 'headrace_branch'))`

export interface PreparedHost {
  readonly name: string
  readonly deadlineMs: number
  readonly systemSchema: SystemSchema
  /** On a connection outside of any branch. */
  withConnection<T>(run: (connection: PostgresConnection) => Promise<T>): Promise<T>
  /** A read outside of any branch, and not over a connection whose server has turned read-only. */
  queryRows(text: string, values: PipelineStatement['values']): Promise<readonly Row[]>
  /** Statements as one transaction, on disk when it resolves; a lock that others hold is waited for only for a moment. */
  runDurably(connection: PostgresConnection, text: string): Promise<Result[]>
}

export class PreparedBranches {
  readonly #host: PreparedHost
  /** What was prepared here is ended without a question, which would cost each transaction a round trip. */
  readonly #preparedHere = new Set<string>()

  constructor(host: PreparedHost) {
    this.#host = host
  }

  /** This participant is about to prepare it. */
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
      // While it is prepared its marker is locked, so it goes first; what is not prepared yet finds the marker taken.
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

  /** COMMIT PREPARED or ROLLBACK PREPARED; false when there is no such branch. */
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
      // Somebody else is at it, or the session that prepared has not let go yet.
      if (state === '55000') throw this.#busyError(gid)
      throw error
    }
  }

  /** Takes the marker as 'aborted' unless it is there; 'busy' when somebody holds it for longer than a moment. */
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
