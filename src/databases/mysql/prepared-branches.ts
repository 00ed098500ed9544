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
import { checkGid, endOf } from '../sql/system-tables.ts'
import type { Layout } from './system-tables/layout.ts'
import { markerLook, markerRead, markerSettle, xidOf } from './system-tables/statements.ts'
import { rowsOf } from '../../connections/mysql/results.ts'
import { recallForgotten } from './orphaned-branches.ts'
import type { Connection } from '../../connections/mysql/connection.ts'

/** How long another session may keep a prepared branch that is to end, before it is disconnected, in milliseconds. */
const attachedGraceMs = 500
/** How long the session that prepared a branch may take to leave, in milliseconds; one that is there for longer stays. */
const leaveMsMax = 200
/** Branches, and sessions, that are remembered; past it the oldest is forgotten. */
const rememberedMax = 10_000

export interface PreparedHost {
  readonly name: string
  readonly timeoutMs: number
  /** Whether the connections take several statements in one call. */
  readonly several: boolean
  /** MySQL lets a session go once it has prepared a branch, and anybody end it. */
  isMariadb(): boolean
  layout(): Layout
  /** Runs on a connection outside of any transaction. */
  aside<T>(run: (connection: Connection) => Promise<T>): Promise<T>
  /** The connection of our own that prepared it, if it is still there; it is the caller's from now on. */
  detach(gid: string): Connection | null
}

export class PreparedBranches {
  readonly #host: PreparedHost
  /** When a branch was first found to be kept by another session. */
  readonly #keptSince = new Map<string, number>()
  /** When the session that prepared some branch was first found to be there. */
  readonly #seenSince = new Map<number, number>()
  /** What was put back on the server's list here: it may have been empty. */
  readonly #recalled = new Map<string, number>()

  constructor(host: PreparedHost) {
    this.#host = host
  }

  async commit(gid: string): Promise<void> {
    checkGid(gid)
    if (await this.#onItsConnection(gid, 'commit')) return
    await this.#host.aside(async (connection) => {
      if ((await this.#isListed(connection, gid)) && (await this.#finish(connection, gid, 'commit'))) {
        if ((await this.#marker(connection, gid)) === 'committed') return
        await this.#recall(connection, gid)
        // Others have dropped the marker since it was committed.
        if (!this.#recalled.has(gid)) return
      }
      const ending =
        (await this.#marker(connection, gid)) ??
        (await this.#unlocked(connection, gid, () => this.#marker(connection, gid, ' lock in share mode')))
      if (ending !== 'committed') throw heuristic(this.#host.name, gid, 'commit', ending)
    })
  }

  async rollback(gid: string): Promise<void> {
    checkGid(gid)
    await this.#onItsConnection(gid, 'rollback')
    await this.#host.aside(async (connection) => {
      if (await this.#isListed(connection, gid)) await this.#finish(connection, gid, 'rollback')
      const ending = (await this.#marker(connection, gid)) ?? (await this.#unlocked(connection, gid, () => this.#settle(connection, gid)))
      if (ending === 'committed') throw heuristic(this.#host.name, gid, 'abort', ending)
    })
  }

  settle(gid: string): Promise<BranchEnd> {
    checkGid(gid)
    return this.#host.aside((connection) => this.#settle(connection, gid))
  }

  marker(gid: string): Promise<BranchEnd | null> {
    checkGid(gid)
    return this.#host.aside((connection) => this.#marker(connection, gid))
  }

  /** Of a whole gid it knows also whether the server has forgotten it. */
  list(prefix: string): Promise<PreparedBranch[]> {
    return this.#host.aside(async (connection) => {
      const gids: string[] = []
      for (const gid of await this.#onServer(connection))
        if (gid.startsWith(prefix) && (await this.#isHere(connection, gid))) gids.push(gid)
      const isWhole = gidPattern.test(prefix) && !prefix.endsWith('_')
      if (isWhole && !gids.includes(prefix) && (await this.#isOpen(connection, prefix))) gids.push(prefix)
      return gids.map((gid) => ({ gid, preparedAt: null }))
    })
  }

  /** The fast way: the connection that prepared it is still ours. False when it has to be done by another. */
  async #onItsConnection(gid: string, end: 'commit' | 'rollback'): Promise<boolean> {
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
    if (this.#host.isMariadb()) await this.#mustHaveLeft(connection, gid)
    try {
      await connection.run(`xa ${end} ${xidOf(gid, this.#host.name)}`, { timeoutMs: this.#host.timeoutMs, interruptible: false })
      this.#keptSince.delete(gid)
      return true
    } catch (error) {
      const number = errnoOf(error)
      if (number === errno.xaRolledBack) return false
      // MySQL lets a second one wait for a backup, too.
      if (number === errno.lockWaitTimeout) throw this.#busy(gid, 'the server has locked its tables, for example for a backup')
      if (number !== errno.unknownXid) throw error
      if (!(await this.#isListed(connection, gid))) return false
      if (await this.#isBeingEnded(connection, gid)) throw this.#busy(gid, 'another session is ending it')
      await this.#disconnectKeeper(connection, gid)
      throw this.#busy(gid, 'the session that prepared it is still connected, and has not released it')
    }
  }

  /** While the session that prepared a branch is leaving, the server says that the branch has ended, and forgets it. */
  async #mustHaveLeft(connection: Connection, gid: string): Promise<void> {
    const written = await this.#look(connection, gid)
    if (written === null || !written.isConnected || written.session === connection.id) return
    if (this.#sinceOf(this.#seenSince, written.session) < leaveMsMax) throw this.#busy(gid, 'the session that prepared it is connected')
  }

  async #settle(connection: Connection, gid: string): Promise<BranchEnd> {
    try {
      await this.#run(connection, markerSettle(this.#host.layout(), gid, this.#host.name))
    } catch (error) {
      // A prepared branch keeps the marker locked without any session.
      if (errnoOf(error) === errno.lockWaitTimeout && !(await this.#isListed(connection, gid)))
        await this.#disconnectKeeper(connection, gid)
      throw error
    }
    const ending = await this.#marker(connection, gid)
    if (ending === null)
      throw new HeadraceError('sql-busy', `The marker of ${gid} on MySQL '${this.#host.name}' was dropped meanwhile. Call again.`)
    return ending
  }

  /** Runs a statement that waits for the marker. What waits in vain may wait for a branch that the server has forgotten. */
  async #unlocked<T>(connection: Connection, gid: string, run: () => Promise<T>): Promise<T> {
    try {
      return await run()
    } catch (error) {
      if (errnoOf(error) === errno.lockWaitTimeout) await this.#recall(connection, gid)
      throw error
    }
  }

  /** Throws 'sql-busy' when the branch has not ended: a forgotten one is on the server's list then. */
  async #recall(connection: Connection, gid: string): Promise<void> {
    if (!this.#host.isMariadb() || !(await this.#isOpen(connection, gid))) return
    if (await recallForgotten(connection, this.#host.layout(), gid, this.#host.name, (text) => this.#run(connection, text)))
      this.#sinceOf(this.#recalled, gid)
    throw this.#busy(gid, 'it is still in progress, or the server had lost it from its list')
  }

  /**
   * Ends the session that keeps a branch to itself, for a process that is paused
   * or cut off: a prepared branch stays prepared, and any other is undone.
   *
   * Only for a branch that its session is known to have. A prepared one outlives a
   * restart of the server, and the number in its marker is then that of a stranger.
   */
  async #disconnectKeeper(connection: Connection, gid: string): Promise<void> {
    if (this.#sinceOf(this.#keptSince, gid) < attachedGraceMs) return
    const id = (await this.#look(connection, gid))?.session ?? connection.id
    // It may have ended by itself, or belong to an account that we may not touch.
    if (id !== connection.id && (await this.#marker(connection, gid)) === null)
      await this.#run(connection, `kill connection ${id}`).catch(() => undefined)
  }

  /** The server hides a branch from others while XA COMMIT or XA ROLLBACK runs, which may wait for a backup. */
  async #isBeingEnded(connection: Connection, gid: string): Promise<boolean> {
    const xid = xidOf(gid, this.#host.name).replaceAll("'", "''")
    const text = `select 1 from information_schema.processlist where info in ('xa commit ${xid}', 'xa rollback ${xid}')`
    return (await this.#run(connection, text)).length > 0
  }

  /** Whether its marker is written, and not committed. */
  async #isOpen(connection: Connection, gid: string): Promise<boolean> {
    if ((await this.#look(connection, gid)) === null || (await this.#marker(connection, gid)) !== null) return false
    // Committed and dropped between the two looks, it is not there any more.
    return (await this.#look(connection, gid)) !== null
  }

  /** The session that has written a marker, committed or not; null when there is none. */
  async #look(connection: Connection, gid: string): Promise<{ session: number; isConnected: boolean } | null> {
    const texts = ['set transaction isolation level read uncommitted', markerLook(this.#host.layout(), gid, this.#host.name)]
    try {
      const results = await runAll(connection, texts, this.#host.several, { timeoutMs: this.#host.timeoutMs, own: true, shape: 'a marker' })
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
  #sinceOf<Key>(known: Map<Key, number>, key: Key): number {
    const now = performance.now()
    const since = known.get(key) ?? now
    known.set(key, since)
    dropOldest(known, rememberedMax)
    return now - since
  }

  #busy(gid: string, why: string): HeadraceError {
    const { name } = this.#host
    return new HeadraceError('sql-busy', `The branch ${gid} on MySQL '${name}' has not ended: ${why}. Call again.`, {
      details: { database: name, gid },
      retryAfterMs: 50,
    })
  }

  async #marker(connection: Connection, gid: string, lock = ''): Promise<BranchEnd | null> {
    const [row] = await this.#run(connection, markerRead(this.#host.layout(), gid, this.#host.name) + lock)
    return endOf(row)
  }

  async #isListed(connection: Connection, gid: string): Promise<boolean> {
    return (await this.#onServer(connection)).includes(gid) && this.#isHere(connection, gid)
  }

  /** Of a branch on the server's list. Other programs name theirs as they like. */
  async #isHere(connection: Connection, gid: string): Promise<boolean> {
    return this.#recalled.has(gid) || (gidPattern.test(gid) && (await this.#look(connection, gid)) !== null)
  }

  async #onServer(connection: Connection): Promise<string[]> {
    const prepared = preparedOn(await this.#run(connection, 'xa recover'))
    return prepared.filter(({ participant }) => participant === this.#host.name).map(({ gid }) => gid)
  }

  async #run(connection: Connection, text: string) {
    const [result] = await connection.run(text, { timeoutMs: this.#host.timeoutMs, own: true, shape: text })
    return rowsOf(result)
  }
}

/** The prepared branches of the whole server, of whoever they are. */
export function preparedOn(rows: readonly Readonly<Record<string, unknown>>[]): { gid: string; participant: string }[] {
  return rows.map((row) => {
    const data = row['data'] instanceof Uint8Array ? Buffer.from(row['data']).toString('latin1') : String(row['data'])
    const length = Number(row['gtrid_length'])
    return { gid: data.slice(0, length), participant: data.slice(length, length + Number(row['bqual_length'])) }
  })
}

function heuristic(name: string, gid: string, asked: 'commit' | 'abort', found: BranchEnd | null): HeadraceError {
  const what =
    found === null
      ? 'it is not prepared and has no marker: somebody rolled it back by hand'
      : `its marker says ${found}: somebody ended it by hand, or two decisions were made`
  return new HeadraceError(
    'transaction-heuristic',
    `The branch ${gid} on MySQL '${name}' was supposed to ${asked}, but ${what}. Compare the databases, then run headrace tx resolve.`,
    { details: { database: name, gid, asked, found } },
  )
}
