/**
 * Commits and rolls back prepared branches. Any process may call these operations at any time, and may repeat them.
 *
 * MariaDB returns error 1397 (unknown XID) for a branch that has ended, for a branch that never existed, and for a
 * branch whose session is still connected. So that error proves nothing. The state is derived from the branch's marker
 * row and from the server's list of prepared branches (XA RECOVER):
 *
 *   marker 'committed'           committed
 *   marker 'aborted'             aborted, and can never be prepared
 *   no marker, listed            prepared: run XA COMMIT or XA ROLLBACK
 *   … and held by a session      'sql-busy'; after a grace period that session is
 *                                killed, and the branch stays prepared
 *   no marker, not listed        never prepared, or rolled back manually
 *   … and an uncommitted marker  still in progress, or orphaned by MariaDB: see
 *                                orphaned-branches.ts
 *
 * The server lists the branches of all its databases, and lets any session finish them. A copy of this database has the
 * same deployment and participant names. So a branch counts as listed only if it has written its marker into this
 * database.
 *
 * The rollback of a branch that is not listed inserts an 'aborted' marker, so that a delayed prepare fails on the
 * existing marker.
 */
import { dropOldest } from '../../std/collections/drop-oldest.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { type BranchEnd, gidPattern, type PreparedBranch } from '../participant-contract.ts'
import { errno, errnoOf } from '../../connections/mysql/errors.ts'
import { checkGid, branchEndOf } from '../sql/system-tables.ts'
import type { Layout } from './system-tables/table-name-layouts.ts'
import { markerWriterQuery, markerRead, markerSettle, xidOf } from './system-tables/statements.ts'
import { rowsOf } from '../../connections/mysql/results.ts'
import { recoverOrphanedBranch } from './orphaned-branches.ts'
import { type Connection, runAll } from '../../connections/mysql/connection.ts'

/** After this time, a session that holds a prepared branch is killed. */
const attachedGraceMs = 500
/** A preparing session that is still connected after this time is assumed not to be disconnecting. */
const disconnectMsMax = 200
const rememberedMax = 10_000

export interface PreparedHost {
  readonly name: string
  readonly timeoutMs: number
  readonly multiStatements: boolean
  /** On MariaDB, a prepared branch stays attached to its session. MySQL detaches it, so that any session can finish it. */
  isMariadb(): boolean
  layout(): Layout
  /** Calls `run` with a connection that is outside any transaction. */
  withConnection<T>(run: (connection: Connection) => Promise<T>): Promise<T>
  /** Hands over the connection on which this process prepared the branch, or null if the participant no longer has it. */
  detach(gid: string): Connection | null
}

export class PreparedBranches {
  readonly #host: PreparedHost
  /** For each gid, the time at which its branch was first found to be held by another session. */
  readonly #heldSince = new Map<string, number>()
  /** For each session that prepared a branch, the time at which it was first found to be still connected. */
  readonly #connectedSince = new Map<number, number>()
  /**
   * The orphaned branches that this process has listed again. Such an entry may contain no changes, so committing it
   * does not prove that the original branch committed.
   */
  readonly #recovered = new Map<string, number>()

  constructor(host: PreparedHost) {
    this.#host = host
  }

  async commit(gid: string): Promise<void> {
    checkGid(gid)
    if (await this.#finishOnAttached(gid, 'commit')) return
    await this.#host.withConnection(async (connection) => {
      if ((await this.#isListed(connection, gid)) && (await this.#finish(connection, gid, 'commit'))) {
        if ((await this.#readMarker(connection, gid)) === 'committed') return
        await this.#recoverOrphan(connection, gid)
        // XA COMMIT succeeded, so a missing marker means that another process has deleted it since the commit.
        if (!this.#recovered.has(gid)) return
      }
      const ending =
        (await this.#readMarker(connection, gid)) ??
        (await this.#recoverOnLockTimeout(connection, gid, () => this.#readMarker(connection, gid, ' lock in share mode')))
      if (ending !== 'committed') throw heuristicError(this.#host.name, gid, 'commit', ending)
    })
  }

  async rollback(gid: string): Promise<void> {
    checkGid(gid)
    await this.#finishOnAttached(gid, 'rollback')
    await this.#host.withConnection(async (connection) => {
      if (await this.#isListed(connection, gid)) await this.#finish(connection, gid, 'rollback')
      const ending =
        (await this.#readMarker(connection, gid)) ??
        (await this.#recoverOnLockTimeout(connection, gid, () => this.#settle(connection, gid)))
      if (ending === 'committed') throw heuristicError(this.#host.name, gid, 'abort', ending)
    })
  }

  settle(gid: string): Promise<BranchEnd> {
    checkGid(gid)
    return this.#host.withConnection((connection) => this.#settle(connection, gid))
  }

  marker(gid: string): Promise<BranchEnd | null> {
    checkGid(gid)
    return this.#host.withConnection((connection) => this.#readMarker(connection, gid))
  }

  /** If `prefix` is a complete gid, also detects a branch that is not listed but has an uncommitted marker. */
  list(prefix: string): Promise<PreparedBranch[]> {
    return this.#host.withConnection(async (connection) => {
      const gids: string[] = []
      for (const gid of await this.#listOnServer(connection))
        if (gid.startsWith(prefix) && (await this.#isInThisDatabase(connection, gid))) gids.push(gid)
      const isFullGid = gidPattern.test(prefix) && !prefix.endsWith('_')
      if (isFullGid && !gids.includes(prefix) && (await this.#hasUncommittedMarker(connection, prefix))) gids.push(prefix)
      return gids.map((gid) => ({ gid, preparedAt: null }))
    })
  }

  /** The fast path, on the connection that prepared the branch. Returns false if another connection must finish the branch. */
  async #finishOnAttached(gid: string, end: 'commit' | 'rollback'): Promise<boolean> {
    const connection = this.#host.detach(gid)
    if (connection === null) return false
    try {
      await connection.run(`xa ${end} ${xidOf(gid, this.#host.name)}`, { timeoutMs: this.#host.timeoutMs, interruptible: false })
      connection.release()
      return true
    } catch {
      // The marker will show how the branch ended. Close the connection, so that other sessions can finish the branch.
      connection.destroy()
      return false
    }
  }

  /** Commits or rolls back a listed branch. Returns false if the branch has ended in the meantime. */
  async #finish(connection: Connection, gid: string, end: 'commit' | 'rollback'): Promise<boolean> {
    if (this.#host.isMariadb()) await this.#assertSessionGone(connection, gid)
    try {
      await connection.run(`xa ${end} ${xidOf(gid, this.#host.name)}`, { timeoutMs: this.#host.timeoutMs, interruptible: false })
      this.#heldSince.delete(gid)
      return true
    } catch (error) {
      const errorNumber = errnoOf(error)
      if (errorNumber === errno.xaRolledBack) return false
      // On MySQL, finishing a prepared branch waits for a running backup, and can time out. So can the XA statement above.
      if (errorNumber === errno.lockWaitTimeout) throw this.#busyError(gid, 'the server has locked its tables, for example for a backup')
      if (errorNumber !== errno.unknownXid) throw error
      if (!(await this.#isListed(connection, gid))) return false
      if (await this.#isBeingEnded(connection, gid)) throw this.#busyError(gid, 'another session is ending it')
      await this.#killHoldingSession(connection, gid)
      throw this.#busyError(gid, 'the session that prepared it is still connected, and has not released it')
    }
  }

  /**
   * Throws 'sql-busy' if the session that prepared the branch may be disconnecting. During the disconnect, MariaDB
   * would report a commit or rollback as successful and drop the branch from its list, without finishing it.
   */
  async #assertSessionGone(connection: Connection, gid: string): Promise<void> {
    const writer = await this.#findMarkerWriter(connection, gid)
    if (writer === null || !writer.isConnected || writer.session === connection.id) return
    if (this.#trackAgeMs(this.#connectedSince, writer.session) < disconnectMsMax)
      throw this.#busyError(gid, 'the session that prepared it is connected')
  }

  async #settle(connection: Connection, gid: string): Promise<BranchEnd> {
    try {
      await this.#run(connection, markerSettle(this.#host.layout(), gid, this.#host.name))
    } catch (error) {
      // Kill the session only if the branch is not prepared, because a prepared branch keeps its marker locked even without a session.
      if (errnoOf(error) === errno.lockWaitTimeout && !(await this.#isListed(connection, gid)))
        await this.#killHoldingSession(connection, gid)
      throw error
    }
    const ending = await this.#readMarker(connection, gid)
    if (ending === null)
      throw new HeadraceError('sql-busy', `The marker of ${gid} on MySQL '${this.#host.name}' was dropped meanwhile. Call again.`)
    return ending
  }

  /** Runs a statement that waits for the lock on the marker. A lock timeout may mean that the branch is orphaned. */
  async #recoverOnLockTimeout<T>(connection: Connection, gid: string, run: () => Promise<T>): Promise<T> {
    try {
      return await run()
    } catch (error) {
      if (errnoOf(error) === errno.lockWaitTimeout) await this.#recoverOrphan(connection, gid)
      throw error
    }
  }

  /**
   * On MariaDB, throws 'sql-busy' if the branch still has an uncommitted marker. An orphaned branch is listed again
   * first, so that a retry can finish it.
   */
  async #recoverOrphan(connection: Connection, gid: string): Promise<void> {
    if (!this.#host.isMariadb() || !(await this.#hasUncommittedMarker(connection, gid))) return
    if (await recoverOrphanedBranch(connection, this.#host.layout(), gid, this.#host.name, (text) => this.#run(connection, text)))
      this.#trackAgeMs(this.#recovered, gid)
    throw this.#busyError(gid, 'it is still in progress, or the server had lost it from its list')
  }

  /**
   * Kills the session that holds a branch, because its client process may be paused or cut off from the server. A
   * prepared branch stays prepared, and an unprepared branch is rolled back.
   *
   * Call this only if the branch is known to be held by its session. A prepared branch survives a server restart, after
   * which the session id in its marker belongs to an unrelated session.
   */
  async #killHoldingSession(connection: Connection, gid: string): Promise<void> {
    if (this.#trackAgeMs(this.#heldSince, gid) < attachedGraceMs) return
    const id = (await this.#findMarkerWriter(connection, gid))?.session ?? connection.id
    // The KILL may fail because the session has already ended, or belongs to an account whose sessions we may not kill.
    if (id !== connection.id && (await this.#readMarker(connection, gid)) === null)
      await this.#run(connection, `kill connection ${id}`).catch(() => undefined)
  }

  /**
   * Returns true if another session is running XA COMMIT or XA ROLLBACK for the branch. The server hides the branch
   * from other sessions during that statement, which may be waiting for a backup.
   */
  async #isBeingEnded(connection: Connection, gid: string): Promise<boolean> {
    const xid = xidOf(gid, this.#host.name).replaceAll("'", "''")
    const text = `select 1 from information_schema.processlist where info in ('xa commit ${xid}', 'xa rollback ${xid}')`
    return (await this.#run(connection, text)).length > 0
  }

  async #hasUncommittedMarker(connection: Connection, gid: string): Promise<boolean> {
    if ((await this.#findMarkerWriter(connection, gid)) === null || (await this.#readMarker(connection, gid)) !== null) return false
    // Check again, because the marker may have been committed and deleted between the two reads above.
    return (await this.#findMarkerWriter(connection, gid)) !== null
  }

  /** Also finds the writer of an uncommitted marker. */
  async #findMarkerWriter(connection: Connection, gid: string): Promise<{ session: number; isConnected: boolean } | null> {
    const texts = ['set transaction isolation level read uncommitted', markerWriterQuery(this.#host.layout(), gid, this.#host.name)]
    try {
      const results = await runAll(connection, texts, this.#host.multiStatements, {
        timeoutMs: this.#host.timeoutMs,
        own: true,
        shape: 'a marker',
      })
      const [row] = rowsOf(results.at(-1))
      const session = Number(row?.['session'] ?? 0)
      return session === 0 ? null : { session, isConnected: Number(row?.['connected']) > 0 }
    } catch (error) {
      // Close the connection, because READ UNCOMMITTED may still be in effect and would apply to the connection's next user.
      connection.destroy()
      throw error
    }
  }

  /** Returns the time since `key` was first seen, which is 0 for a new key. */
  #trackAgeMs<Key>(firstSeenAt: Map<Key, number>, key: Key): number {
    const now = performance.now()
    const since = firstSeenAt.getOrInsert(key, now)
    dropOldest(firstSeenAt, rememberedMax)
    return now - since
  }

  #busyError(gid: string, reason: string): HeadraceError {
    const { name } = this.#host
    return new HeadraceError('sql-busy', `The branch ${gid} on MySQL '${name}' has not ended: ${reason}. Call again.`, {
      details: { database: name, gid },
      retryAfterMs: 50,
    })
  }

  async #readMarker(connection: Connection, gid: string, lock = ''): Promise<BranchEnd | null> {
    const [row] = await this.#run(connection, markerRead(this.#host.layout(), gid, this.#host.name) + lock)
    return branchEndOf(row)
  }

  async #isListed(connection: Connection, gid: string): Promise<boolean> {
    return (await this.#listOnServer(connection)).includes(gid) && this.#isInThisDatabase(connection, gid)
  }

  /** The gid is validated first, because other programs may use any names for their branches. */
  async #isInThisDatabase(connection: Connection, gid: string): Promise<boolean> {
    return this.#recovered.has(gid) || (gidPattern.test(gid) && (await this.#findMarkerWriter(connection, gid)) !== null)
  }

  async #listOnServer(connection: Connection): Promise<string[]> {
    const prepared = parseXaRecover(await this.#run(connection, 'xa recover'))
    return prepared.filter(({ participant }) => participant === this.#host.name).map(({ gid }) => gid)
  }

  async #run(connection: Connection, text: string) {
    const [result] = await connection.run(text, { timeoutMs: this.#host.timeoutMs, own: true, shape: text })
    return rowsOf(result)
  }
}

/** XA RECOVER also lists the branches of other programs. */
export function parseXaRecover(rows: readonly Readonly<Record<string, unknown>>[]): { gid: string; participant: string }[] {
  return rows.map((row) => {
    const data = row['data'] instanceof Uint8Array ? Buffer.from(row['data']).toString('latin1') : String(row['data'])
    const length = Number(row['gtrid_length'])
    return { gid: data.slice(0, length), participant: data.slice(length, length + Number(row['bqual_length'])) }
  })
}

function heuristicError(name: string, gid: string, requested: 'commit' | 'abort', found: BranchEnd | null): HeadraceError {
  const what =
    found === null
      ? 'it is not prepared and has no marker: somebody rolled it back by hand'
      : `its marker says ${found}: somebody ended it by hand, or two decisions were made`
  return new HeadraceError(
    'transaction-heuristic',
    `The branch ${gid} on MySQL '${name}' was supposed to ${requested}, but ${what}. Compare the databases, then run headrace tx resolve.`,
    { details: { database: name, gid, asked: requested, found } },
  )
}
