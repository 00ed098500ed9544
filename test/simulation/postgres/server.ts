/**
 * A simulated PostgreSQL server with the features that home needs: tables, row locks and commits that take time. It
 * also simulates crashes, failovers and a full disk.
 */
import { listenAt } from '../net/modules.ts'
import { type Process, world } from '../world.ts'
import type { AppTable, Server, Session, Table } from './contract.ts'
import { Locks } from './locks.ts'
import { partitionOfTables, plainName, storedName } from './schemas.ts'
import { OpenSession } from './session.ts'
import { type Changes, Standby } from './standby.ts'
import type { Transaction } from './transaction.ts'
import type { Row } from './wire.ts'

/** The information about a commit that the simulation's rules receive. */
export interface Commit {
  /** The name of the server. */
  readonly server: string
  readonly host: string
  /** The partition whose home the commit has changed. `before` and `after` are the row of that home. */
  readonly partition: number | undefined
  /** The changed rows, by stored table name (see `schemas.ts`) and key. Null stands for a deleted row. */
  readonly changes: ReadonlyMap<string, ReadonlyMap<string | number, Row | null>>
  readonly before: Row | undefined
  readonly after: Row | undefined
}

/** The time after which an asynchronous commit is certain to be on disk, in milliseconds. This is three times `wal_writer_delay`. */
const walFlushMs = 600
const usualCommitMsMax = 2.5

export class Postgres implements Server {
  partitionCount = 1
  readonly name: string
  readonly schema: Readonly<Record<string, AppTable>>
  readonly sessions = new Set<Session>()
  readonly locks = new Locks()
  readonly prepared = new Map<string, Transaction>()
  process: Process
  startedAt = 0
  /** The maximum duration of a commit, in milliseconds. */
  commitMsMax = usualCommitMsMax
  isDiskFull = false
  afterStatement: ((session: Session, text: string) => void) | null = null
  onCommit: (commit: Commit) => void = () => {}
  /** Called after a failover with the changes of the committed and prepared transactions that were lost. */
  onLostCommits: (transactions: readonly Changes[]) => void = () => {}
  readonly standby = new Standby()
  readonly #tables = new Map<string, Table>()
  /** The asynchronous commits since the last synchronous commit. A crash may undo them. */
  #unflushed: { readonly at: number; readonly undo: () => void }[] = []
  #lastId = 0

  constructor(name: string, schema: Readonly<Record<string, AppTable>>) {
    this.name = name
    this.schema = schema
    this.process = this.start()
  }

  start(): Process {
    if (this.process?.alive) return this.process
    const process = world.newProcess(this.name, this.name)
    this.process = process
    this.startedAt = world.now
    listenAt(process, `${this.name}:5432`, (socket) => new OpenSession(this, socket))
    return process
  }

  /** Lets each commit take up to `ms` milliseconds. Returns a function that restores the usual speed. */
  slowDown(ms: number): () => void {
    this.commitMsMax = ms
    return () => {
      this.commitMsMax = usualCommitMsMax
    }
  }

  /** Crashes the server. Only data that has reached the disk survives. A commit in progress takes effect or is lost, at random. */
  crash(): void {
    if (!this.process.alive) return
    const open = [...this.sessions].flatMap(({ transaction }) => transaction ?? [])
    for (const transaction of [...open, ...this.prepared.values()]) {
      const { pendingEnd } = transaction
      transaction.pendingEnd = null
      if (pendingEnd !== null && world.random.chance(0.5)) pendingEnd()
    }
    const atRisk = this.#unflushed.filter(({ at }) => at > world.now - walFlushMs)
    if (atRisk.length > 0) for (const { undo } of atRisk.slice(world.random.int(atRisk.length + 1)).reverse()) undo()
    this.sessions.clear()
    this.locks.keepOnly(this.prepared.values())
    this.process.kill('killed')
  }

  /**
   * Replaces the server with its standby, which lacks the commits of the last `behindMs` milliseconds. A standby that lags
   * also lacks all prepared transactions, including those whose commits it lacks.
   */
  failOver(behindMs: number): void {
    this.crash()
    const batch = (): unknown => this.table('headrace_home').get(1)?.['batch']
    const before = batch()
    const lost = this.standby.takeOver(this, behindMs).map(({ changes }) => changes)
    if (behindMs > 0) {
      for (const { changes } of this.prepared.values()) lost.push(changes)
      this.prepared.clear()
      this.locks.keepOnly([])
    }
    const batches = before === undefined ? '' : `, and goes back from batch ${before} to ${batch()}`
    world.log(`a standby that lacks ${lost.length} transactions takes the place of ${this.name}${batches}`)
    if (lost.length > 0) this.onLostCommits(lost)
    this.start()
  }

  readonly table = (name: string): Table => {
    let table = this.#tables.get(name)
    if (table === undefined) {
      table = new Map()
      this.#tables.set(name, table)
    }
    return table
  }

  /** Returns the rows of a table in all schemas. */
  rows(name: string): Row[] {
    return [...this.#tables].flatMap(([stored, table]) => (plainName(stored) === name ? [...table.values()] : []))
  }

  /** Returns a unique number, which is used as the process id of a session or to identify a row in a table without a key. */
  nextId(): number {
    this.#lastId += 1
    return this.#lastId
  }

  apply({ changes, host, isAsyncCommit }: Transaction): void {
    // The write-ahead log is written in order, so a synchronous commit also makes all earlier asynchronous commits durable.
    if (!isAsyncCommit) this.#unflushed = []
    else this.#unflushed.push({ at: world.now, undo: this.#undoOf(changes) })
    this.standby.recordCommit(this, changes)
    const partition = partitionOfTables(changes.keys())
    const home = this.table(storedName('headrace_home', partition))
    const before = home.get(1)
    for (const [name, rows] of changes) {
      const table = this.table(name)
      for (const [key, row] of rows) {
        if (row === null) table.delete(key)
        else table.set(key, row)
      }
    }
    this.onCommit({ server: this.name, host, partition, changes, before, after: home.get(1) })
  }

  #undoOf(changes: Transaction['changes']): () => void {
    const before = [...changes].flatMap(([name, rows]) => [...rows.keys()].map((key) => [name, key, this.table(name).get(key)] as const))
    return () => {
      for (const [name, key, row] of before) {
        if (row === undefined) this.table(name).delete(key)
        else this.table(name).set(key, row)
      }
    }
  }
}
