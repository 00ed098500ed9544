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
 */
import { HeadraceError } from '../../std/errors.ts'
import type { Row } from '../contract.ts'
import { type BranchEnd, gidPattern, type PreparedBranch } from '../participant-contract.ts'
import { sqlState } from '../../connections/postgres/errors.ts'
import { checkGid, endOf } from '../sql/own-tables.ts'
import type { PostgresConnection } from '../../connections/postgres/connection.ts'
import type { Part, Result } from '../../connections/postgres/flight.ts'
import type { OwnSchema } from './own-schema.ts'
import { preparedName, refuseBranch, selectMarker } from './own-tables.ts'

export interface PreparedHost {
  readonly name: string
  readonly deadlineMs: number
  readonly own: OwnSchema
  /** On a connection outside of any branch. */
  aside<T>(run: (connection: PostgresConnection) => Promise<T>): Promise<T>
  /** A read outside of any branch, and not over a connection whose server has turned read-only. */
  rows(text: string, values: Part['values']): Promise<readonly Row[]>
  /** Statements as one transaction, on disk when it resolves; a lock that others hold is waited for only for a moment. */
  locking(connection: PostgresConnection, text: string): Promise<Result[]>
}

export class PreparedBranches {
  readonly #host: PreparedHost

  constructor(host: PreparedHost) {
    this.#host = host
  }

  async commit(gid: string): Promise<void> {
    checkGid(gid)
    await this.#host.aside(async (connection) => {
      if (await this.#finish(connection, 'commit', gid)) return
      const end = await this.#markerOf(connection, gid)
      if (end === 'committed') return
      const found = end === 'aborted' ? 'is marked as aborted' : 'is neither prepared nor marked: somebody undid it by hand'
      throw this.#heuristic(gid, `was to be committed, but ${found}`)
    })
  }

  async rollback(gid: string): Promise<void> {
    checkGid(gid)
    await this.#host.aside(async (connection) => {
      // While it is prepared its marker is locked, so it goes first; what is not prepared yet finds the marker taken.
      let end: BranchEnd | 'busy' = 'busy'
      for (let attempt = 0; attempt < 2 && end === 'busy'; attempt++) {
        await this.#finish(connection, 'rollback', gid)
        end = await this.#refuse(connection, gid)
      }
      if (end === 'busy') throw this.#busy(gid)
      if (end === 'committed') throw this.#heuristic(gid, 'was to be undone, but is marked as committed: somebody committed it by hand')
    })
  }

  async settle(gid: string): Promise<BranchEnd> {
    checkGid(gid)
    const end = await this.#host.aside((connection) => this.#refuse(connection, gid))
    if (end === 'busy') throw this.#busy(gid)
    return end
  }

  async marker(gid: string): Promise<BranchEnd | null> {
    checkGid(gid)
    const [row] = await this.#host.rows(selectMarker(gid, this.#host.name), [])
    return endOf(row)
  }

  async list(prefix: string): Promise<PreparedBranch[]> {
    const suffix = preparedName('', this.#host.name)
    const rows = await this.#host.rows(
      `select gid, prepared from pg_prepared_xacts
where database = current_database() and left(gid, length($1)) = $1 and right(gid, length($2)) = $2 order by prepared, gid`,
      [prefix, suffix],
    )
    return rows
      .map(({ gid, prepared }) => ({
        gid: String(gid).slice(0, -suffix.length),
        preparedAt: prepared instanceof Date ? prepared.getTime() : null,
      }))
      .filter(({ gid }) => gidPattern.test(gid))
  }

  /** COMMIT PREPARED or ROLLBACK PREPARED; false when there is no such branch. */
  async #finish(connection: PostgresConnection, how: 'commit' | 'rollback', gid: string): Promise<boolean> {
    const { name, deadlineMs } = this.#host
    try {
      await connection.script(`${how} prepared '${preparedName(gid, name)}'`, 'call', deadlineMs)
      return true
    } catch (error) {
      const state = sqlState((error as HeadraceError).cause)
      // Or it is that of another database on this server, of which this one is a copy.
      if (state === '42704' || state === '0A000') return false
      // Somebody else is at it, or the session that prepared has not let go yet.
      if (state === '55000') throw this.#busy(gid)
      throw error
    }
  }

  /** Takes the marker as 'aborted' unless it is there; 'busy' when somebody holds it for longer than a moment. */
  async #refuse(connection: PostgresConnection, gid: string): Promise<BranchEnd | 'busy'> {
    try {
      const results = await this.#host.locking(connection, refuseBranch(gid, this.#host.name))
      return endOf(results.at(-1)?.rows[0]) ?? 'busy'
    } catch (error) {
      if (HeadraceError.is(error) && error.code === 'sql-busy') return 'busy'
      throw error
    }
  }

  async #markerOf(connection: PostgresConnection, gid: string): Promise<BranchEnd | null> {
    const { name, own, deadlineMs } = this.#host
    const [result] = await connection.script(own.text(selectMarker(gid, name)), 'call', deadlineMs)
    return endOf(result?.rows[0])
  }

  #busy(gid: string): HeadraceError {
    const { name } = this.#host
    return new HeadraceError(
      'sql-busy',
      `The branch '${gid}' of PostgreSQL '${name}' is held by a session that is still at work. Try again.`,
      {
        details: { database: name, gid },
        retryAfterMs: 100,
      },
    )
  }

  #heuristic(gid: string, what: string): HeadraceError {
    const { name } = this.#host
    return new HeadraceError('transaction-heuristic', `The branch '${gid}' of PostgreSQL '${name}' ${what}.`, {
      details: { database: name, gid },
    })
  }
}
