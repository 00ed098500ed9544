/**
 * A branch: the part of a transaction that runs in one PostgreSQL database.
 *
 * States: open → closing → ending → prepared, committed or aborted. An open branch
 * has *failed* when a statement ended with an error. It then takes nothing but
 * `abort`, or the rollback to a savepoint from before that statement. A branch
 * that is closing takes no more calls, and waits for those under way. Until its
 * end is sent, `abort` and its signal still undo it.
 *
 * Nothing is sent outside of the transaction: what waited on its way to the socket
 * is refused when the branch has ended meanwhile, for it would be true at once.
 *
 * Statements that belong together go in one message, and the server stops at the
 * first that fails. BEGIN goes with the first statement, which does not run without
 * it. The marker goes with PREPARE TRANSACTION or COMMIT, so that nothing is
 * prepared or committed without a marker.
 */
import type { Database, Row } from '../contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isPlainRead } from '../../std/text/sql-text.ts'
import type { Branch, BranchStart, Decision, PartitionEpoch } from '../participant-contract.ts'
import { databaseOf, type Verb } from '../sql/method-calls.ts'
import { lentClient, postgresMethods } from '../../connections/scoped-client.ts'
import { givenUp } from '../sql/abort-error.ts'
import { epochOutdated } from '../sql/system-tables.ts'
import { lostInCommit, sqlState } from '../../connections/postgres/errors.ts'
import type { Catalog } from './catalog/table-metadata.ts'
import { type PostgresConnection, deadlineGraceMs } from '../../connections/postgres/connection.ts'
import { noResult, type Part, type Result } from '../../connections/postgres/pipeline.ts'
import type { OwnSchema } from './system-tables/schema.ts'
import { decisionPart, durably, heldEpochs, markerPart, once, plain, preparedName, raisedEpochs } from './system-tables/statements.ts'
import { inTurn } from './methods/partial-indexes.ts'
import { backTo, forSession, forTransaction, forTransactionAtOnce, inUtc } from './session-settings.ts'
import { SharedMessage } from './pipelined-calls.ts'
import type { Statement, Verbs } from './methods/methods.ts'

/** How long ROLLBACK may take, in milliseconds; then the connection is closed, which undoes as well. */
const rollbackTimeoutMs = 2_000

type State = 'open' | 'closing' | 'ending' | 'prepared' | 'committed' | 'aborted'

export interface BranchContext {
  readonly name: string
  readonly connection: PostgresConnection
  readonly own: OwnSchema
  readonly catalog: Catalog
  readonly verbs: Verbs
  readonly start: BranchStart
  readonly isolation: string
  /** The session may idle this long inside the transaction, in milliseconds, before the server ends it. */
  readonly idleTimeoutMs: number
  /** The times are set for the session, once, and not for each transaction. */
  readonly settle: boolean
  /** Others use the session, too, so it lacks the settings that values rely on. */
  readonly isShared: boolean
  readonly beforePrepare: () => void
}

const settings: Part = { text: forTransactionAtOnce, values: [], keep: true, rows: true }
const settingsOneByOne = forTransaction.map(once)

const noop = (): void => {}

export class PostgresBranch implements Branch {
  readonly participant: string
  readonly gid: string
  readonly database: Database
  readonly #connection: PostgresConnection
  readonly #own: OwnSchema
  readonly #catalog: Catalog
  readonly #verbs: Verbs
  readonly #deadlineMs: number
  readonly #signal: AbortSignal | undefined
  readonly #beforePrepare: () => void
  #state: State = 'open'
  /** What goes out ahead of the first statement. */
  #ahead: readonly Part[]
  #wrote = false
  #failed: HeadraceError | null = null
  #stopped: HeadraceError | null = null
  #savepoint = false
  /** Resolves when the next call may be sent. */
  #gate: Promise<unknown> = Promise.resolve()
  #undone: Promise<boolean> | null = null
  #client: object | null = null
  /** Once the client is lent: what gives the session the zone that it came with. Null: it stays in UTC. */
  #clientZone: Part | null = null
  /** Stands for the locks that it holds. */
  #locks = {}
  readonly #running = new Set<Promise<unknown>>()
  /** While it is set, statements are added to it instead of being sent. */
  #shared: SharedMessage | null = null
  /** The shared message goes with the commit. */
  #waitsForCommit = false

  private constructor(context: BranchContext) {
    const { name, connection, catalog, verbs, start, isolation, idleTimeoutMs, settle, isShared, beforePrepare } = context
    this.participant = name
    this.gid = start.gid
    this.#connection = connection
    this.#own = context.own
    this.#catalog = catalog
    this.#verbs = verbs
    this.#deadlineMs = start.statementTimeoutMs + deadlineGraceMs
    this.#signal = start.signal
    this.#beforePrepare = beforePrepare
    const times = settle ? [] : timesOf(start, idleTimeoutMs)
    const lacksSettings = isShared || (!settle && connection.wasLent)
    // Where one snapshot serves all statements, the first of the app takes it: that may be a LOCK TABLE.
    const set = isolation === 'read committed' ? [settings] : settingsOneByOne
    this.#ahead = [
      // Never by a name that the server may have forgotten: what is sent behind it would run without it.
      once(`begin isolation level ${isolation}`),
      ...times.map((time) => plain(`set local ${time}`)),
      ...(lacksSettings ? set : []),
    ]
    this.database = databaseOf((verb) => this.#run(verb))
  }

  /** When it throws, nothing is left of the branch, and the connection is given back. */
  static async begin(context: BranchContext): Promise<PostgresBranch> {
    const { connection, start, idleTimeoutMs, settle } = context
    const { epochs = [], signal } = start
    const branch = new PostgresBranch(context)
    try {
      signal?.addEventListener('abort', branch.#stop)
      if (settle) {
        const times = timesOf(start, idleTimeoutMs).map((time) => `set ${time}`)
        await connection.settle([...times, ...(connection.wasLent ? [forSession] : [])].join('; '), branch.#deadlineMs)
      }
      if (epochs.length > 0) {
        const parts = context.own.placed(heldEpochs(epochs))
        const results = await connection.flight([...branch.#takeAhead(), ...parts], 'statement', branch.#deadlineMs)
        await branch.#raiseWhereBelow(
          epochs,
          results.slice(-parts.length).flatMap(({ rows }) => rows),
        )
      }
      if (branch.#stopped !== null) throw branch.#stopped
      return branch
    } catch (error) {
      const why = branch.#stopped ?? context.own.judged(error)
      await branch.abort()
      throw why
    }
  }

  get client(): unknown {
    if (this.#state !== 'open') throw this.#closed()
    this.#wrote = true
    this.#connection.unsettle()
    const ahead = this.#client === null ? this.#aheadOfClient() : []
    if (ahead.length > 0) {
      const begun = this.#connection.flight(ahead, 'statement', this.#deadlineMs)
      this.#keep(
        begun.then(noop, (error: unknown) => {
          // A statement before it has failed, and says why.
          if (sqlState((error as Error).cause) !== '25P02') this.#fail(error, undefined)
        }),
      )
    }
    this.#client ??= lentClient(this.#connection.client, postgresMethods, () => {
      if (this.#isOver()) throw this.#closed()
    })
    return this.#client
  }

  /** What the owner of the client sends comes after BEGIN, may begin with SET TRANSACTION, and runs in the zone that the session came with. */
  #aheadOfClient(): readonly Part[] {
    const ahead = this.#takeAhead().flatMap((part) => (part === settings ? settingsOneByOne : [part]))
    const back = backTo(this.#connection.greeting.zone)
    if (back === null) return ahead
    this.#clientZone = { ...once(back), isAside: true }
    return [...ahead.filter(({ text }) => text !== inUtc), this.#clientZone]
  }

  get wrote(): boolean {
    return this.#wrote
  }

  /** Statements of a home in this database, in one message: before those of the app. */
  async ask(parts: readonly Part[]): Promise<readonly Result[]> {
    this.#mustBeOpen()
    this.#mustGoOn('a statement')
    const placed = this.#own.placed(parts)
    const ahead = this.#takeAhead()
    try {
      return (await this.#connection.flight([...ahead, ...placed], 'statement', this.#deadlineMs)).slice(ahead.length)
    } catch (error) {
      throw this.#own.judged(error)
    }
  }

  /** Like `ask`, for statements whose results are not needed. They go out with the next message. */
  askLater(parts: readonly Part[]): void {
    this.#ahead = [...this.#ahead, ...this.#own.placed(parts).map((part): Part => ({ ...part, doing: 'call' }))]
  }

  /** As `Batch.together`. */
  together<T>(calls: () => T, withCommit: boolean): T {
    const message = new SharedMessage()
    this.#gate = this.#gate.then(() => (this.#shared = message))
    this.#waitsForCommit = withCommit
    try {
      return calls()
    } finally {
      if (!withCommit) this.#gate = this.#gate.then(() => this.#sendShared(message))
    }
  }

  async #sendShared(message: SharedMessage): Promise<void> {
    this.#shared = null
    try {
      const { parts } = message
      if (parts.length === 0) return
      this.#mustGoOn('a statement')
      const ahead = this.#takeAhead()
      message.resolve((await this.#connection.flight([...ahead, ...parts], 'statement', this.#deadlineMs)).slice(ahead.length))
    } catch (error) {
      message.rejectAll(error)
    }
  }

  waitForRows(ms: number): Promise<void> {
    return this.#control(`set local lock_timeout = ${Math.ceil(ms)}`)
  }

  async savepoint(): Promise<void> {
    // One level: the older one goes when a newer one is set.
    await this.#control(...(this.#savepoint ? ['release savepoint headrace'] : []), 'savepoint headrace')
    this.#savepoint = true
  }

  async releaseSavepoint(): Promise<void> {
    this.#mustBeOpen()
    if (!this.#savepoint) return
    this.#savepoint = false
    await this.#control('release savepoint headrace')
  }

  async rollbackToSavepoint(): Promise<void> {
    this.#mustBeOpen()
    // What was not awaited ends first: its failure is undone with the rest.
    await this.#settled()
    if (!this.#savepoint) throw new HeadraceError('internal', 'There is no savepoint to roll back to.')
    // Who has waited once for a row that others hold has waited for all: a batch is delayed once, however many need such a row.
    const impatient = this.#failed?.code === 'row-locked' ? ['set local lock_timeout = 1'] : []
    this.#failed = this.#stopped
    this.#locks = {}
    await this.#control('rollback to savepoint headrace', ...impatient)
  }

  async prepare(): Promise<void> {
    this.#beforePrepare()
    await this.#end('prepare', 'prepared', [
      markerPart(this.gid, this.participant),
      once(`prepare transaction '${preparedName(this.gid, this.participant)}'`),
    ])
  }

  async commit(decision?: Decision): Promise<void> {
    const decide = decision === undefined ? [] : [decisionPart(decision)]
    await this.#end('commit', 'committed', [markerPart(this.gid, this.participant), ...decide, plain('commit')])
  }

  /** Commits with these statements of a home in this database, all in one message. No marker: home itself says what is committed. */
  commitWith(parts: readonly Part[]): Promise<readonly Result[]> {
    return this.#end('commit', 'committed', [...parts, plain('commit')])
  }

  async abort(): Promise<void> {
    if (!this.#isOver()) this.#state = 'aborted'
    this.#shared?.resolve([])
    if (this.#state === 'aborted') await this.#undo()
  }

  async #end(doing: 'prepare' | 'commit', end: 'prepared' | 'committed', parts: readonly Part[]): Promise<readonly Result[]> {
    this.#mustBeOpen()
    this.#state = 'closing'
    // Whatever was sent and not awaited is part of the branch.
    await (this.#waitsForCommit ? this.#gate : this.#settled())
    const connection = this.#connection
    const shared = this.#shared
    this.#shared = null
    try {
      this.#mustGoOn(doing)
      const placed = this.#own.placed(parts)
      // From here on nothing is given up: nobody would know how the branch ended.
      this.#state = 'ending'
      this.#signal?.removeEventListener('abort', this.#stop)
      const ahead = [...this.#takeAhead(), ...(shared?.parts ?? []), durably]
      const results = await connection.flight([...ahead, ...placed], doing, this.#deadlineMs)
      const command = results.at(-1)?.command
      // In a transaction that has failed, both succeed with ROLLBACK.
      if (command !== doing.toUpperCase())
        throw new HeadraceError(
          'sql-failed',
          `PostgreSQL '${this.participant}' answered ${doing.toUpperCase()} with ${command}, so nothing was stored.`,
        )
      this.#state = end
      connection.release()
      return results.slice(ahead.length)
    } catch (error) {
      const isSent = this.#state === 'ending'
      this.#state = 'aborted'
      if (!(await this.#undo()) && isSent && doing === 'commit') throw lostInCommit(this.participant, error)
      shared?.rejectCulprit(error)
      throw isSent ? this.#own.judged(error) : error
    } finally {
      // Nobody reads the results of these calls. The commit tells whether they took effect.
      shared?.resolve([])
    }
  }

  /** Once, whoever asks. Resolves with whether the server has said so. */
  #undo(): Promise<boolean> {
    this.#undone ??= this.#rollBack()
    return this.#undone
  }

  async #rollBack(): Promise<boolean> {
    this.#signal?.removeEventListener('abort', this.#stop)
    const connection = this.#connection
    if (connection.pending > 0) {
      connection.cancel()
      await connection.settled()
    }
    // Also when the client believes that nothing is open: after an error it knows only later.
    if (this.#ahead.length === 0) await connection.rollBack(rollbackTimeoutMs)
    const isHeard = connection.lost === null
    connection.release()
    return isHeard
  }

  /** Until every call so far has been answered, and its failure is known. */
  async #settled(): Promise<void> {
    while (this.#running.size > 0) await Promise.allSettled(this.#running)
  }

  readonly #stop = (): void => {
    if (this.#stopped !== null || this.#isOver()) return
    this.#stopped = givenUp(`PostgreSQL '${this.participant}'`, this.#signal)
    this.#failed ??= this.#stopped
    if (this.#connection.pending > 0) this.#connection.cancel()
  }

  /** Makes epochs that are missing and raises those that are lower. Throws 'epoch-outdated' when one is higher. */
  async #raiseWhereBelow(epochs: readonly PartitionEpoch[], held: readonly Row[]): Promise<void> {
    const key = (deployment: unknown, partition: unknown): string => `${String(partition)} ${String(deployment)}`
    const seen = new Map(held.map(({ deployment, part, epoch }) => [key(deployment, part), Number(epoch)]))
    const below = epochs.filter(({ deployment, partition, epoch }) => {
      const highest = seen.get(key(deployment, partition))
      if (highest !== undefined && highest > epoch)
        throw epochOutdated(`PostgreSQL '${this.participant}'`, { deployment, partition, epoch }, highest)
      return highest !== epoch
    })
    if (below.length === 0) return
    const { text, values } = raisedEpochs(below)
    const { rowCount } = await this.#connection.query(this.#own.text(text), values, 'statement', this.#deadlineMs)
    const [first] = below
    if (first !== undefined && rowCount !== below.length) throw epochOutdated(`PostgreSQL '${this.participant}'`, first)
  }

  #run(verb: Verb): Promise<Row[] | number> {
    if (verb.verb === 'sql') return this.#send(!isPlainRead(verb.parts), async () => this.#verbs.sql(verb))
    const { table } = verb
    const columns = 'rows' in verb ? Object.keys(verb.rows[0] ?? {}) : [verb.column]
    return this.#send(
      verb.verb !== 'selectIn' && verb.verb !== 'selectKeys',
      async () => {
        const types = await this.#catalog.of(this.#verbs.names.table(table), columns, this.#connection, this.#deadlineMs)
        return this.#verbs.statement(verb, types)
      },
      table,
    )
  }

  async #control(...texts: string[]): Promise<void> {
    await this.#send(
      false,
      async () => ({ text: texts.at(-1) ?? '', values: [], rows: false, read: () => 0 }),
      undefined,
      texts.slice(0, -1),
    )
  }

  /**
   * Sends in the order of the calls; answers are awaited in between only where
   * the client does not pipeline. Any failure is a vote to abort.
   */
  #send(writes: boolean, make: () => Promise<Statement>, table?: string, before?: readonly string[]): Promise<Row[] | number> {
    if (this.#state !== 'open') return Promise.reject(this.#closed())
    const sent = this.#gate.then(async () => {
      this.#mustGoOn('a statement')
      if (writes) this.#wrote = true
      const statement = await make()
      this.#mustGoOn('a statement')
      const { text, values, rows, earlier } = statement
      // The statement of a verb checks the types of its columns itself.
      const locks = table === undefined && values.length > 0 ? this.#locks : undefined
      const zone = this.#clientZone
      // Not ahead of what controls savepoints: a transaction that has failed would refuse it.
      const first = before ?? (zone === null ? [] : [inUtc])
      const shared = this.#shared
      const parts = [...(shared === null ? this.#takeAhead() : []), ...first.map(plain), { text, values, keep: true, rows, locks }]
      const all =
        earlier === undefined ? parts : parts.toSpliced(-1, 0, ...earlier.map((each) => ({ text, values: each, keep: false, rows })))
      const message = zone === null ? all : [...all, zone]
      const answer = (shared?.add(message) ?? this.#connection.flight(message, 'statement', this.#deadlineMs)).then((results) =>
        earlier === undefined ? (results[parts.length - 1] ?? noResult) : inTurn(results.slice(parts.length - 1, all.length)),
      )
      answer.catch(() => undefined)
      return { answer, statement }
    })
    this.#gate = sent.then(
      ({ answer }) => (this.#connection.pipelined || this.#shared !== null ? undefined : answer.then(noop, noop)),
      // The failure must be known before a shared message is sent without this statement.
      (error: unknown) => this.#shared !== null && this.#fail(error, table),
    )
    const running = sent
      .then(async ({ answer, statement }) => {
        try {
          return statement.read(await answer)
        } catch (error) {
          throw statement.explain?.(error) ?? error
        }
      })
      .catch((error: unknown) => {
        throw this.#fail(error, table)
      })
    this.#keep(running.then(noop, noop))
    return running
  }

  /** A handler may leave a call unawaited: the branch is held to it all the same. */
  #keep(call: Promise<void>): void {
    const kept = call.finally(() => this.#running.delete(kept))
    this.#running.add(kept)
  }

  #takeAhead(): readonly Part[] {
    const ahead = this.#ahead
    this.#ahead = []
    return ahead
  }

  #fail(error: unknown, table: string | undefined): unknown {
    if (HeadraceError.is(error) && error.code === 'transaction-closed') return error
    const known = this.#stopped === null ? this.#own.judged(error) : withLockedTable(this.#stopped, error)
    this.#failed ??= HeadraceError.is(known) ? known : new HeadraceError('internal', String(known), { cause: known })
    if (table !== undefined) this.#catalog.forgetAfter(error, table)
    return known
  }

  #mustBeOpen(): void {
    if (this.#state !== 'open') throw this.#closed()
  }

  /** Whether its end was sent, or it was given up. */
  #isOver(): boolean {
    return this.#state !== 'open' && this.#state !== 'closing'
  }

  /** Asked right before a message is sent: what has come meanwhile counts. */
  #mustGoOn(doing: string): void {
    if (this.#isOver()) throw this.#closed()
    if (this.#stopped !== null) throw this.#stopped
    if (this.#failed !== null) throw this.#votedToAbort(doing)
    const { lost, pending, status } = this.#connection
    if (lost !== null) throw lost
    if (this.#ahead.length === 0 && pending === 0 && status === 'I')
      throw new HeadraceError('transaction-closed', `The transaction of PostgreSQL '${this.participant}' was ended through its client.`)
  }

  #closed(): HeadraceError {
    return new HeadraceError(
      'transaction-closed',
      `The transaction '${this.gid}' on PostgreSQL '${this.participant}' has ended: the call was not sent. Await every database call before the handler returns.`,
    )
  }

  #votedToAbort(doing: string): HeadraceError {
    const { code, message, details } = this.#failed ?? new HeadraceError('internal')
    return new HeadraceError(code, `${message} The transaction can only be rolled back, so ${doing} is refused.`, {
      ...(details === undefined ? {} : { details }),
      cause: this.#failed,
    })
  }
}

/** Why a statement was cancelled, with the table at which it was waiting then, if any. */
function withLockedTable(why: HeadraceError, error: unknown): HeadraceError {
  if (!HeadraceError.is(error) || error.details?.['lockedTable'] === undefined) return why
  const { database, lockedTable, lockedRow } = error.details
  return new HeadraceError(why.code, why.message, { details: { ...why.details, database, lockedTable, lockedRow }, cause: why.cause })
}

const timesOf = ({ statementTimeoutMs, lockTimeoutMs }: BranchStart, idleTimeoutMs: number): string[] => [
  `statement_timeout = ${statementTimeoutMs}`,
  `lock_timeout = ${lockTimeoutMs ?? 'default'}`,
  `idle_in_transaction_session_timeout = ${idleTimeoutMs}`,
]
