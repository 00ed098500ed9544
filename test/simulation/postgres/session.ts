/**
 * One connection: the messages of the client in their order, the transaction that
 * is open, and what it may wait for. READ COMMITTED, one savepoint.
 */
import type { Socket } from '../net/socket.ts'
import { type Event, world } from '../world.ts'
import type { Result, Server, Session, Wait } from './contract.ts'
import type { Heard } from './received.ts'
import type { Lock, Waiter } from './locks.ts'
import { type Known, known } from './statement.ts'
import { type Key, type Settings, SqlError, Transaction } from './transaction.ts'
import { In, Out, type Row, textOf } from './wire.ts'

export class OpenSession implements Session {
  readonly server: Server
  readonly host: string
  readonly process: number
  readonly socket: Socket
  transaction: Transaction | null = null
  readonly settings: Settings = new Map()
  /** Advisory locks of the session. */
  readonly locked = new Set<string>()
  gone = false
  /** Ends with an error what the session waits for. */
  interrupt: ((error: SqlError) => void) | null = null
  readonly #in = new In()
  readonly #out = new Out()
  readonly #statements = new Map<string, Known>()
  #portal: { readonly statement: Known; readonly values: (string | null)[] } | null = null
  #described = false
  #greeted = false
  #busy = false
  /** The client has gone. What it had sent is done all the same. */
  #closed = false
  /** What runs is a script, or a Sync: after an error no other Sync is waited for. */
  #isLast = false
  /** After an error nothing runs before the next Sync. */
  #skips = false
  #idle: Event | null = null
  #startedAt = 0

  constructor(server: Server, socket: Socket) {
    this.server = server
    this.socket = socket
    this.host = socket.connection?.other ?? ''
    this.process = server.number()
    socket.on('error', () => {})
    socket.on('close', () => {
      this.#closed = true
      this.#work()
    })
    socket.on('data', (bytes: Buffer) => {
      this.#in.hear(bytes)
      this.#work()
    })
    server.sessions.add(this)
  }

  /** Takes messages until one has to wait. */
  #work(): void {
    if (this.#idle !== null) this.#idle.live = false
    while (!this.#busy && !this.gone) {
      const kind = this.#in.next(this.#greeted)
      if (kind === null) break
      try {
        this.#handle(kind)
      } catch (error) {
        this.#refuse(error)
      }
    }
    if (this.#busy || this.gone) return
    if (this.#closed) {
      this.end()
      return
    }
    const idleMs = this.transaction === null ? 0 : this.#setting('idle_in_transaction_session_timeout')
    if (idleMs > 0) this.#idle = world.after(idleMs, this.server.process, () => this.terminate('25P03'))
  }

  #handle(kind: string): void {
    this.#isLast = kind === 'Q' || kind === 'S'
    if (kind === '') this.#greet()
    else if (kind === 'X') this.end()
    else if (kind === 'S') {
      this.#skips = false
      this.#endAlone()
    } else if (this.#skips) return
    else if (kind === 'Q') this.#script(this.#in.text().split(';'), 0)
    else if (kind === 'P') {
      const name = this.#in.text()
      const text = this.#in.text()
      this.#statements.set(name, known(text, this.server))
      this.#out.plain('1')
    } else if (kind === 'B') {
      this.#in.text()
      const name = this.#in.text()
      const statement = this.#statements.get(name)
      if (statement === undefined) throw new SqlError('26000', `prepared statement "${name}" does not exist`)
      this.#portal = { statement, values: this.#in.values() }
      this.#described = false
      this.#out.plain('2')
    } else if (kind === 'D') this.#described = true
    else if (kind === 'E' && this.#portal !== null) {
      const { statement, values } = this.#portal
      this.#execute(statement, values, (result) => this.#answer(result, this.#described))
    } else if (kind === 'C') this.#out.plain('3')
  }

  #greet(): void {
    const code = this.#in.int32()
    if (code === 80877102) {
      const process = this.#in.int32()
      for (const session of this.server.sessions)
        if (session.process === process) session.interrupt?.(new SqlError('57014', 'canceling statement due to user request'))
      this.end()
      return
    }
    this.#greeted = true
    const out = this.#out
    out.begin('R')
    out.int32(0)
    out.end()
    out.begin('K')
    out.int32(this.process)
    out.int32(7)
    out.end()
    this.#ready()
  }

  /** Statements without parameters, one after the other. */
  #script(texts: readonly string[], place: number): void {
    const text = texts[place]?.trim()
    if (text === undefined) this.#endAlone()
    else if (text === '') this.#script(texts, place + 1)
    else {
      // Statements in one message are one transaction.
      if (texts.length > 1) this.transaction ??= new Transaction(this.host, true)
      this.#execute(known(text, this.server), [], (result) => {
        this.#answer(result, true)
        this.#script(texts, place + 1)
      })
    }
  }

  /** What came without BEGIN is committed. */
  #endAlone(): void {
    if (this.transaction?.alone)
      this.#go(this.commit(), () => {
        this.#tell({ kind: 'committed' })
        this.#ready()
      })
    else this.#ready()
  }

  #tell(heard: DistributiveOmit<Heard, 'server' | 'session' | 'atMs'>): void {
    world.heard?.({ ...heard, server: this.server.name, session: this.process, atMs: world.now })
  }

  #execute({ text, run, controls }: Known, values: readonly (string | null)[], then: (result: Result) => void): void {
    world.tell?.(world.now, `${this.host} SQL ${text.replaceAll('\n', ' ')} ${JSON.stringify(values)}`)
    if (!controls) {
      this.mustWork()
      this.transaction ??= new Transaction(this.host, true)
    }
    this.#startedAt = world.now
    if (world.heard !== null) this.#tell({ kind: 'asked', text, values })
    this.#go(run(this, values), (result) => {
      if (world.heard !== null) this.#tell(answerOf(result))
      then(result)
      this.server.trap?.(this, text)
    })
  }

  /** Runs a statement until it ends, or waits. */
  #go<T>(steps: Generator<Wait, T, void>, then: (result: T) => void, error?: unknown): void {
    const step = error === undefined ? steps.next() : steps.throw(error)
    if (step.done === true) {
      then(step.value)
      return
    }
    this.#busy = true
    step.value((failed) => {
      if (this.gone) return
      this.#busy = false
      try {
        this.#go(steps, then, failed)
      } catch (thrown) {
        this.#refuse(thrown)
      }
      this.#work()
    })
  }

  #refuse(error: unknown): void {
    if (!(error instanceof SqlError)) throw error
    this.#tell({ kind: 'refused', code: error.code })
    if (this.transaction !== null) {
      if (this.transaction.alone) this.rollback()
      else this.transaction.failed = true
    }
    this.#tellError(error)
    if (this.#isLast) this.#ready()
    else this.#skips = true
  }

  #tellError({ code, message, constraint }: SqlError): void {
    const out = this.#out
    out.begin('E')
    for (const field of ['SERROR', `C${code}`, `M${message}`, ...(constraint === undefined ? [] : [`n${constraint}`])]) out.text(field)
    out.zeros(1)
    out.end()
  }

  #answer({ columns, rows = [], tag }: Result, described: boolean): void {
    const out = this.#out
    if (described) {
      if (columns === undefined) out.plain('n')
      else out.raw(columns.described)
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

  #ready(): void {
    const { transaction } = this
    this.#out.begin('Z')
    this.#out.raw(transaction === null ? idle : transaction.failed ? inFailed : inTransaction)
    this.#out.end()
    this.socket.write(this.#out.take())
  }

  // Transactions.

  begin(): void {
    if (this.transaction === null) this.transaction = new Transaction(this.host, false)
    else this.transaction.alone = false
  }

  /** In a transaction that has failed nothing runs but its end. */
  mustWork(): void {
    if (this.transaction?.failed) throw new SqlError('25P02', 'current transaction is aborted')
  }

  #setting(name: string): number {
    return this.transaction?.settings.get(name) ?? this.settings.get(name) ?? 0
  }

  *commit(): Generator<Wait, void, void> {
    const { transaction, server } = this
    if (transaction === null) return
    if (transaction.changes.size > 0) yield* this.#toDisk(transaction, () => server.apply(transaction))
    this.rollback()
  }

  *prepare(name: string): Generator<Wait, void, void> {
    const { transaction, server } = this
    if (transaction === null) return
    if (server.prepared.has(name)) throw new SqlError('42710', `transaction identifier "${name}" is already in use`)
    yield* this.#toDisk(transaction, () => void server.prepared.set(name, transaction))
    this.transaction = null
  }

  /** Its end is true once it is on disk. */
  *#toDisk(transaction: Transaction, end: () => void): Generator<Wait, void, void> {
    const { server } = this
    if (server.full && world.random.chance(0.7)) throw new SqlError('53100', 'could not extend file: No space left on device')
    transaction.ending = end
    if (!transaction.late) yield (go) => void world.after(world.random.next() * server.commitMsMax, server.process, go)
    transaction.ending = null
    end()
  }

  /** Ends the transaction, and gives its locks to who waits for them. */
  rollback(): void {
    const { transaction, server } = this
    if (transaction === null) return
    this.transaction = null
    server.locks.free(transaction, server.process)
  }

  /** Waits for a row, as long as the session may. */
  *lock(table: string, key: Key, shared = false): Generator<Wait, void, void> {
    const { server, transaction } = this
    if (transaction === null) return
    const name = `${table}/${key}`
    if (shared) transaction.shares.add(name)
    const lock = server.locks.take(name, transaction, shared)
    if (lock !== null) yield (go) => this.#waitFor(lock, { transaction, shared }, go)
  }

  #waitFor(lock: Lock, asked: Pick<Waiter, 'transaction' | 'shared'>, go: (error?: SqlError) => void): void {
    const { process, locks } = this.server
    const timers: Event[] = []
    const over = (error?: SqlError): void => {
      this.interrupt = null
      for (const timer of timers) timer.live = false
      go(error)
    }
    const waiter = { ...asked, granted: () => over() }
    lock.waiting.push(waiter)
    this.interrupt = (error) => {
      if (locks.giveUp(lock, waiter, process)) over(error)
    }
    const within = (ms: number, error: SqlError): void => {
      if (ms > 0) timers.push(world.after(ms, process, () => this.interrupt?.(error)))
    }
    within(this.#setting('lock_timeout'), new SqlError('55P03', 'canceling statement due to lock timeout'))
    const statementMs = this.#setting('statement_timeout')
    if (statementMs > 0)
      within(
        Math.max(0.01, statementMs - world.now + this.#startedAt),
        new SqlError('57014', 'canceling statement due to statement timeout'),
      )
    const isCircle = (): boolean => locks.isCircle(lock, asked.transaction)
    timers.push(world.after(1_000, process, () => isCircle() && this.interrupt?.(new SqlError('40P01', 'deadlock detected'))))
  }

  /** By an administrator, or a time limit. A commit that is under way comes to its end. */
  terminate(code = '57P01'): void {
    if (this.gone) return
    if (this.transaction?.ending) {
      world.after(0.1, this.server.process, () => this.terminate(code))
      return
    }
    world.log(`home ends a session of ${this.host}: ${code}`)
    this.#out.take()
    this.#tellError(new SqlError(code, 'terminating connection'))
    this.socket.write(this.#out.take())
    this.end()
  }

  end(): void {
    if (this.gone) return
    this.gone = true
    this.#tell({ kind: 'ended' })
    this.interrupt?.(new SqlError('57P01', 'terminating connection'))
    this.rollback()
    this.server.sessions.delete(this)
    this.socket.destroy()
  }

  // Rows, as this transaction sees them.

  get(table: string, key: Key): Row | undefined {
    const own = this.transaction?.changes.get(table)?.get(key)
    return own === undefined ? this.server.table(table).get(key) : (own ?? undefined)
  }

  all(table: string): Row[] {
    const own = this.transaction?.changes.get(table)
    const rows = this.server.table(table)
    if (own === undefined) return [...rows.values()]
    return [...new Map<Key, Row | null>([...rows, ...own]).values()].filter((row) => row !== null)
  }

  /** Returns whether a row was written; `otherwise` says what becomes of one that is there. */
  *insert(table: string, key: Key, row: Row, constraint: string, otherwise?: (before: Row) => Row | null): Generator<Wait, boolean, void> {
    yield* this.lock(table, key)
    const before = this.get(table, key)
    if (before !== undefined && otherwise === undefined)
      throw new SqlError('23505', `duplicate key value violates unique constraint "${constraint}"`, constraint)
    const written = before === undefined ? row : (otherwise?.(before) ?? null)
    if (written !== null) this.transaction?.write(table, key, written)
    return written !== null
  }

  /** Returns the row from before, or null when `next` leaves it as it is; a row of null is deleted. */
  *change(table: string, key: Key, next: (row: Row) => Row | null | undefined): Generator<Wait, Row | null, void> {
    yield* this.lock(table, key)
    const row = this.get(table, key)
    const changed = row === undefined ? undefined : next(row)
    if (row === undefined || changed === undefined) return null
    this.transaction?.write(table, key, changed)
    return row
  }
}

type DistributiveOmit<T, Names extends PropertyKey> = T extends unknown ? Omit<T, Names> : never

function answerOf({ columns, rows = [] }: Result): { kind: 'answered'; columns: readonly string[]; rows: (string | null)[][] } {
  const names = columns?.names ?? []
  return { kind: 'answered', columns: names, rows: rows.map((row) => names.map((name) => textOf(row[name]))) }
}

const idle = Buffer.from('I')
const inTransaction = Buffer.from('T')
const inFailed = Buffer.from('E')
