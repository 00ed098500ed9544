/**
 * The server side of the in-memory database. It stores the committed data, the prepared branches, and the locks of each
 * session. Like a database server, the store outlives its clients, so tests can kill a client at any point.
 *
 * A session keeps the rows that it writes, or reads with a lock, locked until the session ends. A prepared session
 * survives both the death of its client and a crash of the server.
 */
import type { Row } from '../contract.ts'
import { checkNames } from '../../std/options/bounds.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { BranchEnd, Decision, PartitionEpoch } from '../participant-contract.ts'
import { keyText } from '../sql/row-key-string.ts'

export interface MemoryTable {
  /** The columns of the primary key. If the key is a single column, a new row that omits it gets an auto-incremented number. */
  readonly key: string | readonly string[]
  readonly rows?: readonly Row[] | undefined
}

export interface StoredTable {
  readonly key: readonly string[]
  readonly rows: Map<string, Row>
}

type Overlay = Map<string, Map<string, Row | null>>

/** The transaction of one client, as the server sees it. */
export interface Session {
  readonly gid: string
  /** The uncommitted row changes of this session. A null value marks a deleted row. */
  overlay: Overlay
  saved: { readonly overlay: Overlay; readonly wrote: boolean } | null
  wrote: boolean
  /** The error of a failed statement. While it is set, the session can only be rolled back. */
  vote: HeadraceError | null
  state: 'open' | 'prepared' | 'ended'
  /** Set while the session has written its marker, and on home also its decision, but has not committed them yet. */
  committing: 'marker' | 'decision' | null
}

export class MemoryStore {
  readonly name: string
  readonly tables: ReadonlyMap<string, StoredTable>
  readonly markers = new Map<string, BranchEnd>()
  readonly decisions = new Map<string, Decision>()
  readonly prepared = new Map<string, { readonly session: Session; readonly at: number }>()
  readonly sessions = new Set<Session>()
  readonly #epochs = new Map<string, number>()
  readonly #locks = new Map<string, Session>()
  /** For each partition, the sessions that have locked the partition's epoch so that it cannot increase. */
  readonly #epochHolders = new Map<string, Set<Session>>()
  readonly #lastIds = new Map<string, number>()
  #lockReleased: PromiseWithResolvers<void> = Promise.withResolvers()
  #isDown = false

  constructor(name: string, tables: Readonly<Record<string, MemoryTable>>) {
    this.name = name
    this.tables = new Map(
      Object.entries(tables).map(([table, definition]) => {
        checkNames(`The table '${table}' of memory '${name}'`, definition, ['key', 'rows'])
        const { key, rows = [] } = definition
        const columns = typeof key === 'string' ? [key] : [...key]
        return [table, { key: columns, rows: new Map(rows.map((row) => [keyOf(columns, row), row])) }]
      }),
    )
  }

  get down(): boolean {
    return this.#isDown
  }

  /** Resolves the next time that a session releases its locks. */
  get freed(): Promise<void> {
    return this.#lockReleased.promise
  }

  /** Simulates a server crash. All transactions that are neither committed nor prepared are lost. */
  crash(): void {
    this.#isDown = true
    for (const session of [...this.sessions]) this.end(session)
  }

  restart(): void {
    this.#isDown = false
  }

  table(name: string): StoredTable {
    const table = this.tables.get(name)
    if (table === undefined) throw new HeadraceError('sql-failed', `Memory '${this.name}' has no table '${name}'.`)
    return table
  }

  /** Returns the next number that is not a key in the table. As with a sequence, no number is returned twice. */
  nextId(session: Session, table: string): number {
    let id = (this.#lastIds.get(table) ?? 0) + 1
    while (this.read(session, table, keyText([id])) !== null) id += 1
    this.#lastIds.set(table, id)
    return id
  }

  /** The committed rows of a table. */
  rows(table: string): Row[] {
    return [...this.table(table).rows.values()]
  }

  open(gid: string, epochs: readonly PartitionEpoch[]): Session {
    for (const partitionEpoch of epochs) this.#checkEpoch(partitionEpoch)
    const session: Session = { gid, overlay: new Map(), saved: null, wrote: false, vote: null, state: 'open', committing: null }
    this.sessions.add(session)
    for (const partitionEpoch of epochs) {
      this.#epochs.set(partitionName(partitionEpoch), partitionEpoch.epoch)
      // Each branch of an owner holds a shared lock on the epoch. Raising the epoch waits for these branches to end.
      this.#holdersOf(partitionEpoch).add(session)
    }
    return session
  }

  /** Tries to lock a row for the session. Returns false if another session holds the lock. */
  lock(session: Session, table: string, key: string): boolean {
    const name = `${table}\0${key}`
    const holder = this.#locks.get(name)
    if (holder !== undefined && holder !== session) return false
    this.#locks.set(name, session)
    return true
  }

  read(session: Session, table: string, key: string): Row | null {
    const own = session.overlay.get(table)?.get(key)
    if (own !== undefined) return own
    return this.table(table).rows.get(key) ?? null
  }

  write(session: Session, table: string, key: string, row: Row | null): void {
    session.wrote = true
    const rows = session.overlay.get(table) ?? new Map<string, Row | null>()
    rows.set(key, row)
    session.overlay.set(table, rows)
  }

  savepoint(session: Session): void {
    session.saved = { overlay: new Map([...session.overlay].map(([table, rows]) => [table, new Map(rows)])), wrote: session.wrote }
  }

  prepare(session: Session): void {
    this.#assertCanCommit(session)
    this.#assertMarkerAbsent(session)
    session.state = 'prepared'
    this.sessions.delete(session)
    this.prepared.set(session.gid, { session, at: Date.now() })
  }

  /** Writes the marker and the decision. Until the commit finishes, other calls for the same gid must wait. */
  beginCommit(session: Session, decision: Decision | undefined): void {
    this.#assertCanCommit(session)
    this.#assertMarkerAbsent(session)
    if (decision !== undefined && this.decisions.has(decision.gid)) {
      throw new HeadraceError('gid-taken', `The decision of '${decision.gid}' already exists in memory '${this.name}'.`)
    }
    session.committing = decision === undefined ? 'marker' : 'decision'
  }

  endCommit(session: Session, decision: Decision | undefined): void {
    if (session.state !== 'open') throw new HeadraceError('sql-conflict', `The session of '${session.gid}' is gone.`)
    if (decision !== undefined) this.decisions.set(decision.gid, decision)
    this.#apply(session)
  }

  end(session: Session): void {
    if (session.state === 'ended') return
    session.state = 'ended'
    session.committing = null
    this.sessions.delete(session)
    this.prepared.delete(session.gid)
    for (const [name, holder] of this.#locks) if (holder === session) this.#locks.delete(name)
    for (const holders of this.#epochHolders.values()) holders.delete(session)
    const freed = this.#lockReleased
    this.#lockReleased = Promise.withResolvers()
    freed.resolve()
  }

  endPrepared(gid: string, end: BranchEnd): void {
    const prepared = this.prepared.get(gid)
    if (end === 'aborted') {
      if (prepared === undefined && this.#isCommitting(gid, 'marker')) throw busyError(this.name, gid)
      if (prepared !== undefined) this.end(prepared.session)
      if (!this.markers.has(gid)) this.markers.set(gid, 'aborted')
    } else if (prepared !== undefined) this.#apply(prepared.session)
    const marker = this.markers.get(gid)
    if (marker !== end) {
      throw new HeadraceError(
        'transaction-heuristic',
        `The branch of '${gid}' in memory '${this.name}' should have been ${end}, but ${marker === undefined ? 'is gone without a marker' : `is ${marker}`}.`,
      )
    }
  }

  settle(gid: string): BranchEnd {
    const marker = this.markers.get(gid)
    if (marker !== undefined) return marker
    if (this.#isCommitting(gid, 'marker')) throw busyError(this.name, gid)
    this.markers.set(gid, 'aborted')
    return 'aborted'
  }

  decideAbort(gid: string, participants: readonly string[]): Decision {
    const decision = this.decisions.get(gid)
    if (decision !== undefined) return decision
    if (this.#isCommitting(gid, 'decision')) throw busyError(this.name, gid)
    const abort: Decision = { gid, verdict: 'abort', participants: [...participants], decidedAt: Date.now() }
    this.decisions.set(gid, abort)
    return abort
  }

  forget(gids: readonly string[]): void {
    for (const gid of gids) {
      this.markers.delete(gid)
      this.decisions.delete(gid)
    }
  }

  /** Returns false, and changes nothing, while a branch holds one of the partitions under a lower epoch. */
  raiseEpochs(epochs: readonly PartitionEpoch[]): boolean {
    for (const partitionEpoch of epochs) this.#checkEpoch(partitionEpoch)
    for (const partitionEpoch of epochs) {
      if ((this.#epochs.get(partitionName(partitionEpoch)) ?? 0) < partitionEpoch.epoch && this.#holdersOf(partitionEpoch).size > 0)
        return false
    }
    for (const partitionEpoch of epochs) this.#epochs.set(partitionName(partitionEpoch), partitionEpoch.epoch)
    return true
  }

  #holdersOf(partitionEpoch: PartitionEpoch): Set<Session> {
    const name = partitionName(partitionEpoch)
    return this.#epochHolders.getOrInsertComputed(name, () => new Set<Session>())
  }

  #checkEpoch(partitionEpoch: PartitionEpoch): void {
    const highest = this.#epochs.get(partitionName(partitionEpoch)) ?? 0
    if (partitionEpoch.epoch >= highest) return
    throw new HeadraceError(
      'epoch-outdated',
      `Partition ${partitionEpoch.partition} of memory '${this.name}' has seen epoch ${highest}, not ${partitionEpoch.epoch}.`,
    )
  }

  #assertCanCommit(session: Session): void {
    if (session.state !== 'open') throw new HeadraceError('engine-unavailable', `The session of '${session.gid}' is gone.`)
    if (session.vote !== null) throw session.vote
  }

  #assertMarkerAbsent(session: Session): void {
    if (!this.markers.has(session.gid) && !this.prepared.has(session.gid)) return
    throw new HeadraceError('gid-taken', `The marker of '${session.gid}' already exists in memory '${this.name}'.`)
  }

  #isCommitting(gid: string, what: 'marker' | 'decision'): boolean {
    for (const session of this.sessions) {
      if (session.gid === gid && session.committing !== null && (what === 'marker' || session.committing === 'decision')) return true
    }
    return false
  }

  #apply(session: Session): void {
    for (const [table, rows] of session.overlay) {
      const stored = this.table(table).rows
      for (const [key, row] of rows) {
        if (row === null) stored.delete(key)
        else stored.set(key, row)
      }
    }
    this.markers.set(session.gid, 'committed')
    this.end(session)
  }
}

export function keyOf(columns: readonly string[], row: Row): string {
  return keyText(columns.map((column) => row[column]))
}

function busyError(store: string, gid: string): HeadraceError {
  return new HeadraceError('sql-busy', `A session of memory '${store}' still holds '${gid}'. Try again.`)
}

function partitionName({ deployment, partition }: PartitionEpoch): string {
  return `${deployment}\0${partition}`
}
