/**
 * Implements home in the app's PostgreSQL database. Headrace's tables are in the same database as the user's tables, so
 * one transaction commits a whole batch, and the node stores nothing on its own disk. If the app has other databases,
 * that transaction also stores the decision for them (`home/servers`).
 *
 * Beginning a batch and committing it each take one pipelined message to the server:
 *
 *   begin    BEGIN, an advisory lock that contains the epoch, and a lookup of the ids that may already exist (outcomes.ts)
 *   commit   outcomes, commands, events, the fence (fenced-writer.ts) and COMMIT
 *
 * Reads that callers or operators can cause are *lookups*. They share a part of the pool, so the batch loop and the writes
 * never wait for a connection behind them.
 */
import { randomInt } from 'node:crypto'
import type { PipelineStatement, Result } from '../../connections/postgres/pipeline.ts'
import type { DecisionLog } from '../../databases/participant-contract.ts'
import { decisionPart } from '../../databases/postgres/system-tables/statements.ts'
import { notify } from '../../std/diagnostics.ts'
import type { Row } from '../../databases/contract.ts'
import type { PostgresBranch } from '../../databases/postgres/branch.ts'
import { holdEpochLock } from '../../databases/postgres/epoch-locks.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { endOfTurn } from '../../std/async/coalescer.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { Semaphore } from '../../std/async/semaphore.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import type { DeadItem } from '../../components/queue/outbox/feed-contract.ts'
import {
  type Batch,
  type BlockedKey,
  type DeadLetter,
  type DecidingBatch,
  type DecidingHome,
  defaultHomeName,
  type InheritedBatch,
  type Entry,
  type BlockedCleanup,
  type HistoryStore,
  type Home,
  type HomeCounts,
  type LiveCounts,
  type HomeOptions,
  type KnownId,
  type DeadLetterPage,
  noCounts,
  type ParkedPage,
  type QueuedEvent,
  type RedriveResult,
  type StoredOutcome,
} from '../contract.ts'
import { batchSizeIn, planRedrive, splitNewAndKnown, triedBatch } from '../stored-commands.ts'
import {
  isResponsive,
  homeClosedError,
  timeoutAsUnavailable,
  lockAsBusy,
  readWithRetry,
  rowWaitMs,
  zeroIfClosed,
} from '../batch-failures.ts'
import type { FollowUpChanges, FollowUpStore } from '../follow-up-contract.ts'
import { otherServersOf, serverNamesOf } from '../file-locations.ts'
import { closeWithTimeout } from '../servers/recovery.ts'
import { PostgresBatch } from './batch.ts'
import { CommitChanges, type WriteRotation } from './commit-changes.ts'
import { decisionLog } from './decision-log.ts'
import { OutcomeExpiry } from './outcome-expiry.ts'
import { type FencedWriter, runLongRead } from './fenced-writer.ts'
import { followUpReads } from './follow-ups.ts'
import { historyReads } from './history.ts'
import { writePages } from './saved-id-fingerprints.ts'
import { lockTableForWrite } from './outcome-statements.ts'
import { type RunQuery, outcomesOf, PostgresOutcomes } from './outcomes.ts'
import { locatorReader } from './id-fingerprint-loader.ts'
import { type SealedHome, SealedOutcomes } from './sealed-outcomes.ts'
import * as sql from './statements.ts'
import { UnfinishedBatches } from './unfinished-batches.ts'

/** How often the owner looks for a completed segment whose fingerprints it can save (see outcomes.ts). */
const pagesEveryMs = 1_000
/** How often an idle owner removes the finished batches from home, so that their query results are cached again. */
const finishedEveryMs = 250
/**
 * How long an inherited batch waits for a database that this version of the app does not have. During a deployment, a
 * node that has the database takes over within this time. Otherwise the database has left the app.
 */
const unknownDatabaseMsMax = 60_000
/**
 * An owner's epoch on the other servers is home's epoch times this number, plus a random part. Home's epoch alone would
 * not do: it rises while the owner runs, and it repeats after a failover that loses a takeover.
 */
export const serverEpochsPerEpoch = 2 ** 16

/** The state that was read from home when it was opened (see start.ts). */
export interface StartState {
  readonly participant: PostgresParticipant
  readonly identity: string
  readonly lock: number
  readonly writer: FencedWriter
  readonly interrupted: boolean
  readonly lastAttempted: Entry | null
  readonly unfinished: readonly sql.UnfinishedBatch[]
  readonly sealed: readonly SealedHome[]
}

export class PostgresHome implements DecidingHome {
  readonly identity: string
  readonly epoch: number
  readonly decisions: DecisionLog
  readonly firstPosition: number
  readonly redone = 0
  readonly shared = true
  readonly interrupted: boolean
  readonly lastAttempted: Entry | null
  readonly lastBatchSize: number | null
  readonly followUps: FollowUpStore
  readonly liveCounts: LiveCounts
  readonly history: HistoryStore
  readonly #app: string
  readonly #participant: PostgresParticipant
  readonly #names: ReadonlySet<string>
  readonly #statementTimeoutMs: number
  readonly #lock: number
  readonly #writer: FencedWriter
  readonly #writeLock = new Semaphore(1)
  readonly #lifetime = new Lifetime(homeClosedError)
  readonly #outcomes: PostgresOutcomes
  readonly #sealed: SealedOutcomes
  readonly #expiry: OutcomeExpiry
  readonly #unfinished: UnfinishedBatches
  readonly #runQuery: RunQuery = (parts) => this.#read(...parts)
  readonly #runLookup: RunQuery = (parts) => this.#lookup(...parts)
  #batch: { readonly batch: DecidingBatch; readonly branch: PostgresBranch } | null = null

  constructor({ participant, identity, lock, writer, interrupted, lastAttempted, unfinished, sealed }: StartState, options: HomeOptions) {
    const { app, databases, outcomeRetentionMs: retentionMs, statementTimeoutMs } = options
    this.identity = identity
    this.epoch = writer.row.epoch * serverEpochsPerEpoch + randomInt(serverEpochsPerEpoch)
    this.decisions = decisionLog(defaultHomeName(serverNamesOf(options)), participant, (build) => this.#writeBetweenBatches(build))
    this.firstPosition = writer.row.position + 1
    this.interrupted = interrupted
    this.lastAttempted = lastAttempted
    this.lastBatchSize = batchSizeIn(writer.row.tried)
    this.followUps = {
      ...followUpReads(participant, writer),
      change: (followUps, position) =>
        this.#writeBetweenBatches(async (changes) => ({ result: changes.changeFollowUps(followUps), position })),
    }
    this.history = historyReads(this.#runLookup, () => writer.row.rotation)
    this.#app = app
    this.#participant = participant
    this.#names = new Set(databases.map(({ name }) => name))
    this.#statementTimeoutMs = statementTimeoutMs
    this.#lock = lock
    this.#writer = writer
    this.#outcomes = new PostgresOutcomes(identity, writer.row.rotation)
    const [lifetime, outcomes] = [this.#lifetime, this.#outcomes]
    const write: WriteRotation = (build) => this.#write(async (changes) => ({ result: undefined, rotation: await build(changes) }))
    const expiry = new OutcomeExpiry({ app, participant, writer, outcomes, retentionMs, read: this.#runQuery, write })
    this.#expiry = expiry
    this.liveCounts = {
      get outcomes() {
        return expiry.outcomeCount
      },
      get dead() {
        return writer.counts.dead
      },
      get events() {
        return writer.counts.events
      },
      get deadEvents() {
        return writer.counts.deadEvents
      },
      get followUps() {
        return writer.counts.followUps
      },
    }
    const source = { app, identity, participant, writer, lifetime }
    detach(this.#runInBackground(outcomes.load(locatorReader(source), () => lifetime.untilClosed(endOfTurn()))))
    this.#sealed = new SealedOutcomes(source, sealed, retentionMs, options.partition)
    detach(this.#runInBackground(this.#sealed.load()))
    lifetime.every(pagesEveryMs, 'idle', () => this.#runInBackground(writePages({ ...source, outcomes, write })))
    this.#unfinished = new UnfinishedBatches(unfinished, options.taggingKey)
    lifetime.onClose(() => this.#unfinished.close())
    if (unfinished.length > 0) lifetime.after(unknownDatabaseMsMax, 'idle', () => this.#giveUpUnknownDatabases(options))
    if (unfinished.length > 0 || otherServersOf(options).length > 0) lifetime.every(finishedEveryMs, 'idle', () => this.#removeFinished())
  }

  get inherited(): readonly InheritedBatch[] {
    return this.#unfinished.inherited
  }

  markFinished(gid: string): void {
    this.#unfinished.markFinished(gid)
  }

  markRecovered(database: string): void {
    this.#unfinished.markRecovered(database)
  }

  async stopAsOutdated(refusal: HeadraceError): Promise<void> {
    this.#writer.requestEpochAbove(Math.floor(Number(refusal.details?.['highest'] ?? 0) / serverEpochsPerEpoch))
    try {
      await this.probe()
      const message = `Another database has seen a later owner than PostgreSQL '${this.#participant.name}' knows of. Home was restored or has failed over, or a copy of home uses the same database. This node takes over again.`
      notify(this.#app, 'warn', message)
    } catch {
      // Normally the later owner exists, and has fenced this owner. Otherwise the next owner gets the same refusal.
    }
    this.#writer.fail(new HeadraceError('fenced', refusal.message, { cause: refusal }))
  }

  /** Any commit removes the finished batches. Errors are ignored, because the next call retries and other code reports them. */
  async #removeFinished(): Promise<void> {
    if (!this.#unfinished.hasFinished || this.#writeLock.acquired > 0) return
    await this.#writeBetweenBatches(async () => ({ result: undefined })).catch(() => undefined)
  }

  #giveUpUnknownDatabases(options: HomeOptions): void {
    for (const database of new Set(this.inherited.flatMap(({ databases }) => databases))) {
      if (otherServersOf(options).some(({ name }) => name === database)) continue
      const message = `The last batch that wrote to database '${database}' may still be prepared there, but the app no longer has that database. The outcomes of the batch are reported anyway. An owner whose app has the database would commit the batch there.`
      notify(this.#app, 'warn', message, { database })
      this.markRecovered(database)
    }
  }

  /** Ignores the task's error if home has been closed or has failed. */
  async #runInBackground(work: Promise<void>): Promise<void> {
    try {
      await work
    } catch (error) {
      if (!this.#lifetime.isClosed && !this.#writer.hasFailed) throw error
    }
  }

  /** The number of the last batch that is known to be committed. */
  get batch(): number {
    return this.#writer.row.batch
  }

  /** See `ConnectionPool.markSuspect`. */
  markConnectionsSuspect(): () => void {
    return this.#participant.doubt()
  }

  async append(entries: readonly Entry[], followUps?: FollowUpChanges): Promise<KnownId[]> {
    const position = entries.reduce((highest, entry) => Math.max(highest, entry.position), 0)
    const known = await this.#write(async (changes) => {
      const ids = entries.map(({ id }) => id)
      const outcomes = await this.#findOutcomes(ids, this.#runQuery)
      const [waiting] = await this.#read(sql.knownAmong(ids))
      const known = sql.knownIn(waiting)
      const sorted = splitNewAndKnown(entries, { decided: (id) => outcomes.get(id), waiting: (id) => known.get(id) })
      changes.insertCommands(sorted.fresh.filter(({ suspect }) => !suspect))
      changes.park(sorted.fresh.filter(({ suspect }) => suspect))
      if (followUps !== undefined) changes.changeFollowUps(followUps)
      crashPoint('append.before-commit')
      return { result: sorted.known, position }
    })
    crashPoint('append.after-commit')
    return known
  }

  async read({ after, limit, bytesMax }: Parameters<Home['read']>[0]): Promise<Entry[]> {
    const [rows] = await this.#read(sql.waitingAfter(after, limit, bytesMax))
    return sql.entriesIn(rows)
  }

  async parked(page: ParkedPage): Promise<Entry[]> {
    const [rows] = await this.#read(sql.parkedOf(page))
    return sql.entriesIn(rows)
  }

  suspect(positions: readonly number[], batchSize?: number): Promise<void> {
    return this.#updateCommands(positions, (entry) => ({ ...entry, suspect: true }), triedBatch(batchSize))
  }

  recordAttempt(position: number): Promise<void> {
    return this.#updateCommands([position], (entry) => ({ ...entry, attempts: entry.attempts + 1 }), { tried: position })
  }

  recordKill(position: number): Promise<void> {
    return this.#updateCommands([position], (entry) => ({ ...entry, attempts: Math.max(0, entry.attempts - 1), kills: entry.kills + 1 }), {
      tried: null,
    })
  }

  beginBehindCommit(ids: readonly string[]): Promise<DecidingBatch> | null {
    const previous = this.#batch?.branch
    return previous?.acceptsSuccessor === true && this.#writeLock.waiting === 0 ? this.begin([], ids, true, previous) : null
  }

  async begin(_databases: readonly string[], ids: readonly string[], mayDefer = false, previous?: PostgresBranch): Promise<DecidingBatch> {
    this.#lifetime.throwIfClosed()
    const locked = this.#writeLock.acquire()
    const unlock = (): void => detach(locked.then(() => this.#writeLock.release()))
    if (previous === undefined) await locked
    let branch: PostgresBranch | null = null
    try {
      this.#writer.throwIfFailed()
      branch = previous?.beginSuccessor() ?? (await this.#writer.begin(rowWaitMs))
      const ownBranch = branch
      const known = await this.#readKnownIds(branch, ids, mayDefer)
      this.#lifetime.throwIfClosed()
      const batch = new PostgresBatch({
        participant: this.#participant,
        names: this.#names,
        branch,
        ...known,
        commit: async (record, decisionsOf) => {
          const changes = new CommitChanges(this.#writer.counts)
          const { parts, rotation } = this.#outcomes.insert(this.#writer.row.rotation, record.outcomes, this.#writer.openMs)
          changes.add(...parts)
          changes.record(record)
          const number = this.#writer.row.batch + 1
          const decisions = decisionsOf?.(number) ?? []
          changes.add(...decisions.map(decisionPart))
          const committed = this.#unfinished.addToCommit(changes, number, record, decisions[0])
          crashPoint('commit.before-decision')
          await this.#writer.commit(ownBranch, changes, { position: record.position, tried: null, rotation })
          committed()
          crashPoint('commit.after-decision')
          return { version: this.#writer.row.batch, visible: null }
        },
        ended: () => {
          if (this.#batch?.branch === ownBranch) this.#batch = null
          unlock()
        },
      })
      this.#batch = { batch, branch }
      return batch
    } catch (error) {
      await branch?.abort()
      unlock()
      throw lockAsBusy(error)
    }
  }

  /** Sends a batch's first message, which looks up its ids. Sends more messages if the lookups do not fit into one. */
  async #readKnownIds(branch: PostgresBranch, ids: readonly string[], mayDefer: boolean): Promise<Pick<Batch, 'outcomes' | 'waiting'>> {
    const { row, counts } = this.#writer
    const pendingParts = [
      holdEpochLock(this.#lock, row.epoch),
      lockTableForWrite(row.rotation.current),
      ...(counts.waiting > 0 ? [sql.knownAmong(ids)] : []),
    ]
    let waiting: readonly Row[] = []
    const runQuery: RunQuery = async (parts) => {
      const first = pendingParts.splice(0)
      const results = (await branch.query([...first, ...parts])).map(({ rows }) => rows)
      if (first.length > 2) waiting = results[2] ?? []
      return results.slice(first.length)
    }
    const outcomes = await this.#findOutcomes(ids, runQuery)
    if (mayDefer && pendingParts.length === 2) branch.deferStatements(pendingParts)
    else if (pendingParts.length > 0) await runQuery([])
    return { outcomes, waiting: new Map([...sql.knownIn(waiting)].map(([id, { position: _, ...known }]) => [id, known])) }
  }

  /** Finds outcomes in this home, and in the sealed homes that it has replaced. */
  #findOutcomes(ids: readonly string[], runQuery: RunQuery): Promise<Map<string, StoredOutcome>> {
    if (this.#sealed.isEmpty) return this.#outcomes.find(ids, runQuery)
    return this.#sealed.find(ids, runQuery).then(async (old) => new Map([...old, ...(await this.#outcomes.find(ids, runQuery))]))
  }

  async outcomes(ids: readonly string[], purpose?: 'loop'): Promise<Map<string, StoredOutcome>> {
    this.#writer.throwIfFailed()
    return this.#findOutcomes(ids, purpose === 'loop' ? this.#runQuery : this.#runLookup)
  }

  async waitingAmong(ids: readonly string[], purpose?: 'loop'): Promise<Map<string, KnownId>> {
    this.#writer.throwIfFailed()
    if (this.#writer.counts.waiting === 0) return new Map()
    const [rows] = await (purpose === 'loop' ? this.#read(sql.knownAmong(ids)) : this.#lookup(sql.knownAmong(ids)))
    return new Map([...sql.knownIn(rows)].map(([id, { position: _, ...known }]) => [id, known]))
  }

  async counts(): Promise<HomeCounts> {
    this.#writer.throwIfFailed()
    const { lastEvent: _, ...cached } = this.#writer.counts
    const counts = { ...noCounts, ...cached, outcomes: this.#expiry.outcomeCount }
    if (counts.waiting === 0) return counts
    const [first] = await this.#lookup(sql.oldestCommand())
    return { ...counts, oldestAcceptedAt: sql.entriesIn(first)[0]?.acceptedAt ?? null }
  }

  async positions(): Promise<string | null> {
    const [[row]] = await this.#read(sql.positions())
    return (row?.['positions'] ?? null) as string | null
  }

  blockedKeys(): Promise<BlockedKey[]> {
    return readWithRetry(async () => {
      this.#writer.throwIfFailed()
      return this.#writer.counts.blockedKeys === 0 ? [] : sql.blockedIn(await runLongRead(this.#participant, sql.blockedKeys()))
    })
  }

  async deadLetters({ after, limit, bytesMax }: DeadLetterPage): Promise<DeadLetter[]> {
    const [rows] = await this.#lookup(sql.deadLetters(after, limit, bytesMax))
    return sql.deadLettersIn(rows)
  }

  async deadLetterBytes(positions: readonly number[]): Promise<Map<number, number>> {
    const [rows] = await this.#lookup(sql.deadLetterBytes(positions))
    return new Map(rows.map(({ position, bytes }) => [Number(position), Number(bytes)]))
  }

  async deadLetter(position: number): Promise<DeadLetter | null> {
    const [rows] = await this.#lookup(sql.deadLetterAt(position))
    return sql.deadLettersIn(rows)[0] ?? null
  }

  redrive(positions: readonly number[], wanted: (deadLetter: DeadLetter) => boolean = () => true): Promise<RedriveResult[]> {
    return this.#write(async (changes) => {
      const deadLetters = sql.deadLettersIn((await this.#read(sql.deadLettersAt(positions)))[0]).filter(wanted)
      if (deadLetters.length === 0) return { result: [] }
      const ids = deadLetters.map(({ id }) => id)
      const keys = deadLetters.map(({ key }) => key)
      const leaving = deadLetters.map(({ position }) => position)
      const hits = await this.#outcomes.findHits(ids, this.#runQuery)
      const [waiting, blocking] = await this.#read(sql.knownAmong(ids), sql.blockingDeadLetters(keys, leaving))
      const known = sql.knownIn(waiting)
      const { results, parked, resumedKeys, ...plan } = planRedrive(deadLetters, {
        outcomes: outcomesOf(hits),
        waits: (id) => known.has(id),
        blocking: sql.blockingIn(blocking),
      })
      const redrivenIds = new Set(plan.ids)
      changes.add(...this.#outcomes.deleteStatements(hits.filter(({ outcome }) => redrivenIds.has(outcome.id))))
      changes.removeDeadLetters(leaving)
      changes.park(parked)
      changes.rescheduleFollowUps(plan.rescheduled)
      changes.resumeKeys(resumedKeys)
      if (parked.length < deadLetters.length) changes.freeKeys(resumedKeys)
      return { result: results }
    })
  }

  drop(position: number): Promise<{ readonly key: string; readonly blocked: boolean } | null> {
    return this.#write(async (changes) => {
      const [deadLetter] = sql.deadLettersIn((await this.#read(sql.deadLetterAt(position)))[0])
      return { result: deadLetter === undefined ? null : { key: deadLetter.key, blocked: await this.#drop(changes, deadLetter) } }
    })
  }

  /** Deletes a dead letter. Returns true if it was the only dead letter that blocked its key, so that the key resumes. */
  async #drop(changes: CommitChanges, { position, key, blocks, followUp }: DeadLetter): Promise<boolean> {
    changes.removeDeadLetters([position])
    if (followUp !== undefined) changes.changeFollowUps({ deleteNumbers: [followUp.number], deleteNames: [], insert: [] })
    if (!blocks || (await this.#read(sql.blockingDeadLetters([key], [position])))[0].length > 0) return false
    changes.resumeKeys([key])
    changes.freeKeys([key])
    return true
  }

  async events(limit: number, after = 0): Promise<QueuedEvent[]> {
    this.#writer.throwIfFailed()
    if (this.#writer.counts.events + this.#writer.counts.deadEvents === 0) return []
    const [rows] = await this.#read(sql.firstEvents(limit, after))
    return sql.eventsIn(rows)
  }

  async skipEvents(topics: readonly string[], after: number, spanMax: number): Promise<number> {
    const last = Math.min(after + spanMax, this.#writer.counts.lastEvent)
    const [[other]] = await this.#read(sql.otherEvent(topics, after, last))
    return Math.max(after, other === undefined ? last : Number(other['n']) - 1)
  }

  deleteEvents(numbers: readonly number[]): Promise<void> {
    return this.#write(async (changes) => {
      changes.deleteEvents(numbers)
      return { result: undefined }
    })
  }

  markEvents(events: readonly QueuedEvent[]): Promise<number> {
    return this.#write(async (changes) => {
      const marked = sql.eventsToMark(events, (await this.#read(sql.eventsAt(events.map(({ n }) => n))))[0])
      changes.markEvents(marked)
      return { result: marked.length }
    })
  }

  async deadEvents({ after, limit }: { readonly after: number; readonly limit: number }): Promise<DeadItem[]> {
    this.#writer.throwIfFailed()
    if (this.#writer.counts.deadEvents === 0) return []
    const [rows] = await this.#lookup(sql.deadEvents(after, limit))
    return sql.deadEventsIn(rows)
  }

  dropEvent(n: number): Promise<boolean> {
    return this.#write(async (changes) => {
      const [rows] = await this.#read(sql.eventsAt([n]))
      const isDead = rows[0]?.['dead'] === true
      if (isDead) changes.dropEvent(n)
      return { result: isDead }
    })
  }

  probe(): Promise<void> {
    return this.#write(async () => ({ result: undefined }))
  }

  isResponsive(): Promise<boolean> {
    return isResponsive(this.#participant)
  }

  async isOwned(): Promise<boolean> {
    const results = await this.#participant.query([sql.ownedBy(this.#writer.row.owner)]).catch(() => [])
    return results[0]?.rows.length === 1
  }

  checkCapacity(): Promise<void> {
    return this.#participant.checkRoom()
  }

  prune(): Promise<number> {
    this.#sealed.expire()
    return zeroIfClosed(this.#expiry.step())
  }

  blockedCleanup(): BlockedCleanup | null {
    return this.#expiry.blocked
  }

  close(successor?: string): Promise<void> {
    return this.#lifetime.close(async () => {
      try {
        await withTimeout(this.#leave(successor), this.#statementTimeoutMs)
      } catch (error) {
        // Every acknowledged write is already in home, so a failure to close cleanly can be ignored.
        if (!HeadraceError.is(error)) throw error
      } finally {
        this.#writer.fail(homeClosedError())
        await closeWithTimeout(this.#participant)
      }
    })
  }

  async #leave(successor: string | undefined): Promise<void> {
    await this.#batch?.batch.abort()
    // This commit waits for any write in progress, because the callers of that write must receive its result.
    await this.#commit(async (changes) => {
      if (successor !== undefined) changes.add(sql.setSuccessor(successor))
      crashPoint('leave.before-commit')
      return { result: undefined, closed: true }
    })
    crashPoint('leave.after-commit')
  }

  /** Retries while the server is briefly unavailable, because a caller that requests an outcome prefers a delay to an error. */
  #read(...parts: PipelineStatement[]): Promise<Rows> {
    return this.#rowsOf(() => this.#participant.query(parts))
  }

  #lookup(...parts: PipelineStatement[]): Promise<Rows> {
    return this.#rowsOf(() => this.#participant.lookup(parts))
  }

  #rowsOf(query: () => Promise<readonly Result[]>): Promise<Rows> {
    return readWithRetry(async () => {
      this.#writer.throwIfFailed()
      return (await query()).map(({ rows }) => rows) as unknown as Rows
    })
  }

  /** Replaces each of these stored commands with the result of `changed`, and parks it. */
  #updateCommands(positions: readonly number[], changed: (entry: Entry) => Entry, rowChange: Partial<sql.HomeRow> = {}): Promise<void> {
    return this.#write(async (changes) => {
      if (positions.length === 0) return { result: undefined, ...rowChange }
      const [rows] = await this.#read(sql.commandsAt(positions))
      changes.removeCommands(positions)
      changes.park(sql.entriesIn(rows).map(changed))
      return { result: undefined, ...rowChange }
    })
  }

  /**
   * Runs a separate commit outside of a batch. `build` may read from home, because nothing else writes while it runs.
   * Throws once home is closing, so that no commit follows the commit that closes home.
   */
  async #write<T>(build: BuildCommit<T>, lockTimeoutMs?: number): Promise<T> {
    this.#lifetime.throwIfClosed()
    return this.#commit(build, lockTimeoutMs)
  }

  /** Like `#write`, for commits that alternate with batches. With another lock timeout than theirs, each would cost two more round trips. */
  #writeBetweenBatches<T>(build: BuildCommit<T>): Promise<T> {
    return this.#write(build, rowWaitMs).catch((error: unknown) => Promise.reject(lockAsBusy(error)))
  }

  async #commit<T>(build: BuildCommit<T>, lockTimeoutMs?: number): Promise<T> {
    await this.#writeLock.acquire()
    let branch: PostgresBranch | null = null
    try {
      this.#writer.throwIfFailed()
      const changes = new CommitChanges(this.#writer.counts)
      // Acquire the epoch's lock first, so that the next owner can find and terminate this session. If this machine
      // loses power while sending the pipelined statements, the server waits for the rest of them while rows stay
      // locked.
      changes.add(holdEpochLock(this.#lock, this.#writer.row.epoch))
      const { result, ...rowChange } = await build(changes)
      branch = await this.#writer.begin(lockTimeoutMs)
      const committed = this.#unfinished.addToCommit(changes, this.#writer.row.batch + 1)
      await this.#writer.commit(branch, changes, rowChange)
      committed()
      return result
    } catch (error) {
      await branch?.abort()
      throw timeoutAsUnavailable(error)
    } finally {
      this.#writeLock.release()
    }
  }
}

type BuildCommit<T> = (changes: CommitChanges) => Promise<{ readonly result: T } & Partial<sql.HomeRow>>
type Rows = readonly [Row[], Row[], Row[]]
