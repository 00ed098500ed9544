/**
 * An in-memory database that takes part in global transactions. It serves users' unit tests, and seeded simulations in
 * which engines, networks and processes fail at the worst moment.
 *
 * The store plays the role of the server, and the participant is one of its clients. `participant.kill()` terminates
 * the client as SIGKILL would, and `store.crash()` crashes the server. The `fault` option simulates network failures:
 * the request is lost, the response is lost, or the request arrives long after the client has given up.
 */
import type { ReadDatabase } from '../contract.ts'
import { checkNames } from '../../std/options/bounds.ts'
import { HeadraceError, headraceErrorOf } from '../../std/errors/errors.ts'
import {
  type Branch,
  type BranchEnd,
  type BranchStart,
  type Decision,
  type PartitionEpoch,
  type Finding,
  type Participant,
  type ParticipantHandle,
  type PreparedBranch,
  gidPattern,
} from '../participant-contract.ts'
import { pause as realPause } from '../../std/async/backoff.ts'
import { detach } from '../../std/async/detach.ts'
import { branchDatabase, committedReader } from './database.ts'
import type { MemoryCall, MemoryFault, MemoryOptions } from './options.ts'
import { MemoryStore, type Session } from './store.ts'
import { waitAbortedError, waitForLock } from './lock-waits.ts'

export interface MemoryHandle<Name extends string = string> extends ParticipantHandle<Name> {
  readonly store: MemoryStore
  connect(): Promise<MemoryParticipant>
}

const memoryOptionNames = ['tables', 'canPrepare', 'canDecide', 'store', 'fault', 'delayMs', 'lateMs', 'lockWaitMs', 'pause', 'sql']

/**
 * Declares an in-memory database, for tests of global transactions.
 *
 * ```ts
 * const warehouse = memory('warehouse', {
 *   tables: { stock: { key: 'sku', rows: [{ sku: 'tea', units: 5 }] } },
 * })
 * await using coordinator = await createCoordinator({ deployment: 'test', databases: [warehouse] })
 * ```
 */
export function memory<Name extends string>(name: Name, options: MemoryOptions): MemoryHandle<Name> {
  checkNames(`memory '${name}'`, options, memoryOptionNames)
  const store = options.store ?? new MemoryStore(name, options.tables)
  return {
    kind: 'database',
    name,
    engine: 'memory',
    options: {},
    store,
    connect: async () => new MemoryParticipant(name, store, options),
  }
}

export class MemoryParticipant implements Participant {
  readonly name: string
  readonly engine = 'memory'
  readonly canPrepare: boolean
  readonly canDecide: boolean
  readonly reader: ReadDatabase
  readonly store: MemoryStore
  readonly #options: MemoryOptions
  readonly #sessions = new Set<Session>()
  readonly #pause: (ms: number, signal?: AbortSignal) => Promise<void>
  #isKilled = false

  constructor(name: string, store: MemoryStore, options: MemoryOptions) {
    checkNames(`memory '${name}'`, options, memoryOptionNames)
    this.name = name
    this.store = store
    this.canPrepare = options.canPrepare ?? true
    this.canDecide = options.canDecide ?? true
    this.#options = options
    this.#pause = options.pause ?? realPause
    this.reader = committedReader(store, options.sql, () => this.#simulateRequest('statement'))
  }

  /** Simulates the death of the client process. Its sessions are terminated, and its later calls have no effect. */
  kill(): void {
    this.#isKilled = true
    for (const session of this.#sessions) if (session.state === 'open' && session.committing === null) this.store.end(session)
  }

  async begin(start: BranchStart): Promise<Branch> {
    if (!gidPattern.test(start.gid)) throw new HeadraceError('option-invalid', `'${start.gid}' is not a gid.`)
    if (start.signal?.aborted === true) throw waitAbortedError('a branch')
    await this.#call('begin', start.gid, () => undefined)
    // Open the session only if the client got the response, because a real server ends the session of a lost connection.
    if (this.#isKilled || this.store.down) throw this.#unavailableError()
    const session = this.store.open(start.gid, start.epochs ?? [])
    this.#sessions.add(session)
    return this.#createBranch(session, start)
  }

  commitPrepared(gid: string): Promise<void> {
    return this.#call('commitPrepared', gid, () => this.store.endPrepared(gid, 'committed'))
  }

  rollbackPrepared(gid: string): Promise<void> {
    return this.#call('rollbackPrepared', gid, () => this.store.endPrepared(gid, 'aborted'))
  }

  prepared(prefix: string): Promise<PreparedBranch[]> {
    return this.#call('prepared', prefix, () =>
      [...this.store.prepared].filter(([gid]) => gid.startsWith(prefix)).map(([gid, { at }]) => ({ gid, preparedAt: at })),
    )
  }

  marker(gid: string): Promise<BranchEnd | null> {
    return this.#call('marker', gid, () => this.store.markers.get(gid) ?? null)
  }

  settle(gid: string): Promise<BranchEnd> {
    return this.#call('settle', gid, () => this.store.settle(gid))
  }

  decision(gid: string): Promise<Decision | null> {
    return this.#call('decision', gid, () => this.store.decisions.get(gid) ?? null)
  }

  decideAbort(gid: string, participants: readonly string[]): Promise<Decision> {
    return this.#call('decideAbort', gid, () => this.store.decideAbort(gid, participants))
  }

  decisions(prefix: string, limit: number): Promise<Decision[]> {
    return this.#call('decisions', prefix, () =>
      [...this.store.decisions.values()].filter(({ gid }) => gid.startsWith(prefix)).slice(0, limit),
    )
  }

  forget(gids: readonly string[]): Promise<void> {
    return this.#call('forget', gids[0] ?? '', () => this.store.forget(gids))
  }

  async raiseEpochs(epochs: readonly PartitionEpoch[]): Promise<void> {
    await this.#simulateRequest('statement')
    await this.#waitForLock(() => this.store.raiseEpochs(epochs), `the epochs of memory '${this.name}'`)
  }

  migration(): string {
    return ''
  }

  async migrate(): Promise<void> {
    await this.#simulateRequest('statement')
  }

  async check(): Promise<Finding[]> {
    if (this.store.down)
      return [{ name: 'reachable', level: 'error', message: `Memory '${this.name}' is down.`, remedy: 'Call restart().' }]
    return [{ name: 'reachable', level: 'ok', message: `Memory '${this.name}' responds.` }]
  }

  async close(): Promise<void> {
    this.kill()
  }

  #createBranch(session: Session, start: BranchStart): Branch {
    const { store } = this
    const { gid } = session
    let closed = false
    const assertOpen = (): void => {
      if (closed) throw new HeadraceError('transaction-closed', `The branch of '${gid}' in memory '${this.name}' has ended.`)
    }
    const end = (): void => {
      closed = true
      this.#sessions.delete(session)
    }
    const lock = async (table: string, key: string): Promise<void> => {
      const resource = `a row of table '${table}' in memory '${this.name}'`
      await this.#waitForLock(() => session.state !== 'open' || store.lock(session, table, key), resource, start)
      if (session.state !== 'open') throw this.#unavailableError()
    }
    const running = new Set<Promise<unknown>>()
    const run = <T>(operation: (session: Session, acquireLock: typeof lock) => Promise<T>): Promise<T> => {
      const statement = send(operation)
      running.add(statement)
      const untrack = (): void => void running.delete(statement)
      statement.then(untrack, untrack)
      return statement
    }
    /** Waits for all statements that were sent, because their failures must prevent a commit or prepare. */
    const awaitStatements = async (): Promise<void> => {
      while (running.size > 0) await Promise.allSettled(running)
    }
    const send = async <T>(operation: (session: Session, acquireLock: typeof lock) => Promise<T>): Promise<T> => {
      assertOpen()
      try {
        await this.#simulateRequest('statement')
        const fault = this.#fault('statement', gid)
        if (fault !== null && fault !== 'refused') {
          store.end(session)
          throw this.#unavailableError()
        }
        if (fault === 'refused')
          throw new HeadraceError(
            'sql-conflict',
            `Memory '${this.name}' aborted the statement because of a conflict with another transaction.`,
          )
        if (session.state !== 'open') throw this.#unavailableError()
        if (session.vote !== null) throw session.vote
        const result = await operation(session, lock)
        await this.#simulateResponse('statement')
        return result
      } catch (error) {
        session.vote ??= headraceErrorOf(error, 'sql-failed')
        throw error
      }
    }
    return {
      participant: this.name,
      gid,
      database: branchDatabase(store, this.#options.sql, { run }),
      get client() {
        assertOpen()
        session.wrote = true
        return session
      },
      get wrote() {
        return session.wrote
      },
      async savepoint() {
        assertOpen()
        if (session.vote !== null) throw session.vote
        store.savepoint(session)
      },
      async rollbackToSavepoint() {
        assertOpen()
        if (session.saved === null) throw new HeadraceError('sql-failed', 'There is no savepoint.')
        if (session.state !== 'open') throw new HeadraceError('engine-unavailable', `The session of '${gid}' is gone.`)
        session.overlay = new Map([...session.saved.overlay].map(([table, rows]) => [table, new Map(rows)]))
        session.vote = null
      },
      async releaseSavepoint() {
        assertOpen()
        session.saved = null
      },
      prepare: async () => {
        assertOpen()
        if (!this.canPrepare) throw new HeadraceError('prepare-unavailable', `Memory '${this.name}' cannot prepare.`)
        end()
        await awaitStatements()
        const open = (): boolean => session.state === 'open'
        try {
          await this.#call('prepare', gid, () => store.prepare(session))
        } finally {
          // End the session of an unprepared branch, unless a delayed prepare request is still on its way.
          if (open() && !this.#lateSessions.has(session)) store.end(session)
        }
      },
      commit: async (decision) => {
        assertOpen()
        end()
        await awaitStatements()
        await this.#commit(session, decision)
      },
      abort: async () => {
        if (closed) return
        end()
        await this.#delay('abort')
        store.end(session)
      },
    }
  }

  /** The sessions whose client has given up on a call that will still take effect, because of the `late` fault. */
  readonly #lateSessions = new Set<Session>()

  async #commit(session: Session, decision: Decision | undefined): Promise<void> {
    const { store } = this
    const commitAtOnce = (): void => {
      try {
        store.beginCommit(session, decision)
        store.endCommit(session, decision)
      } catch (error) {
        store.end(session)
        throw error
      }
    }
    try {
      await this.#simulateRequest('commit')
    } catch (error) {
      store.end(session)
      throw error
    }
    const fault = this.#fault('commit', session.gid)
    if (this.#isKilled) {
      store.end(session)
      throw this.#unavailableError()
    }
    if (fault === 'refused') {
      store.end(session)
      throw new HeadraceError('sql-conflict', `Memory '${this.name}' refused the commit.`)
    }
    const unknownOutcomeError = new HeadraceError(
      'transaction-unknown',
      `The connection to memory '${this.name}' was lost during the commit of '${session.gid}'.`,
    )
    if (fault === 'lost-before') {
      store.end(session)
      throw unknownOutcomeError
    }
    if (fault === 'late') {
      // In about half of the delayed commits, the marker and decision rows are already written, and block other sessions.
      const holdsRows = (this.#options.lateMs?.() ?? 0) % 2 === 0
      if (holdsRows) {
        try {
          store.beginCommit(session, decision)
        } catch {
          store.end(session)
          throw unknownOutcomeError
        }
      } else session.committing = null
      this.#runLate(session, () => (holdsRows ? store.endCommit(session, decision) : commitAtOnce()))
      throw unknownOutcomeError
    }
    commitAtOnce()
    if (fault === 'lost-after' || this.#isKilled) throw unknownOutcomeError
    try {
      await this.#simulateResponse('commit')
    } catch {
      throw unknownOutcomeError
    }
  }

  async #call<T>(call: MemoryCall, gid: string, action: () => T): Promise<T> {
    await this.#simulateRequest(call)
    const fault = this.#fault(call, gid)
    // The `fault` callback may have killed this client.
    if (this.#isKilled) throw this.#unavailableError()
    if (fault === 'refused') throw new HeadraceError('sql-busy', `Memory '${this.name}' is busy.`)
    if (fault === 'lost-before') throw this.#unavailableError()
    if (fault === 'late') {
      const session = call === 'prepare' ? [...this.#sessionsOf(gid)][0] : undefined
      this.#runLate(session, action)
      throw this.#unavailableError()
    }
    const result = action()
    if (fault === 'lost-after') throw this.#unavailableError()
    await this.#simulateResponse(call)
    return result
  }

  *#sessionsOf(gid: string): Generator<Session> {
    for (const session of this.store.sessions) if (session.gid === gid) yield session
  }

  #runLate(session: Session | undefined, action: () => unknown): void {
    if (session !== undefined) this.#lateSessions.add(session)
    const runAfterDelay = async (): Promise<void> => {
      await this.#pause(this.#options.lateMs?.() ?? 50)
      if (session !== undefined) this.#lateSessions.delete(session)
      if (this.store.down) return
      try {
        action()
      } catch {
        // The client has given up on this call, so there is no caller to report the error to.
        if (session !== undefined && session.state === 'open') this.store.end(session)
      }
    }
    detach(runAfterDelay())
  }

  #fault(call: MemoryCall, gid: string): MemoryFault | null {
    return this.#options.fault?.(call, gid) ?? null
  }

  async #delay(call: MemoryCall): Promise<void> {
    const ms = this.#options.delayMs?.(call) ?? 0
    if (ms > 0) await this.#pause(ms)
  }

  async #simulateRequest(call: MemoryCall): Promise<void> {
    await this.#delay(call)
    if (this.#isKilled || this.store.down) throw this.#unavailableError()
  }

  /** The call fails if the client or the server has died in the meantime. */
  async #simulateResponse(call: MemoryCall): Promise<void> {
    await this.#delay(call)
    if (this.#isKilled || this.store.down) throw this.#unavailableError()
  }

  async #waitForLock(tryAcquire: () => boolean, resource: string, start: Partial<BranchStart> = {}): Promise<void> {
    if (!tryAcquire())
      await waitForLock(this.store, tryAcquire, resource, { ...start, lockWaitMs: this.#options.lockWaitMs ?? 1_000, pause: this.#pause })
  }

  #unavailableError(): HeadraceError {
    return new HeadraceError('engine-unavailable', `Memory '${this.name}' does not respond.`)
  }
}
