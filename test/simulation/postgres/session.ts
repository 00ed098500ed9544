/**
 * One connection to the simulated PostgreSQL. The session processes the client's messages in order, and tracks the open
 * transaction and its waits. It supports only READ COMMITTED and a single savepoint. So a simulated query with `tables`,
 * which asks for a snapshot, must send all of its reads at once.
 */
import type { Socket } from '../net/socket.ts'
import { type Event, world } from '../world.ts'
import type { Result, Server, Session, Wait } from './contract.ts'
import type { SessionEvent } from './session-event.ts'
import type { Lock, Waiter } from './locks.ts'
import { storedName } from './schemas.ts'
import { type ParsedStatement, parseStatement } from './statement.ts'
import { type Key, type Settings, SqlError, Transaction } from './transaction.ts'
import { MessageReader, MessageWriter, type Row, textOf } from './wire.ts'

export class OpenSession implements Session {
  readonly server: Server
  readonly host: string
  readonly pid: number
  readonly socket: Socket
  transaction: Transaction | null = null
  readonly settings: Settings = new Map()
  /** The session-level advisory locks that this session holds. */
  readonly advisoryLocks = new Set<string>()
  isEnded = false
  /** Aborts the session's current lock wait with the given error. Null if the session is not waiting for a lock. */
  interrupt: ((error: SqlError) => void) | null = null
  readonly #reader = new MessageReader()
  readonly #writer = new MessageWriter()
  readonly #statements = new Map<string, ParsedStatement>()
  #portal: { readonly statement: ParsedStatement; readonly values: (string | null)[] } | null = null
  #described = false
  #hasStarted = false
  #busy = false
  /** True if the client has disconnected. The messages that it has already sent are still executed. */
  #closed = false
  /**
   * True if the current message is a simple Query or a Sync. After an error in such a message, the session does not
   * wait for another Sync.
   */
  #isSyncPoint = false
  /** True after an error in the extended query protocol. The session then skips all messages until the next Sync. */
  #skipsUntilSync = false
  #idleTimer: Event | null = null
  #startedAt = 0
  /** The partition whose home the current statement uses. */
  #partition: number | undefined

  constructor(server: Server, socket: Socket) {
    this.server = server
    this.socket = socket
    this.host = socket.connection?.clientHost ?? ''
    this.pid = server.nextId()
    socket.on('error', () => {})
    socket.on('close', () => {
      this.#closed = true
      this.#processMessages()
    })
    socket.on('data', (bytes: Buffer) => {
      this.#reader.append(bytes)
      this.#processMessages()
    })
    server.sessions.add(this)
  }

  /** Processes the received messages until none is left or a statement has to wait. */
  #processMessages(): void {
    if (this.#idleTimer !== null) this.#idleTimer.isActive = false
    while (!this.#busy && !this.isEnded) {
      const kind = this.#reader.next(this.#hasStarted)
      if (kind === null) break
      try {
        this.#handle(kind)
      } catch (error) {
        this.#failStatement(error)
      }
    }
    if (this.#busy || this.isEnded) return
    if (this.#closed) {
      this.end()
      return
    }
    const idleMs = this.transaction === null ? 0 : this.#setting('idle_in_transaction_session_timeout')
    if (idleMs > 0) this.#idleTimer = world.schedule(idleMs, this.server.process, () => this.terminate('25P03'))
  }

  #handle(kind: string): void {
    this.#isSyncPoint = kind === 'Q' || kind === 'S'
    if (kind === '') this.#handleStartup()
    else if (kind === 'X') this.end()
    else if (kind === 'S') {
      this.#skipsUntilSync = false
      this.#commitImplicit()
    } else if (this.#skipsUntilSync) return
    else if (kind === 'Q') this.#runScript(this.#reader.text().split(';'), 0)
    else if (kind === 'P') {
      const name = this.#reader.text()
      const text = this.#reader.text()
      this.#statements.set(name, parseStatement(text, this.server))
      this.#writer.emptyMessage('1')
    } else if (kind === 'B') {
      this.#reader.text()
      const name = this.#reader.text()
      const statement = this.#statements.get(name)
      if (statement === undefined) throw new SqlError('26000', `prepared statement "${name}" does not exist`)
      this.#portal = { statement, values: this.#reader.values() }
      this.#described = false
      this.#writer.emptyMessage('2')
    } else if (kind === 'D') this.#described = true
    else if (kind === 'E' && this.#portal !== null) {
      const { statement, values } = this.#portal
      this.#execute(statement, values, (result) => this.#writeResult(result, this.#described))
    } else if (kind === 'C') this.#writer.emptyMessage('3')
  }

  #handleStartup(): void {
    const code = this.#reader.int32()
    if (code === 80877102) {
      const pid = this.#reader.int32()
      for (const session of this.server.sessions)
        if (session.pid === pid) session.interrupt?.(new SqlError('57014', 'canceling statement due to user request'))
      this.end()
      return
    }
    this.#hasStarted = true
    const out = this.#writer
    out.begin('R')
    out.int32(0)
    out.end()
    out.begin('K')
    out.int32(this.pid)
    out.int32(7)
    out.end()
    this.#sendReady()
  }

  /** Runs the statements of a simple Query message, which have no parameters, one after the other. */
  #runScript(texts: readonly string[], index: number): void {
    const text = texts[index]?.trim()
    if (text === undefined) this.#commitImplicit()
    else if (text === '') this.#runScript(texts, index + 1)
    else {
      // All statements of one Query message run in one implicit transaction.
      if (texts.length > 1) this.transaction ??= new Transaction(this.host, true)
      this.#execute(parseStatement(text, this.server), [], (result) => {
        this.#writeResult(result, true)
        this.#runScript(texts, index + 1)
      })
    }
  }

  /** Commits the implicit transaction of statements that were sent without BEGIN, and then sends ReadyForQuery. */
  #commitImplicit(): void {
    if (this.transaction?.isImplicit)
      this.#drive(this.commit(), () => {
        this.#emit({ kind: 'committed' })
        this.#sendReady()
      })
    else this.#sendReady()
  }

  #emit(event: DistributiveOmit<SessionEvent, 'server' | 'session' | 'atMs'>): void {
    world.onSessionEvent?.({ ...event, server: this.server.name, session: this.pid, atMs: world.now })
  }

  #execute(statement: ParsedStatement, values: readonly (string | null)[], onResult: (result: Result) => void): void {
    const { text, run, isControl, partition, sentText = text } = statement
    this.#partition = partition
    world.onLog?.(world.now, `${this.host} SQL ${sentText.replaceAll('\n', ' ')} ${JSON.stringify(values)}`)
    if (!isControl) {
      this.assertNotAborted()
      this.transaction ??= new Transaction(this.host, true)
    }
    this.#startedAt = world.now
    if (world.onSessionEvent !== null) this.#emit({ kind: 'asked', text: sentText, values })
    this.#drive(run(this, values), (result) => {
      if (world.onSessionEvent !== null) this.#emit(resultEventOf(result))
      onResult(result)
      this.server.afterStatement?.(this, text)
    })
  }

  /** Runs a statement until it finishes or has to wait. A waiting statement is resumed later. */
  #drive<T>(steps: Generator<Wait, T, void>, onResult: (result: T) => void, error?: unknown): void {
    const step = error === undefined ? steps.next() : steps.throw(error)
    if (step.done === true) {
      onResult(step.value)
      return
    }
    this.#busy = true
    step.value((failed) => {
      if (this.isEnded) return
      this.#busy = false
      try {
        this.#drive(steps, onResult, failed)
      } catch (thrown) {
        this.#failStatement(thrown)
      }
      this.#processMessages()
    })
  }

  #failStatement(error: unknown): void {
    if (!(error instanceof SqlError)) throw error
    this.#emit({ kind: 'refused', code: error.code })
    if (this.transaction !== null) {
      if (this.transaction.isImplicit) this.rollback()
      else this.transaction.failed = true
    }
    this.#writeError(error)
    if (this.#isSyncPoint) this.#sendReady()
    else this.#skipsUntilSync = true
  }

  #writeError({ code, message, constraint }: SqlError): void {
    const out = this.#writer
    out.begin('E')
    for (const field of ['SERROR', `C${code}`, `M${message}`, ...(constraint === undefined ? [] : [`n${constraint}`])]) out.text(field)
    out.zeros(1)
    out.end()
  }

  #writeResult({ columns, rows = [], tag }: Result, described: boolean): void {
    const out = this.#writer
    if (described) {
      if (columns === undefined) out.emptyMessage('n')
      else out.raw(columns.rowDescription)
    }
    if (columns !== undefined)
      for (const row of rows) {
        out.begin('D')
        out.int16(columns.names.length)
        for (const name of columns.names) out.value(row[name] ?? null)
        out.end()
      }
    out.begin('C')
    out.text(tag ?? `SELECT ${rows.length}`)
    out.end()
  }

  #sendReady(): void {
    const { transaction } = this
    this.#writer.begin('Z')
    this.#writer.raw(transaction === null ? idle : transaction.failed ? inFailed : inTransaction)
    this.#writer.end()
    this.socket.write(this.#writer.take())
  }

  // The following methods manage transactions and locks.

  begin(): void {
    if (this.transaction === null) this.transaction = new Transaction(this.host, false)
    else this.transaction.isImplicit = false
  }

  /** Throws if the transaction has failed. A failed transaction accepts only the statements that end it. */
  assertNotAborted(): void {
    if (this.transaction?.failed) throw new SqlError('25P02', 'current transaction is aborted')
  }

  #setting(name: string): number {
    return this.transaction?.settings.get(name) ?? this.settings.get(name) ?? 0
  }

  *commit(): Generator<Wait, void, void> {
    const { transaction, server } = this
    if (transaction === null) return
    if (transaction.changes.size > 0) yield* this.#flushToDisk(transaction, () => server.apply(transaction))
    this.rollback()
  }

  *prepare(name: string): Generator<Wait, void, void> {
    const { transaction, server } = this
    if (transaction === null) return
    if (server.prepared.has(name)) throw new SqlError('42710', `transaction identifier "${name}" is already in use`)
    yield* this.#flushToDisk(transaction, () => void server.prepared.set(name, transaction))
    this.transaction = null
  }

  /** Simulates the disk write of a COMMIT or PREPARE, and then calls `end` to make the statement take effect. */
  *#flushToDisk(transaction: Transaction, end: () => void): Generator<Wait, void, void> {
    const { server } = this
    if (server.isDiskFull && world.random.chance(0.7)) throw new SqlError('53100', 'could not extend file: No space left on device')
    transaction.pendingEnd = end
    if (!transaction.isAsyncCommit) yield (resume) => void world.schedule(world.random.next() * server.commitMsMax, server.process, resume)
    transaction.pendingEnd = null
    end()
  }

  /** Ends the transaction, and grants its locks to the transactions that are waiting for them. */
  rollback(): void {
    const { transaction, server } = this
    if (transaction === null) return
    this.transaction = null
    server.locks.releaseAll(transaction, server.process)
  }

  /** Locks a row. Waits for the lock if necessary, up to the session's timeouts. */
  *lock(table: string, key: Key, shared = false): Generator<Wait, void, void> {
    const { server, transaction } = this
    if (transaction === null) return
    const name = `${storedName(table, this.#partition)}/${key}`
    if (shared) transaction.sharedRowLocks.add(name)
    const lock = server.locks.tryAcquire(name, transaction, shared)
    if (lock !== null) yield (resume) => this.#waitFor(lock, { transaction, shared }, resume)
  }

  #waitFor(lock: Lock, request: Pick<Waiter, 'transaction' | 'shared'>, resume: (error?: SqlError) => void): void {
    const { process, locks } = this.server
    const timers: Event[] = []
    const endWait = (error?: SqlError): void => {
      this.interrupt = null
      for (const timer of timers) timer.isActive = false
      resume(error)
    }
    const waiter = { ...request, onGranted: () => endWait() }
    lock.waiters.push(waiter)
    this.interrupt = (error) => {
      if (locks.cancelWait(lock, waiter, process)) endWait(error)
    }
    const interruptAfter = (ms: number, error: SqlError): void => {
      if (ms > 0) timers.push(world.schedule(ms, process, () => this.interrupt?.(error)))
    }
    interruptAfter(this.#setting('lock_timeout'), new SqlError('55P03', 'canceling statement due to lock timeout'))
    const statementMs = this.#setting('statement_timeout')
    if (statementMs > 0)
      interruptAfter(
        Math.max(0.01, statementMs - world.now + this.#startedAt),
        new SqlError('57014', 'canceling statement due to statement timeout'),
      )
    const isDeadlocked = (): boolean => locks.isDeadlocked(lock, request.transaction)
    timers.push(world.schedule(1_000, process, () => isDeadlocked() && this.interrupt?.(new SqlError('40P01', 'deadlock detected'))))
  }

  /** Terminates the session, as an administrator or a timeout would. A commit in progress finishes first. */
  terminate(code = '57P01'): void {
    if (this.isEnded) return
    if (this.transaction?.pendingEnd) {
      world.schedule(0.1, this.server.process, () => this.terminate(code))
      return
    }
    world.log(`home ends a session of ${this.host}: ${code}`)
    this.#writer.take()
    this.#writeError(new SqlError(code, 'terminating connection'))
    this.socket.write(this.#writer.take())
    this.end()
  }

  end(): void {
    if (this.isEnded) return
    this.isEnded = true
    this.#emit({ kind: 'ended' })
    this.interrupt?.(new SqlError('57P01', 'terminating connection'))
    this.rollback()
    this.server.sessions.delete(this)
    this.socket.destroy()
  }

  // The following methods read and write rows as the current transaction sees them.

  get(table: string, key: Key): Row | undefined {
    const name = storedName(table, this.#partition)
    const own = this.transaction?.changes.get(name)?.get(key)
    return own === undefined ? this.server.table(name).get(key) : (own ?? undefined)
  }

  all(table: string): Row[] {
    const name = storedName(table, this.#partition)
    const own = this.transaction?.changes.get(name)
    const rows = this.server.table(name)
    if (own === undefined) return [...rows.values()]
    return [...new Map<Key, Row | null>([...rows, ...own]).values()].filter((row) => row !== null)
  }

  write(table: string, key: Key, row: Row | null): void {
    this.transaction?.write(storedName(table, this.#partition), key, row)
  }

  /**
   * Inserts a row, and returns true if a row was written. If the key already exists, `onConflict` returns the
   * replacement row, or null to keep the existing row.
   */
  *insert(table: string, key: Key, row: Row, constraint: string, onConflict?: (before: Row) => Row | null): Generator<Wait, boolean, void> {
    yield* this.lock(table, key)
    const before = this.get(table, key)
    if (before !== undefined && onConflict === undefined)
      throw new SqlError('23505', `duplicate key value violates unique constraint "${constraint}"`, constraint)
    const written = before === undefined ? row : (onConflict?.(before) ?? null)
    if (written !== null) this.write(table, key, written)
    return written !== null
  }

  /**
   * Replaces a row with the result of `next`, and returns the old row. If `next` returns null, the row is deleted. If
   * the row is missing or `next` returns undefined, nothing changes and null is returned.
   */
  *change(table: string, key: Key, next: (row: Row) => Row | null | undefined): Generator<Wait, Row | null, void> {
    yield* this.lock(table, key)
    const row = this.get(table, key)
    const changed = row === undefined ? undefined : next(row)
    if (row === undefined || changed === undefined) return null
    this.write(table, key, changed)
    return row
  }
}

type DistributiveOmit<T, Names extends PropertyKey> = T extends unknown ? Omit<T, Names> : never

function resultEventOf({ columns, rows = [] }: Result): { kind: 'answered'; columns: readonly string[]; rows: (string | null)[][] } {
  const names = columns?.names ?? []
  return { kind: 'answered', columns: names, rows: rows.map((row) => names.map((name) => textOf(row[name]))) }
}

const idle = Buffer.from('I')
const inTransaction = Buffer.from('T')
const inFailed = Buffer.from('E')
