/**
 * The ends of prepared branches: what anybody may call, at any time, again.
 *
 * MariaDB answers 1397 (unknown XID) for a branch that has ended, for one that
 * never was, and for one whose session still lives. So the code proves nothing;
 * what is looked at is the marker, and the server's list of prepared branches.
 *
 *   marker committed             it is committed
 *   marker aborted               it is aborted, and can never be prepared
 *   no marker, listed            it is prepared: XA COMMIT or XA ROLLBACK
 *   … and a session has it       'sql-busy', and after a while that session is ended,
 *                                which keeps the branch
 *   no marker, not listed        it was never prepared, or a person undid it
 *   … and a marker to come       it is on its way, or MariaDB has forgotten it: see
 *                                orphaned-branches.ts
 *
 * The server lists the branches of all its databases, and lets anybody end them. A
 * copy of this database has the same deployment and the same participant. So a
 * branch counts as listed only when it has written its marker into this database.
 *
 * A rollback takes the marker of a branch that is not listed as 'aborted': a
 * prepare that arrives late finds it taken.
 */
import { dropOldest } from '../../std/collections/drop-oldest.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { type BranchEnd, gidPattern, type PreparedBranch } from '../participant-contract.ts'
import { runAll } from './branch.ts'
import { errno, errnoOf } from '../../connections/mysql/errors.ts'
import { checkGid, branchEndOf } from '../sql/system-tables.ts'
import type { Layout } from './system-tables/layout.ts'
import { markerWriterQuery, markerRead, markerSettle, xidOf } from './system-tables/statements.ts'
import { rowsOf } from '../../connections/mysql/results.ts'
import { recoverOrphanedBranch } from './orphaned-branches.ts'
import type { Connection } from '../../connections/mysql/connection.ts'

/** How long another session may keep a prepared branch that is to end, before it is disconnected, in milliseconds. */
const attachedGraceMs = 500
/** How long the session that prepared a branch may take to leave, in milliseconds; one that is there for longer stays. */
const disconnectMsMax = 200
/** Branches, and sessions, that are remembered; past it the oldest is forgotten. */
const rememberedMax = 10_000

export interface PreparedHost {
  readonly name: string
  readonly timeoutMs: number
  /** Whether the connections take several statements in one call. */
  readonly multiStatements: boolean
  /** MySQL lets a session go once it has prepared a branch, and anybody end it. */
  isMariadb(): boolean
  layout(): Layout
  /** Runs on a connection outside of any transaction. */
  withConnection<T>(run: (connection: Connection) => Promise<T>): Promise<T>
  /** The connection of our own that prepared it, if it is still there; it is the caller's from now on. */
  detach(gid: string): Connection | null
}

export class PreparedBranches {
  readonly #host: PreparedHost
  /** When a branch was first found to be kept by another session. */
  readonly #heldSince = new Map<string, number>()
  /** When the session that prepared some branch was first found to be there. */
  readonly #connectedSince = new Map<number, number>()
  /** What was put back on the server's list here: it may have been empty. */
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
        // Others have dropped the marker since it was committed.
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

  /** Of a whole gid it knows also whether the server has forgotten it. */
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

  /** The fast way: the connection that prepared it is still ours. False when it has to be done by another. */
  async #finishOnAttached(gid: string, end: 'commit' | 'rollback'): Promise<boolean> {
    const connection = this.#host.detach(gid)
    if (connection === null) return false
    try {
      await connection.run(`xa ${end} ${xidOf(gid, this.#host.name)}`, { timeoutMs: this.#host.timeoutMs, interruptible: false })
      connection.release()
      return true
    } catch {
      // What has become of it is told by the marker. Closed, the connection keeps the branch from nobody.
      connection.destroy()
      return false
    }
  }

  /** Ends a branch that is listed. False when it has ended meanwhile, one way or the other. */
  async #finish(connection: Connection, gid: string, end: 'commit' | 'rollback'): Promise<boolean> {
    if (this.#host.isMariadb()) await this.#assertSessionGone(connection, gid)
    try {
      await connection.run(`xa ${end} ${xidOf(gid, this.#host.name)}`, { timeoutMs: this.#host.timeoutMs, interruptible: false })
      this.#heldSince.delete(gid)
      return true
    } catch (error) {
      const errorNumber = errnoOf(error)
      if (errorNumber === errno.xaRolledBack) return false
      // MySQL lets a second one wait for a backup, too.
      if (errorNumber === errno.lockWaitTimeout) throw this.#busyError(gid, 'the server has locked its tables, for example for a backup')
      if (errorNumber !== errno.unknownXid) throw error
      if (!(await this.#isListed(connection, gid))) return false
      if (await this.#isBeingEnded(connection, gid)) throw this.#busyError(gid, 'another session is ending it')
      await this.#killHoldingSession(connection, gid)
      throw this.#busyError(gid, 'the session that prepared it is still connected, and has not released it')
    }
  }

  /** While the session that prepared a branch is leaving, the server says that the branch has ended, and forgets it. */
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
      // A prepared branch keeps the marker locked without any session.
      if (errnoOf(error) === errno.lockWaitTimeout && !(await this.#isListed(connection, gid)))
        await this.#killHoldingSession(connection, gid)
      throw error
    }
    const ending = await this.#readMarker(connection, gid)
    if (ending === null)
      throw new HeadraceError('sql-busy', `The marker of ${gid} on MySQL '${this.#host.name}' was dropped meanwhile. Call again.`)
    return ending
  }

  /** Runs a statement that waits for the marker. What waits in vain may wait for a branch that the server has forgotten. */
  async #recoverOnLockTimeout<T>(connection: Connection, gid: string, run: () => Promise<T>): Promise<T> {
    try {
      return await run()
    } catch (error) {
      if (errnoOf(error) === errno.lockWaitTimeout) await this.#recoverOrphan(connection, gid)
      throw error
    }
  }

  /** Throws 'sql-busy' when the branch has not ended: a forgotten one is on the server's list then. */
  async #recoverOrphan(connection: Connection, gid: string): Promise<void> {
    if (!this.#host.isMariadb() || !(await this.#hasUncommittedMarker(connection, gid))) return
    if (await recoverOrphanedBranch(connection, this.#host.layout(), gid, this.#host.name, (text) => this.#run(connection, text)))
      this.#trackAgeMs(this.#recovered, gid)
    throw this.#busyError(gid, 'it is still in progress, or the server had lost it from its list')
  }

  /**
   * Ends the session that keeps a branch to itself, for a process that is paused
   * or cut off: a prepared branch stays prepared, and any other is undone.
   *
   * Only for a branch that its session is known to have. A prepared one outlives a
   * restart of the server, and the number in its marker is then that of a stranger.
   */
  async #killHoldingSession(connection: Connection, gid: string): Promise<void> {
    if (this.#trackAgeMs(this.#heldSince, gid) < attachedGraceMs) return
    const id = (await this.#findMarkerWriter(connection, gid))?.session ?? connection.id
    // It may have ended by itself, or belong to an account that we may not touch.
    if (id !== connection.id && (await this.#readMarker(connection, gid)) === null)
      await this.#run(connection, `kill connection ${id}`).catch(() => undefined)
  }

  /** The server hides a branch from others while XA COMMIT or XA ROLLBACK runs, which may wait for a backup. */
  async #isBeingEnded(connection: Connection, gid: string): Promise<boolean> {
    const xid = xidOf(gid, this.#host.name).replaceAll("'", "''")
    const text = `select 1 from information_schema.processlist where info in ('xa commit ${xid}', 'xa rollback ${xid}')`
    return (await this.#run(connection, text)).length > 0
  }

  /** Whether its marker is written, and not committed. */
  async #hasUncommittedMarker(connection: Connection, gid: string): Promise<boolean> {
    if ((await this.#findMarkerWriter(connection, gid)) === null || (await this.#readMarker(connection, gid)) !== null) return false
    // Committed and dropped between the two looks, it is not there any more.
    return (await this.#findMarkerWriter(connection, gid)) !== null
  }

  /** The session that has written a marker, committed or not; null when there is none. */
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
      // The level may hold still, for whoever has the connection next.
      connection.destroy()
      throw error
    }
  }

  /** How long something is known, in milliseconds; from now on, if it was not. */
  #trackAgeMs<Key>(firstSeenAt: Map<Key, number>, key: Key): number {
    const now = performance.now()
    const since = firstSeenAt.get(key) ?? now
    firstSeenAt.set(key, since)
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

  /** Of a branch on the server's list. Other programs name theirs as they like. */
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

/** The prepared branches of the whole server, of whoever they are. */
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
