/**
 * Runs transactions that span several databases and commit in all of them or in none.
 *
 * A coordinator also recovers the transactions that crashed processes of the same deployment left unfinished. Recovery
 * runs at startup, every `recoveryIntervalMs`, and as soon as a database becomes available again.
 */
import { AsyncLocalStorage } from 'node:async_hooks'
import { checkNames, checkInteger } from '../../../std/options/bounds.ts'
import { InFlightMap } from '../../../std/collections/in-flight-map.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { BranchEnd } from '../../../databases/participant-contract.ts'
import { backoffMs } from '../../../std/async/backoff.ts'
import { detach } from '../../../std/async/detach.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { offerAttention } from '../../../std/attention-sources.ts'
import { pauseUnlessAborted, CloseDeadline, processClock, withClockTimeout } from '../clock.ts'
import type {
  BeginOptions,
  Coordinator,
  CoordinatorOptions,
  DatabasesGiven,
  Transaction,
  TransactionOptions,
} from '../coordinator-contract.ts'
import { Cancellation, Deadlines } from './cancellation.ts'
import { type Doubt, type DoubtVerdict, findDoubts, listDoubts, resolveDoubt } from './in-doubt.ts'
import { doubtSource } from './inspect.ts'
import { PhaseTwo } from './phase-two.ts'
import { DecisionCleaner } from './decision-cleaner.ts'
import { checkNode, GidSource, noHomeTag, homeTag } from './global-transaction-id.ts'
import { OpenTransaction, type TransactionDependencies } from './open-transaction.ts'
import type { GlobalTransaction } from '../global-transaction-contract.ts'
import { checkLimits, type CoordinatorLimits, coordinatorLimitTable } from './options.ts'
import { Semaphore } from '../../../std/async/semaphore.ts'
import { chooseHome } from './commit-protocol-planner.ts'
import { Recovery, type RecoveryReport } from './recovery.ts'
import { Registrations } from './registrations.ts'
import { UnconfirmedCommits } from './unconfirmed-commits.ts'
import { openDeployment, type Deployment } from './deployment-databases.ts'
import { StatsCollector, type TransactionStats } from './stats-collector.ts'
import { runCallback } from './transaction-scope.ts'

/** A commit whose response was lost is not retried, because that commit may have succeeded. */
const transientCodes: ReadonlySet<string> = new Set([
  'sql-conflict',
  'sql-busy',
  'row-locked',
  'engine-unavailable',
  'engine-timeout',
  'prepare-full',
  'transaction-aborted',
])

const registerEveryMs = 1_000

const coordinatorOptionNames = [
  ...['deployment', 'databases', 'logs', 'node', 'epoch', 'home', 'recovery', 'isRetired', 'clock', 'random', 'randomInt'],
  ...Object.keys(coordinatorLimitTable),
]
const beginOptionNames = ['databases', 'epochs', 'timeoutMs', 'statementTimeoutMs', 'lockTimeoutMs', 'signal', 'home']

/**
 * Creates a coordinator, connects to the databases and starts recovery.
 *
 * ```ts
 * await using coordinator = await createCoordinator({ deployment: 'shop', databases: [warehouse, wallet] })
 *
 * // Both changes commit, or neither does.
 * await coordinator.transaction({ databases: { warehouse, wallet } }, async ({ databases }) => {
 *   await databases.warehouse.addMany('stock', 'sku', [{ sku: 'tea', units: -1 }])
 *   await databases.wallet.addMany('account', 'name', [{ name: 'ann', cents: -500 }])
 * })
 * ```
 *
 * The databases do not have to be available yet.
 */
export function createCoordinator(options: CoordinatorOptions): Promise<Coordinator> {
  return openCoordinator(options, { isOfApp: false })
}

export interface AppCoordinator extends Coordinator {
  /** Like `recover`, but only for the prepared branches of one database. An unresponsive other database delays it only briefly. */
  recoverDatabase(name: string): Promise<Pick<RecoveryReport, 'away'>>
}

/** Like `createCoordinator`. `isOfApp` is true for the coordinator of an app's home. */
export async function openCoordinator(options: CoordinatorOptions, { isOfApp }: { readonly isOfApp: boolean }): Promise<AppCoordinator> {
  checkNames('createCoordinator', options, coordinatorOptionNames)
  const limits = checkLimits(options)
  checkNode(options.node ?? 'n')
  if (options.epoch !== undefined) checkInteger('epoch', options.epoch, 0, Number.MAX_SAFE_INTEGER)
  const opened = await openDeployment(options, { branchesMax: limits.transactionsMax, idleMsMin: limits.timeoutMs })
  const deployment = { ...opened, isOfApp }
  if (options.home !== undefined && !deployment.logs.has(options.home)) {
    await deployment.close()
    throw new HeadraceError(
      'option-invalid',
      `home '${options.home}' cannot store decisions. Known: ${[...deployment.logs.keys()].join(', ')}.`,
      {
        details: { option: 'home' },
      },
    )
  }
  const coordinator = new OpenCoordinator(deployment, limits, options)
  await coordinator.startRegistering()
  return coordinator
}

/** A `transaction()` callback inside which the current code is running. */
interface CallbackScope {
  readonly coordinator: Coordinator
  open: boolean
  readonly outer: CallbackScope | undefined
}

/**
 * Only a coordinator's first transactions are checked for a nested `transaction()`, because AsyncLocalStorage slows
 * down every promise in the process, and adds about a quarter to a small transaction. Code that nests will have run by
 * then.
 */
const nestingChecksMax = 1_000

/** All coordinators in the process share this storage. */
const scopes = new AsyncLocalStorage<CallbackScope>()

function isInsideCallback(coordinator: Coordinator): boolean {
  for (let scope = scopes.getStore(); scope !== undefined; scope = scope.outer) {
    if (scope.open && scope.coordinator === coordinator) return true
  }
  return false
}

class OpenCoordinator implements AppCoordinator {
  readonly deployment: Deployment
  readonly #limits: CoordinatorLimits
  readonly #home: string | null
  readonly #dependencies: TransactionDependencies
  readonly #recovery: Recovery
  readonly #slots: Semaphore
  readonly #random: () => number
  /** The running and queued transactions. Each deferred promise resolves when its transaction ends. */
  readonly #running = new InFlightMap<Cancellation, PromiseWithResolvers<void>>()
  readonly #deadlines: Deadlines
  readonly #lifetime = new Lifetime(() => new HeadraceError('stopping', 'The coordinator is closed.'))
  #nestingChecks = 0

  constructor(deployment: Deployment, limits: CoordinatorLimits, options: CoordinatorOptions) {
    const { clock = processClock, random = Math.random, node = 'n', epoch, randomInt, home = null, isRetired = () => false } = options
    this.deployment = deployment
    this.#limits = limits
    this.#home = home
    this.#random = random
    this.#slots = new Semaphore(limits.transactionsMax)
    this.#deadlines = new Deadlines(clock)
    const decisionCleaner = new DecisionCleaner(deployment, limits, clock)
    const phaseTwo = new PhaseTwo({ deployment, limits, clock, random, decisionCleaner, onDatabaseRecovered: () => this.#recovery.wake() })
    const gids = new GidSource({ deployment: deployment.name, node, epoch, ...(randomInt === undefined ? {} : { randomInt }) })
    const unconfirmedCommits = new UnconfirmedCommits(phaseTwo)
    this.#dependencies = {
      deployment,
      limits,
      clock,
      gids,
      phaseTwo,
      decisionCleaner,
      unconfirmedCommits,
      registrations: new Registrations(deployment, gids, this.#lifetime.signal),
      stats: new StatsCollector(),
      live: new Set(),
    }
    this.#recovery = new Recovery({
      deployment,
      limits,
      clock,
      random,
      gids,
      phaseTwo,
      decisionCleaner,
      isRetired,
      live: this.#dependencies.live,
    })
    if (options.recovery ?? true) this.#recovery.start()
    const source = doubtSource({
      deployment,
      findDoubts: (search) => this.#lifetime.call(() => findDoubts(deployment, search)),
      isRunning: (gid) => this.#dependencies.live.has(gid),
      resolveDoubt: (gid, verdict) => this.resolveDoubt(gid, verdict),
      heuristicGids: () => this.#recovery.heuristicGids,
    })
    offerAttention(this.#lifetime, () => [source])
  }

  /** Starts the registrations in the logs that the caller writes. Such a log does not have to be available yet. */
  async startRegistering(): Promise<void> {
    const { clock, registrations } = this.#dependencies
    if (registrations.callerLogs.length === 0) return
    // Detached, so that `close()` does not wait for a log that hangs.
    this.#lifetime.every(registerEveryMs, 'idle', () => detach(registrations.registerAhead()))
    await withClockTimeout(clock, registrations.registerAhead(), registerEveryMs, undefined)
  }

  get counts(): Coordinator['counts'] {
    const { phaseTwo, decisionCleaner } = this.#dependencies
    return {
      running: this.#slots.acquired,
      waiting: this.#slots.waiting,
      unfinished: phaseTwo.unfinished,
      forgettable: decisionCleaner.pending,
    }
  }

  async transaction<T, const Given extends DatabasesGiven = readonly string[]>(
    options: TransactionOptions<Given>,
    run: (tx: Transaction<Given>) => Promise<T>,
  ): Promise<T> {
    checkNames('transaction', options, [...beginOptionNames, 'retriesMax'])
    if (typeof run !== 'function')
      throw new HeadraceError('option-invalid', 'transaction() needs a function: transaction(options, async (tx) => …).')
    if (isInsideCallback(this)) {
      throw new HeadraceError(
        'transaction-nested',
        "transaction() was called inside the callback of another transaction. Use the outer transaction's tx, or tx.savepoint().",
      )
    }
    const { databases: selection, retriesMax = this.#limits.retriesMax, timeoutMs = this.#limits.timeoutMs, ...rest } = options
    checkInteger('retriesMax', retriesMax, 0, 100)
    const keys = databaseKeys(selection, [...this.deployment.participants.keys()])
    const databases = [...new Set(keys.values())]
    const { clock, stats } = this.#dependencies
    const deadline = clock.now() + timeoutMs
    for (let attempt = 0, remainingMs = timeoutMs; ; attempt += 1) {
      const tx = await this.#begin({ ...rest, databases, timeoutMs: remainingMs }, attempt)
      const result = await this.#runAttempt(tx, keys, run as (tx: Transaction) => Promise<T>, attempt)
      if ('value' in result) {
        stats.recordTransaction(tx.usedDatabases, true, attempt, retriesMax)
        return result.value
      }
      // A database that cannot prepare must store the decision. The coordinator learns that a server cannot prepare
      // only when it first connects, so an early attempt may have chosen the wrong home.
      const hadWrongHome =
        HeadraceError.is(result.error) && result.error.code === 'protocol-unavailable' && this.#homeFor(databases, rest.home) !== tx.home
      // An error of the caller's own code is no database problem, so it is neither retried nor counted in the success rates.
      if (!result.transient && !hadWrongHome) throw result.error
      const pauseMs = backoffMs(attempt, this.#limits.retryBaseMs, this.#limits.retryMaxMs, this.#random)
      const shouldRetry = attempt < retriesMax && clock.now() + pauseMs + 1 < deadline
      if (shouldRetry) await pauseUnlessAborted(clock, pauseMs, [rest.signal, this.#lifetime.signal])
      if (shouldRetry && rest.signal?.aborted === true) throw rest.signal.reason
      // Recompute the remaining time, because the pause may have lasted longer than requested.
      remainingMs = Math.ceil(deadline - clock.now())
      if (shouldRetry && remainingMs >= 1 && !this.#lifetime.isClosed) continue
      stats.recordTransaction(tx.usedDatabases, false, attempt, retriesMax)
      throw result.error
    }
  }

  begin(options: BeginOptions = {}): Promise<GlobalTransaction> {
    checkNames('begin', options, beginOptionNames)
    return this.#begin(options, 0)
  }

  recover(): Promise<RecoveryReport> {
    return this.#lifetime.call(() => this.#recovery.runPass())
  }

  recoverDatabase(name: string): Promise<Pick<RecoveryReport, 'away'>> {
    return this.#lifetime.call(() => this.#recovery.runOn(name))
  }

  ended(gid: string): Promise<BranchEnd | 'unknown'> {
    return this.#dependencies.unconfirmedCommits.resultOf(gid)
  }

  async doubts(): Promise<Doubt[]> {
    return (await this.#lifetime.call(() => listDoubts(this.deployment))).filter(({ gid }) => !this.#dependencies.live.has(gid))
  }

  resolveDoubt(gid: string, verdict: DoubtVerdict): Promise<void> {
    return this.#lifetime.call(() => resolveDoubt(this.deployment, gid, verdict))
  }

  stats(): TransactionStats {
    return this.#dependencies.stats.snapshot()
  }

  close(): Promise<void> {
    return this.#lifetime.close(() => this.#close())
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }

  async #begin(options: BeginOptions, attempt: number): Promise<OpenTransaction> {
    const { deployment, limits, phaseTwo, clock, gids, registrations } = this.#dependencies
    const {
      databases: names = [...deployment.participants.keys()],
      epochs = [],
      timeoutMs = limits.timeoutMs,
      statementTimeoutMs = limits.statementTimeoutMs,
      lockTimeoutMs,
      signal,
    } = options
    checkInteger('timeoutMs', timeoutMs, 1, coordinatorLimitTable.timeoutMs.max)
    checkInteger('statementTimeoutMs', statementTimeoutMs, 1, coordinatorLimitTable.statementTimeoutMs.max)
    if (lockTimeoutMs !== undefined) checkInteger('lockTimeoutMs', lockTimeoutMs, 1, coordinatorLimitTable.statementTimeoutMs.max)
    const home = this.#homeFor(names, options.home)
    this.#lifetime.throwIfClosed()
    if (phaseTwo.unfinished >= limits.unfinishedMax) {
      throw new HeadraceError(
        'decision-log-full',
        `${phaseTwo.unfinished} transactions are waiting for unavailable databases; unfinishedMax is ${limits.unfinishedMax}.`,
      )
    }
    if (this.#slots.acquired >= limits.transactionsMax && this.#slots.waiting >= limits.waitersMax) {
      throw new HeadraceError(
        'overloaded',
        `${this.#slots.acquired} transactions are running, and ${this.#slots.waiting} are queued; waitersMax is ${limits.waitersMax}.`,
      )
    }
    const { cancellation, release } = this.#createCancellation(timeoutMs, signal)
    if (cancellation.isCancelled || !(this.#slots.tryAcquire() || (await this.#slots.acquire(cancellation.signal)))) {
      release()
      throw cancellation.reason
    }
    const onEnd = (): void => {
      release()
      this.#slots.release()
    }
    // `OpenTransaction` would miss a cancellation since the slot was acquired, because its listener sees only later ones.
    if (cancellation.isCancelled) {
      onEnd()
      throw cancellation.reason
    }
    const mayPrepare = home !== null && (names.length > 1 || deployment.isExternal(home))
    const registeredGid = mayPrepare ? registrations.nextGid(home) : null
    const gid = registeredGid ?? gids.next(home === null ? noHomeTag : homeTag(home))
    return new OpenTransaction(this.#dependencies, {
      names,
      gid,
      home,
      needsRegistration: registeredGid !== null,
      epochs,
      statementTimeoutMs,
      lockTimeoutMs,
      cancellation,
      attempt,
      onEnd,
      startedAt: clock.now(),
    })
  }

  #homeFor(names: readonly string[], requestedHome: string | undefined): string | null {
    const { deployment } = this
    const participants = names.map((name) => deployment.participant(name))
    const wanted = requestedHome ?? this.#home
    if (wanted !== null && !deployment.logs.has(wanted))
      throw new HeadraceError('option-invalid', `home '${wanted}' cannot store decisions.`)
    const others = [...deployment.participants.values()].filter((each) => !names.includes(each.name))
    return chooseHome(participants, others, wanted)
  }

  async #runAttempt<T>(
    tx: OpenTransaction,
    keys: ReadonlyMap<string, string>,
    run: (tx: Transaction) => Promise<T>,
    attempt: number,
  ): Promise<{ readonly value: T } | { readonly error: unknown; readonly transient: boolean }> {
    const scope: CallbackScope = { coordinator: this, open: true, outer: scopes.getStore() }
    const { cancellation } = tx
    const call = (): Promise<T> => runCallback(tx, keys, attempt, run)
    try {
      const value = await new Promise<T>((resolve, reject) => {
        if (cancellation.isCancelled) reject(cancellation.reason)
        cancellation.on(() => reject(cancellation.reason))
        const running = this.#shouldCheckNesting() ? scopes.run(scope, call) : call()
        running.then(resolve, reject)
      })
      await tx.commit()
      return { value }
    } catch (error) {
      const { vote } = tx
      await tx.abort(error)
      // The callback may have caught a failed statement's error and thrown a different one, so both errors count.
      return { error, transient: !cancellation.isCancelled && (isTransient(error) || isTransient(vote)) }
    } finally {
      scope.open = false
    }
  }

  #shouldCheckNesting(): boolean {
    if (this.#nestingChecks > nestingChecksMax) return false
    this.#nestingChecks += 1
    // This is safe, because any other coordinator that still checks for nesting enables the storage again with `scopes.run`.
    if (this.#nestingChecks > nestingChecksMax) scopes.disable()
    return this.#nestingChecks <= nestingChecksMax
  }

  /** Fires when the timeout expires, the caller's signal aborts, or the coordinator closes, but not after `release`. */
  #createCancellation(timeoutMs: number, signal: AbortSignal | undefined): { readonly cancellation: Cancellation; release(): void } {
    const cancellation = new Cancellation()
    const onAbort = (): void => cancellation.cancel(signal?.reason)
    if (signal?.aborted === true) onAbort()
    signal?.addEventListener('abort', onAbort, { once: true })
    this.#running.set(cancellation, Promise.withResolvers())
    const clearDeadline = this.#deadlines.add(timeoutMs, () =>
      cancellation.cancel(
        new HeadraceError(
          'transaction-timeout',
          `The transaction did not finish within ${timeoutMs} ms, and was rolled back in all databases.`,
        ),
      ),
    )
    const release = (): void => {
      clearDeadline()
      signal?.removeEventListener('abort', onAbort)
      this.#running.get(cancellation)?.resolve()
      this.#running.delete(cancellation)
    }
    return { cancellation, release }
  }

  async #close(): Promise<void> {
    const { clock, phaseTwo, decisionCleaner } = this.#dependencies
    const deadline = new CloseDeadline(clock, this.#limits.closeTimeoutMs)
    await deadline.wait(Promise.all([this.#waitUntilIdle(), this.#lifetime.settled()]))
    for (const cancellation of [...this.#running.keys()])
      cancellation.cancel(new HeadraceError('stopping', 'The coordinator was closed before the transaction ended.'))
    await deadline.waitWithGrace(this.#waitUntilIdle())
    await deadline.wait(phaseTwo.idle())
    await deadline.waitWithGrace(Promise.all([this.#recovery.stop(), phaseTwo.stop().then(() => decisionCleaner.close())]))
    decisionCleaner.abort()
    await this.deployment.close()
  }

  async #waitUntilIdle(): Promise<void> {
    while (this.#running.size > 0) await Promise.all([...this.#running.values()].map((each) => each.promise))
  }
}

/** Returns a map from the key that the caller uses for each database to the real name of that database. */
function databaseKeys(selection: DatabasesGiven | undefined, all: readonly string[]): ReadonlyMap<string, string> {
  if (selection === undefined) return new Map(all.map((name) => [name, name]))
  if (Array.isArray(selection)) return new Map((selection as readonly string[]).map((name) => [name, name]))
  return new Map(
    Object.entries(selection).map(([key, each]) => [key, typeof each === 'string' ? each : (each as { readonly name: string }).name]),
  )
}

function isTransient(error: unknown): boolean {
  return HeadraceError.is(error) && transientCodes.has(error.code)
}
