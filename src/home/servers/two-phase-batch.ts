/**
 * Includes database servers other than home (PostgreSQL, MySQL and MariaDB) in home's commit, using two-phase commit.
 *
 *   begin    Home looks up the ids. A branch begins with the first call to its database.
 *   commit 1 All branches that wrote are prepared, concurrently.
 *          2 Home commits the batch's record and the decision. This is the commit point.
 *          3 Phase 2: all branches commit, concurrently.
 *
 * A batch can therefore change both SQLite files and database servers, and takes effect in all of them or in none. If a
 * crash leaves branches prepared, the next start resolves them according to home's decisions, before it accepts a
 * command (`src/transaction/`).
 *
 * Invariants:
 * - A prepared branch is rolled back only if home can never decide to commit it.
 * - No batch begins on a database until all decided batches are visible there. Otherwise a handler would read stale
 *   data.
 * - If a database loses committed batches, the loss is logged (lost-batch-detector.ts).
 * - An unavailable database blocks no batch, because `begin` fails immediately (server-monitor.ts).
 * - A command is not charged with the failure of an unresponsive database. A statement timeout counts against the
 *   command only if the database responds to other requests.
 */
import type { Database } from '../../databases/contract.ts'
import type { Decision, PartitionEpoch, Participant, ParticipantHandle } from '../../databases/participant-contract.ts'
import { pause } from '../../std/async/backoff.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isRetryable } from '../../std/async/retry.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import { offerAttention } from '../../std/attention-sources.ts'
import type { Coordinator } from '../../transaction/coordinator-contract.ts'
import { openCoordinator } from '../../transaction/coordinator/coordinator.ts'
import type { CommitReceipt, GlobalTransaction } from '../../transaction/global-transaction-contract.ts'
import type { Batch, BatchRecord, Committed, DecidingBatch, DecidingHome, Home, HomeOptions } from '../contract.ts'
import { unfinishedBatchSource } from './inspect.ts'
import {
  unavailableRetryMs,
  BatchFailures,
  homeClosedError,
  isConflict,
  tagUnavailable,
  timeoutAsUnavailable,
  rowWaitMs,
} from '../batch-failures.ts'
import { ServerLossDetector } from './lost-batch-detector.ts'
import { deploymentOf, takeOver, retryWhileUnavailable } from './recovery.ts'
import { ServerMonitor } from './server-monitor.ts'

/**
 * The maximum time from the start of a batch to its decision. Normally the timeouts of its handlers and statements end
 * a batch much sooner.
 */
const batchTimeoutMs = 3_600_000
/** The number of connections per database for phase 2 and recovery, in addition to the batch's own connection. */
const extraConnections = 4
/**
 * How long a batch waits for phase 2 of its commit. After that, only the batch's outcomes keep waiting, and the next
 * batch may begin on other databases.
 */
const phase2WaitMs = 50
/** If phase 2 of a commit takes longer than this many milliseconds, the database is treated as unavailable, even if it responds. */
const phase2UnavailableMs = 1_000
/**
 * The timeouts for closing the databases, in milliseconds. `failed` applies after a failed start. `worked` applies
 * after normal operation, when there may be transactions to finish.
 */
const closeMsMax = { failed: 500, worked: 5_000 }

/**
 * Connects to the app's database servers, and takes them over from any previous owner. Returns the same `home` object,
 * extended so that its batches include the servers, and its `close` also closes them.
 */
export async function withServers(home: DecidingHome, servers: readonly ParticipantHandle[], options: HomeOptions): Promise<Home> {
  const deadline = performance.now() + options.databaseWaitMs
  const lifetime = new Lifetime()
  const dependencies = { app: options.app, deployment: deploymentOf(home.identity), epoch: home.epoch, home: home.decisions }
  const lossDetectors = new Map<string, ServerLossDetector>()
  // A `ServerLossDetector` uses commit markers to detect commits that a database server has lost. Install it as soon as the
  // server is connected, before recovery can delete a marker.
  const guarded = (handle: ParticipantHandle): ParticipantHandle => ({
    ...handle,
    name: handle.name,
    async connect(connectOptions) {
      const participant = await handle.connect(connectOptions)
      const guard = ServerLossDetector.guard(participant, dependencies)
      if (guard !== null) lossDetectors.set(participant.name, guard)
      return participant
    },
  })
  try {
    const { coordinator, epoch } = await takeOverServers(home, servers.map(guarded), options)
    try {
      for (const each of lossDetectors.values()) await retryWhileUnavailable(() => each.start(lifetime), deadline, options)
    } catch (error) {
      await lifetime.close(() => withTimeout(coordinator.close(), closeMsMax.failed))
      throw error
    }
    return addTwoPhaseCommit(home, { coordinator, epoch, lossDetectors, lifetime }, options)
  } catch (error) {
    await home.close()
    throw error
  }
}

/**
 * Connects to the app's database servers, and takes them over from earlier owners. `home` stores the commit decisions
 * for these servers. It is either a home, or a journal (the state file of version 0.1.0) that is being imported. The
 * caller must close the returned coordinator.
 */
export async function takeOverServers(
  home: Pick<DecidingHome, 'identity' | 'epoch' | 'decisions'>,
  servers: readonly ParticipantHandle[],
  options: HomeOptions,
): Promise<{ readonly coordinator: Coordinator; readonly epoch: PartitionEpoch }> {
  let coordinator: Coordinator | null = null
  try {
    coordinator = await openCoordinator(
      {
        deployment: deploymentOf(home.identity),
        databases: servers,
        logs: [home.decisions],
        home: home.decisions.name,
        epoch: home.epoch,
        // Only the current owner can commit a decision to home, so a coordinator with an older epoch can never commit again.
        isRetired: ({ epoch }) => epoch !== null && epoch < home.epoch,
        transactionsMax: 1 + extraConnections,
        timeoutMs: batchTimeoutMs,
        statementTimeoutMs: options.statementTimeoutMs,
        phase2WaitMs,
      },
      { isOfApp: true },
    )
    return { coordinator, epoch: await takeOver(coordinator, home, options) }
  } catch (error) {
    // The timeout prevents waiting for an unresponsive database.
    if (coordinator !== null) await withTimeout(coordinator.close(), closeMsMax.failed)
    throw error
  }
}

interface Servers {
  readonly coordinator: Coordinator
  readonly epoch: PartitionEpoch
  readonly lossDetectors: ReadonlyMap<string, ServerLossDetector>
  readonly lifetime: Lifetime
}

/** Extends `home` in place, so that its batches include the database servers, and its `close` also closes them. */
function addTwoPhaseCommit(
  home: DecidingHome,
  { coordinator, epoch, lossDetectors, lifetime }: Servers,
  { statementTimeoutMs }: HomeOptions,
): Home {
  const { participants } = coordinator.deployment
  const [begin, close] = [home.begin.bind(home), home.close.bind(home)]
  /**
   * The decided transactions that are still in phase 2, each with the names of its databases and the time since which
   * it has been pending.
   */
  const unfinished = new Map<string, { readonly names: readonly string[]; readonly since: number }>()
  offerAttention(lifetime, () => [unfinishedBatchSource(unfinished)])
  let probes = 0
  // To test whether a database server is available, a probe opens a transaction branch, as a batch does. The readers' connections
  // would prove nothing, because they are separate and can work without a primary server.
  const probe = async (participant: Participant, mayWrite: boolean): Promise<void> => {
    const gid = `ask_${epoch.deployment}_${epoch.epoch}_${++probes}`
    // To test whether the server accepts writes, the probe locks the row that stores the epoch. The server counts that lock as a write.
    const branch = await participant.begin({ gid, epochs: mayWrite ? [epoch] : [], statementTimeoutMs, lockTimeoutMs: rowWaitMs })
    try {
      if (!mayWrite) await branch.database.sql`select 1`
    } finally {
      await branch.abort()
    }
  }
  const monitors = new Map<string, ServerMonitor>()
  for (const [name, participant] of participants)
    monitors.set(name, new ServerMonitor(name, (mayWrite) => probe(participant, mayWrite), lifetime))
  const isVisibleOn = async (name: string, gid: string): Promise<boolean> => {
    try {
      return (await participants.get(name)?.marker(gid)) === 'committed'
    } catch (error) {
      monitors.get(name)?.markSuspect()
      throw timeoutAsUnavailable(error)
    }
  }
  const checkUpToDate = async (name: string): Promise<void> => {
    await monitors.get(name)?.check()
    for (const [gid, { names, since }] of unfinished) {
      // Check whether this database has committed its branch. The transaction may be waiting only for another database that is unavailable.
      if (!names.includes(name) || (await isVisibleOn(name, gid))) continue
      const error = new HeadraceError(
        'engine-unavailable',
        `Database '${name}' does not show all committed changes yet, because it was unavailable when a batch was decided. Try again later.`,
        { retryAfterMs: unavailableRetryMs, details: { database: name } },
      )
      throw performance.now() - since < phase2UnavailableMs ? error : tagUnavailable(name, error)
    }
  }
  return Object.assign(home, {
    servers: [...monitors.values()],
    async checkCapacity(): Promise<void> {
      await Promise.all([...participants.values()].map(async (participant) => participant.checkRoom?.()))
    },
    async begin(databases: readonly string[], ids: readonly string[]): Promise<Batch> {
      // Refuse new batches during shutdown. Home closes last, so it could otherwise record a failure for a command that failed
      // only because of the shutdown.
      if (lifetime.isClosed) throw homeClosedError()
      const remote = databases.filter((name) => participants.has(name))
      for (const name of remote) await checkUpToDate(name)
      const inner = await begin(
        databases.filter((name) => !participants.has(name)),
        ids,
      )
      if (remote.length === 0) return inner
      try {
        const global = await coordinator.begin({ databases: remote, epochs: [epoch], lockTimeoutMs: rowWaitMs })
        return new TwoPhaseBatch(inner, global, participants, {
          notesOf: (decision, batch) => decision.participants.flatMap((name) => lossDetectors.get(name)?.noteOf(decision, batch) ?? []),
          async trackPhase2({ gid, plan, finishing }) {
            unfinished.set(gid, { names: plan.prepare, since: performance.now() })
            const isAsDecided = await finishing
            // If shutdown interrupted phase 2, the next start finishes the transaction. Never resolve in that case, so that this
            // process sends no outcome for the batch.
            if (!isAsDecided && lifetime.isClosed) await new Promise(() => {})
            unfinished.delete(gid)
          },
          markSuspect() {
            for (const name of remote) monitors.get(name)?.markSuspect()
          },
        })
      } catch (error) {
        await inner.abort()
        throw error
      }
    },
    inDoubt: () => [...unfinished.values()].map(({ names, since }) => ({ databases: names, ms: performance.now() - since })),
    /**
     * Closes the connections to the other database servers, and then closes home. When the app next starts, it finishes
     * any transaction that is decided but not yet committed everywhere.
     */
    close(): Promise<void> {
      return lifetime.close(async () => {
        try {
          await withTimeout(coordinator.close(), closeMsMax.worked)
        } finally {
          await close()
        }
      })
    },
  })
}

/** The callbacks that a batch invokes when it commits or fails. */
interface BatchHooks {
  /**
   * Returns the notes (rows that record which servers the batch wrote to) that home commits together with this
   * decision, so that lost batches can be detected.
   */
  notesOf(decision: Decision, batch: number): Decision[]
  /** Tracks a transaction that is still in phase 2. Resolves when the transaction is visible in all of its databases. */
  trackPhase2(receipt: CommitReceipt<Committed>): Promise<void>
  /** Reports that one of the batch's databases may be unavailable. */
  markSuspect(): void
}

class TwoPhaseBatch implements Batch {
  readonly outcomes: Batch['outcomes']
  readonly waiting: Batch['waiting']
  readonly #inner: DecidingBatch
  readonly #global: GlobalTransaction
  readonly #servers: ReadonlyMap<string, Participant>
  readonly #hooks: BatchHooks
  readonly #failures = new BatchFailures()

  constructor(inner: DecidingBatch, global: GlobalTransaction, servers: ReadonlyMap<string, Participant>, hooks: BatchHooks) {
    this.outcomes = inner.outcomes
    this.waiting = inner.waiting
    this.#inner = inner
    this.#global = global
    this.#servers = servers
    this.#hooks = hooks
  }

  get failure(): unknown {
    return this.#failures.first ?? this.#inner.failure
  }

  get roundTrips(): number {
    return this.#failures.roundTrips
  }

  async stalled(ms: number): Promise<boolean> {
    const isStalled = (await this.#failures.stalled(ms)) || (await this.#isSlowToBegin(ms))
    if (isStalled) this.#hooks.markSuspect()
    return isStalled
  }

  /**
   * Returns true if a branch is still waiting for its transaction to begin after `ms`. The delay allows for a branch
   * that the handler has only just requested. This check is needed because a database server may delay new logins even
   * though it responds on its open connections.
   */
  async #isSlowToBegin(ms: number): Promise<boolean> {
    if (this.#global.isBeginning?.() !== true) return false
    await pause(ms)
    return this.#global.isBeginning()
  }

  database(name: string): Database {
    const server = this.#servers.get(name)
    if (server === undefined) return this.#inner.database(name)
    const database = this.#global.database(name)
    return this.#failures.watch(database, server)
  }

  async waitForRows(ms: number): Promise<void> {
    await this.#failures.trackInternal(this.#global.waitForRows?.(ms) ?? Promise.resolve())
  }

  get wroteCheckedTable(): boolean {
    return this.#global.wroteCheckedTable === true
  }

  endScope(waits: boolean): Promise<void> {
    const servers = this.#failures.trackScopeEnd(this.#global.endScope?.(waits) ?? Promise.resolve())
    return settleAll(this.#inner.endScope?.(waits) ?? Promise.resolve(), servers)
  }

  async savepoint(): Promise<void> {
    await settleAll(this.#inner.savepoint(), this.#failures.trackInternal(this.#global.savepoint()))
  }

  async rollbackToSavepoint(): Promise<void> {
    const undo = async (): Promise<void> => {
      await this.#global.rollbackToSavepoint()
      await this.#global.releaseSavepoint()
      // A rollback does not clear the user variables of MySQL.
      await this.#global.endScope?.(false)
    }
    await settleAll(this.#inner.rollbackToSavepoint(), this.#failures.trackRollback(undo()))
  }

  async releaseSavepoint(): Promise<void> {
    // Check the database servers for failed statements before releasing the savepoint anywhere. If the release fails, the
    // savepoint must still be open on all databases.
    await this.#global.check()
    await this.#inner.releaseSavepoint()
    await this.#failures.trackInternal(this.#global.releaseSavepoint())
  }

  async commit(record: BatchRecord): Promise<Committed> {
    let refused: unknown = null
    const decide = async ({
      gid,
      participants,
    }: {
      readonly gid: string
      readonly participants: readonly string[]
    }): Promise<Committed> => {
      try {
        if (participants.length === 0) return await this.#inner.commit(record)
        const decision: Decision = { gid, verdict: 'commit', participants, decidedAt: Date.now() }
        return await this.#inner.commit(record, (batch) => [decision, ...this.#hooks.notesOf(decision, batch)])
      } catch (error) {
        refused = error
        if (HeadraceError.is(error) && error.code !== 'storage-failed') throw error
        // The decision may or may not be on disk, and only home can determine that. No branch may be rolled back until the result is known.
        throw new HeadraceError('transaction-unknown', undefined, { cause: error })
      }
    }
    try {
      const receipt = await this.#global.commit({ decide })
      const { decided } = receipt
      if (decided === undefined) throw refused
      if (receipt.finished) return decided
      const visible = this.#hooks.trackPhase2(receipt)
      return { ...decided, visible: decided.visible === null ? visible : settleAll(decided.visible, visible) }
    } catch (error) {
      await this.#inner.abort()
      if (refused === null && !isConflict(error)) this.#hooks.markSuspect()
      throw refused ?? this.#failures.translateTimeout(error)
    }
  }

  async abort(): Promise<void> {
    if (isRetryable(this.#failures.first) && !isConflict(this.#failures.first)) this.#hooks.markSuspect()
    await Promise.all([this.#inner.abort(), this.#global.abort()])
  }
}

/** Waits for all promises to settle, so that no call remains in flight. Then throws the error of the first rejected promise in the list. */
async function settleAll(...running: Promise<void>[]): Promise<void> {
  const done = await Promise.allSettled(running)
  for (const each of done) if (each.status === 'rejected') throw each.reason
}
