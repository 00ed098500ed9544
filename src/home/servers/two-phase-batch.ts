/**
 * Databases on servers beside home: PostgreSQL, MySQL and MariaDB take part in
 * the commit of home.
 *
 *   begin    home looks up the ids; a branch begins with the first call to its database.
 *   commit 1 every branch that wrote is prepared, side by side
 *          2 home commits its record, and the decision with it. This decides.
 *          3 phase 2: every branch commits, side by side
 *
 * So a batch may change files and databases on servers, and is true in all of
 * them or in none. What a crash leaves prepared is ended by the next start,
 * before anything is taken, as home has decided (`src/transaction/`).
 *
 * What must hold:
 * - a prepared branch is rolled back only when home can never decide to commit it;
 * - while a database does not show what was decided for it, no batch begins on
 *   it: a handler would decide by what is old;
 * - a database that loses what it has committed is named in the log (lost-batch-detector.ts);
 * - a database that is away holds up no batch: `begin` says so at once (server-monitor.ts);
 * - no command is blamed for a database that does not answer: a statement that
 *   ran out of time is the command's own only when the database answers others.
 */
import type { Database } from '../../databases/contract.ts'
import type { Decision, PartitionEpoch, Participant, ParticipantHandle } from '../../databases/participant-contract.ts'
import { pause } from '../../std/async/backoff.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isRetryable } from '../../std/async/retry.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import type { Coordinator } from '../../transaction/coordinator-contract.ts'
import { createCoordinator } from '../../transaction/coordinator/coordinator.ts'
import type { CommitReceipt, GlobalTransaction } from '../../transaction/global-transaction-contract.ts'
import type { Batch, BatchRecord, Committed, DecidingBatch, DecidingHome, Home, HomeOptions } from '../contract.ts'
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

/** Longest time of a batch until it is decided; what ends it sooner are the bounds of its handlers and statements. */
const batchTimeoutMs = 3_600_000
/** Connections of each database beside that of the batch: phase 2 and recovery. */
const extraConnections = 4
/** How long a batch waits for phase 2; then its outcomes wait for it, and the next batch may begin on other databases. */
const phase2WaitMs = 50
/** A database whose phase 2 takes longer counts as away, though it answers, in milliseconds. */
const phase2UnavailableMs = 1_000
/** Longest wait for the databases to close, in milliseconds: after a start that failed, and after work, when there may be something to finish. */
const closeMsMax = { failed: 500, worked: 5_000 }

/** Connects to the databases and takes them over. The home that is returned is the one given, and closes all. */
export async function withServers(home: DecidingHome, servers: readonly ParticipantHandle[], options: HomeOptions): Promise<Home> {
  const deadline = performance.now() + options.databaseWaitMs
  const lifetime = new Lifetime()
  const dependencies = { app: options.app, deployment: deploymentOf(home.identity), epoch: home.epoch, home: home.decisions }
  const lossDetectors = new Map<string, ServerLossDetector>()
  // Before recovery can drop a marker.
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

/** Connects to the databases and takes them over, for whoever keeps their decisions. The caller closes the coordinator. */
export async function takeOverServers(
  home: Pick<DecidingHome, 'identity' | 'epoch' | 'decisions'>,
  servers: readonly ParticipantHandle[],
  options: HomeOptions,
): Promise<{ readonly coordinator: Coordinator; readonly epoch: PartitionEpoch }> {
  let coordinator: Coordinator | null = null
  try {
    coordinator = await createCoordinator({
      deployment: deploymentOf(home.identity),
      databases: servers,
      logs: [home.decisions],
      home: home.decisions.name,
      epoch: home.epoch,
      // Only the process that holds home can decide, and the earlier ones do not hold it any more.
      isRetired: ({ epoch }) => epoch !== null && epoch < home.epoch,
      transactionsMax: 1 + extraConnections,
      timeoutMs: batchTimeoutMs,
      statementTimeoutMs: options.statementTimeoutMs,
      phase2WaitMs,
    })
    return { coordinator, epoch: await takeOver(coordinator, home, options) }
  } catch (error) {
    // A database that is silent is not waited for.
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

/** Home as it is, but for its batches and its end. */
function addTwoPhaseCommit(
  home: DecidingHome,
  { coordinator, epoch, lossDetectors, lifetime }: Servers,
  { statementTimeoutMs }: HomeOptions,
): Home {
  const { participants } = coordinator.deployment
  const [begin, close] = [home.begin.bind(home), home.close.bind(home)]
  /** Decided transactions whose phase 2 goes on, with their databases, and since when. */
  const unfinished = new Map<string, { readonly names: readonly string[]; readonly since: number }>()
  let probes = 0
  // A probe opens a branch, as a batch does. Readers use other connections, and can work without a primary.
  const probe = async (participant: Participant, mayWrite: boolean): Promise<void> => {
    const gid = `ask_${epoch.deployment}_${epoch.epoch}_${++probes}`
    // Locking the epoch row counts as a write on the server.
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
      // Another of its databases may be the one that is away.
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
      // Home is closed last, and would take a verdict on a command that has failed for the stop.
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
            // What the end of this process leaves, the next start finishes: nobody may be told here.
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
    /** What is decided and not finished is finished by the next start. */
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

/** What a batch tells of its end. */
interface BatchHooks {
  /** The rows that home commits with this decision. */
  notesOf(decision: Decision, batch: number): Decision[]
  /** Takes note of a transaction whose phase 2 goes on; resolves when every database shows it. */
  trackPhase2(receipt: CommitReceipt<Committed>): Promise<void>
  /** One of its databases may be away. */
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

  /** A server may answer on its open connections while it delays logins. A branch that the handler has only just asked for gets `ms`. */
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

  async savepoint(): Promise<void> {
    await settleAll(this.#inner.savepoint(), this.#failures.trackInternal(this.#global.savepoint()))
  }

  async rollbackToSavepoint(): Promise<void> {
    const undo = async (): Promise<void> => {
      await this.#global.rollbackToSavepoint()
      await this.#global.releaseSavepoint()
    }
    await settleAll(this.#inner.rollbackToSavepoint(), this.#failures.trackRollback(undo()))
  }

  async releaseSavepoint(): Promise<void> {
    // A release that fails leaves the savepoint open, on all of them.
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
        // Whether it is on disk is for home to say: until then nothing is rolled back.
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

/** Waits for both, so that no call is left behind, then throws what the first one threw. */
async function settleAll(...running: Promise<void>[]): Promise<void> {
  const done = await Promise.allSettled(running)
  for (const each of done) if (each.status === 'rejected') throw each.reason
}
