/**
 * Extends a home, so that its batches include the app's other database servers (two-phase-batch.ts).
 *
 * Invariants:
 * - No batch begins on a database until all decided batches are visible there, including the batches of earlier owners
 *   (takeover.ts). Otherwise a handler would read stale data.
 * - An unavailable database blocks no batch, because `begin` fails immediately (server-monitor.ts). It does not keep a
 *   shared home from getting a new owner either.
 * - If a database loses committed batches, the loss is logged (server-loss-detector.ts).
 */
import type { InternalPartitionEpoch, PartitionEpoch, Participant, ParticipantHandle } from '../../databases/participant-contract.ts'
import { detach } from '../../std/async/detach.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import { offerAttention } from '../../std/attention-sources.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Coordinator } from '../../components/transaction/coordinator-contract.ts'
import { type AppCoordinator, openCoordinator } from '../../components/transaction/coordinator/coordinator.ts'
import type { CommitReceipt } from '../../components/transaction/global-transaction-contract.ts'
import { homeClosedError, rowWaitMs, tagUnavailable, timeoutAsUnavailable, unavailableRetryMs } from '../batch-failures.ts'
import type { Batch, DecidingHome, Home, HomeOptions } from '../contract.ts'
import { unfinishedBatchSource } from './inspect.ts'
import { ServerLossDetector } from './server-loss-detector.ts'
import { deploymentOf } from './recovery.ts'
import { ServerMonitor } from './server-monitor.ts'
import { isOutdated, type PendingTakeovers, type ServerTakeover, takeOverAll, takeOverInBackground, takeoverOf } from './takeover.ts'
import { TwoPhaseBatch } from './two-phase-batch.ts'

/** The limit from the start of a batch to its decision. The timeouts of its handlers and statements normally end it sooner. */
const batchTimeoutMs = 3_600_000
/** The number of connections per database for phase 2 and recovery, in addition to the batch's own connection. */
const extraConnections = 4
/** After this wait for phase 2, only the batch's outcomes keep waiting, and the next batch may begin on other databases. */
const phase2WaitMs = 50
/** If phase 2 takes longer than this, the database is treated as unavailable, even if it responds. */
const phase2UnavailableMs = 1_000
/**
 * `failed` applies after a failed start. `worked` applies after normal operation, when there may be transactions to
 * finish. `shared` is short, because the next owner is waiting, and finishes these transactions anyway.
 */
const closeMsMax = { failed: 500, worked: 5_000, shared: 300 }

/**
 * Connects to the app's database servers, and takes them over from any previous owner. Returns the same `home` object,
 * extended so that its batches include the servers, and its `close` also closes them. Closes home if it throws.
 */
export async function withServers(home: DecidingHome, servers: readonly ParticipantHandle[], options: HomeOptions): Promise<Home> {
  if (servers.length === 0) return home
  const lifetime = new Lifetime()
  const epoch = epochOf(home)
  const dependencies = {
    app: options.app,
    deployment: epoch.deployment,
    epoch: home.epoch,
    home: home.decisions,
    homeName: options.home ?? home.decisions.name,
  }
  const lossDetectors = new Map<string, ServerLossDetector>()
  // Install the loss detector as soon as the server is connected, before recovery can delete a commit marker.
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
  const withLossDetection = (takeover: ServerTakeover): ServerTakeover => ({
    ...takeover,
    async recover() {
      await takeover.recover().catch(async (error: unknown) => {
        if (isOutdated(error)) await home.stopAsOutdated?.(error)
        throw error
      })
      await lossDetectors.get(takeover.name)?.start(lifetime)
      home.markRecovered?.(takeover.name)
    },
  })
  let coordinator: AppCoordinator | null = null
  try {
    coordinator = await connectServers(home, servers.map(guarded), options)
    const takeovers = takeoversOf(coordinator, epoch, options).map(withLossDetection)
    // A home that has never accepted a command needs all servers, because only their claims show that the app has no other home.
    const mayGoOn = home.shared && home.firstPosition > 1
    if (!mayGoOn) await takeOverAll(takeovers, options)
    const pending = await takeOverInBackground(mayGoOn ? takeovers : [], lifetime)
    return addTwoPhaseCommit(home, { coordinator, epoch, lossDetectors, pending, lifetime }, options)
  } catch (error) {
    // The timeout prevents waiting for an unresponsive database.
    await lifetime.close(() => withTimeout(coordinator?.close() ?? Promise.resolve(), closeMsMax.failed))
    await home.close()
    throw error
  }
}

type DecisionStore = Pick<DecidingHome, 'identity' | 'epoch' | 'decisions'> & { readonly shared?: boolean }

/**
 * Connects to the app's database servers, and takes them over from earlier owners. `home` stores the commit decisions
 * for these servers, and is about to be imported into another home. The caller must close the returned coordinator.
 */
export async function takeOverServers(
  home: DecisionStore,
  servers: readonly ParticipantHandle[],
  options: HomeOptions,
): Promise<{ readonly coordinator: Coordinator }> {
  const coordinator = await connectServers(home, servers, options)
  try {
    await takeOverAll(takeoversOf(coordinator, epochOf(home), options), options)
    await coordinator.recover()
    return { coordinator }
  } catch (error) {
    await withTimeout(coordinator.close(), closeMsMax.failed)
    throw error
  }
}

const epochOf = ({ identity, epoch }: DecisionStore): PartitionEpoch => ({ deployment: deploymentOf(identity), partition: 0, epoch })

function takeoversOf(coordinator: AppCoordinator, epoch: PartitionEpoch, options: HomeOptions): ServerTakeover[] {
  return [...coordinator.deployment.participants.values()].map((participant) => takeoverOf(coordinator, participant, epoch, options))
}

function connectServers(home: DecisionStore, servers: readonly ParticipantHandle[], options: HomeOptions): Promise<AppCoordinator> {
  return openCoordinator(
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
      // A shared home has already asked its server about an unconfirmed commit, so only the next owner can learn more.
      ...(home.shared === true && { settleWaitMs: 0, closeTimeoutMs: closeMsMax.shared }),
    },
    { isOfApp: true },
  )
}

interface Servers {
  readonly coordinator: Coordinator
  readonly epoch: PartitionEpoch
  readonly lossDetectors: ReadonlyMap<string, ServerLossDetector>
  readonly pending: PendingTakeovers
  readonly lifetime: Lifetime
}

/** Extends `home` in place, so that its batches include the database servers, and its `close` also closes them. */
function addTwoPhaseCommit(
  home: DecidingHome,
  { coordinator, epoch, lossDetectors, pending, lifetime }: Servers,
  { statementTimeoutMs }: HomeOptions,
): Home {
  const { participants } = coordinator.deployment
  const [begin, close, checkCapacity] = [home.begin.bind(home), home.close.bind(home), home.checkCapacity?.bind(home)]
  /** The decided transactions that are still in phase 2. */
  const unfinished = new Map<string, { readonly names: readonly string[]; readonly since: number; readonly isInherited?: true }>()
  for (const { gid, databases, ended } of home.inherited ?? []) {
    unfinished.set(gid, { names: databases, since: performance.now(), isInherited: true })
    detach(ended.then(() => unfinished.delete(gid)))
  }
  offerAttention(lifetime, () => [unfinishedBatchSource(unfinished)])
  let probes = 0
  // A probe opens a transaction branch, as a batch does. The readers' connections would prove nothing, because they are
  // separate and can work without a primary server.
  const probe = async (participant: Participant, mayWrite: boolean): Promise<void> => {
    pending.throwIfPending(participant.name)
    const gid = `ask_${epoch.deployment}_${epoch.epoch}_${++probes}`
    // A write probe locks the row that stores the epoch. The server counts that lock as a write.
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
    const giveUp = (): never => {
      throw tagUnavailable(name, new HeadraceError('engine-unavailable', `Database '${name}' does not respond. Try again later.`))
    }
    try {
      // All commands wait for this read, including those that do not use the database.
      return (await withTimeout(coordinator.deployment.participant(name).marker(gid), phase2UnavailableMs, giveUp)) === 'committed'
    } catch (error) {
      monitors.get(name)?.markSuspect()
      throw timeoutAsUnavailable(error)
    }
  }
  const checkUpToDate = async (name: string): Promise<void> => {
    pending.throwIfPending(name)
    await monitors.get(name)?.check()
    for (const [gid, { names, since, isInherited }] of unfinished) {
      // Check whether this database has committed its branch. The transaction may be waiting only for another database that is unavailable.
      if (isInherited === true || !names.includes(name) || (await isVisibleOn(name, gid))) continue
      const error = new HeadraceError(
        'engine-unavailable',
        `Database '${name}' does not show all committed changes yet, because it was unavailable when a batch was decided. Try again later.`,
        { retryAfterMs: unavailableRetryMs, details: { database: name } },
      )
      throw performance.now() - since < phase2UnavailableMs ? error : tagUnavailable(name, error)
    }
  }
  const awaitPhase2 = async ({ gid, plan, finishing }: CommitReceipt<unknown>): Promise<void> => {
    unfinished.set(gid, { names: plan.prepare, since: performance.now() })
    const isAsDecided = await finishing
    // If shutdown interrupted phase 2, the next owner finishes the transaction. Never resolve in that case, so that this process
    // sends no outcome for the batch.
    if (!isAsDecided && lifetime.isClosed) await new Promise(() => {})
    unfinished.delete(gid)
    home.markFinished?.(gid)
  }
  return Object.assign(home, {
    servers: [...monitors.values()],
    // A head start has only home's transaction.
    beginBehindCommit: undefined,
    async checkCapacity(): Promise<void> {
      await Promise.all([checkCapacity?.(), ...[...participants.values()].map(async (participant) => participant.checkRoom?.())])
    },
    async begin(databases: readonly string[], ids: readonly string[], mayDefer?: boolean): Promise<Batch> {
      // Refuse new batches during shutdown. Home closes last, so it could otherwise record a failure for a command that failed
      // only because of the shutdown.
      if (lifetime.isClosed) throw homeClosedError()
      const remote = databases.filter((name) => participants.has(name))
      for (const name of remote) await checkUpToDate(name)
      const inner = await begin(
        databases.filter((name) => !participants.has(name)),
        ids,
        mayDefer,
      )
      if (remote.length === 0) return inner
      try {
        // A failure does not show whether the check of the epoch or the call has caused it. The next attempt defers nothing.
        const epochs: InternalPartitionEpoch[] = [{ ...epoch, mayDefer }]
        const global = await coordinator.begin({ databases: remote, epochs, lockTimeoutMs: rowWaitMs })
        return new TwoPhaseBatch(inner, global, participants, {
          notesOf: (decision, batch) => decision.participants.flatMap((name) => lossDetectors.get(name)?.noteOf(decision, batch) ?? []),
          trackPhase2(receipt) {
            for (const monitor of monitors.values()) monitor.wasWritten ||= receipt.plan.prepare.includes(monitor.name)
            if (!receipt.finished) return awaitPhase2(receipt)
            if (receipt.plan.prepare.length > 0) home.markFinished?.(receipt.gid)
            return null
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
    /** Closes the servers, and then home. The next owner finishes any decided transaction that has not committed everywhere. */
    close(successor?: string): Promise<void> {
      return lifetime.close(async () => {
        try {
          await withTimeout(coordinator.close(), home.shared ? closeMsMax.shared : closeMsMax.worked)
        } finally {
          await close(successor)
        }
      })
    },
  })
}
