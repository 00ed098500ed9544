/**
 * Transactions over several databases that commit in all of them or in none.
 *
 *   const coordinator = await createCoordinator({ deployment: 'shop', databases: [stock, wallet] })
 *   const left = await coordinator.transaction({ databases: { stock, wallet } }, async ({ databases }) => {
 *     await databases.stock.addMany('item', 'sku', [{ sku: 'a', left: -1 }])
 *     await databases.wallet.addMany('account', 'name', [{ name: 'ann', balance: -5 }])
 *     return …
 *   })
 *
 * A coordinator also ends what crashed processes of the deployment left behind:
 * at its start, every `recoveryIntervalMs`, and at once when a database is back.
 */
import { AsyncLocalStorage } from 'node:async_hooks'
import { checkNames, checkInteger } from '../../std/options/bounds.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { BranchEnd } from '../../databases/participant-contract.ts'
import { backoffMs } from '../../std/async/backoff.ts'
import { type Deferred, deferred } from '../../std/async/deferred.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { CloseDeadline, processClock } from '../clock.ts'
import type {
  BeginOptions,
  Coordinator,
  CoordinatorOptions,
  DatabasesGiven,
  Transaction,
  TransactionOptions,
} from '../coordinator-contract.ts'
import { Cancellation, Deadlines } from './cancellation.ts'
import { type Doubt, type DoubtVerdict, listDoubts, resolveDoubt } from './in-doubt.ts'
import { PhaseTwo } from './phase-two.ts'
import { DecisionCleaner } from './decision-cleaner.ts'
import { checkNode, GidSource, noHomeTag, homeTag } from './gid.ts'
import { OpenTransaction, type TransactionDependencies } from './global-transaction.ts'
import type { GlobalTransaction } from '../global-transaction-contract.ts'
import { checkLimits, type CoordinatorLimits, coordinatorLimitTable } from './options.ts'
import { Semaphore } from '../../std/async/semaphore.ts'
import { chooseHome } from './planner.ts'
import { Recovery, type RecoveryReport } from './recovery.ts'
import { UnconfirmedCommits } from './unconfirmed-commits.ts'
import { openDeployment, type Deployment } from './deployment.ts'
import { pauseUnlessAborted } from '../combine-signals.ts'
import { StatsCollector, type TransactionStats } from './stats.ts'
import { runCallback } from './transaction-scope.ts'
import { oldBeginOptions, type Site, siteOf } from '../../deprecated/transaction/site.ts'
import { renameOldOptionsWithWarning } from '../../std/options/deprecation.ts'

/** Failures after which the transaction is tried again. A lost commit is not among them: it may have happened. */
const transientCodes: ReadonlySet<string> = new Set([
  'sql-conflict',
  'sql-busy',
  'row-locked',
  'engine-unavailable',
  'engine-timeout',
  'prepare-full',
  'transaction-aborted',
])

const coordinatorOptionNames = [
  ...['deployment', 'databases', 'logs', 'node', 'epoch', 'home', 'recovery', 'isRetired', 'clock', 'random', 'randomInt'],
  ...Object.keys(coordinatorLimitTable),
]
const beginOptionNames = ['databases', 'epochs', 'timeoutMs', 'statementTimeoutMs', 'lockTimeoutMs', 'signal', 'home']

/** Connects to the databases, which may be away, and starts recovery. */
export async function createCoordinator(options: CoordinatorOptions): Promise<Coordinator> {
  checkNames('createCoordinator', options, coordinatorOptionNames)
  const limits = checkLimits(options)
  checkNode(options.node ?? 'n')
  if (options.epoch !== undefined) checkInteger('epoch', options.epoch, 0, Number.MAX_SAFE_INTEGER)
  const deployment = await openDeployment(options, { branchesMax: limits.transactionsMax, idleMsMin: limits.timeoutMs })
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
  return new OpenCoordinator(deployment, limits, options)
}

/** A callback of `transaction()` that the running code is inside of, and the callback around it. */
interface CallbackScope {
  readonly coordinator: Coordinator
  open: boolean
  readonly outer: CallbackScope | undefined
}

/**
 * How many transactions of a coordinator are watched for a second transaction
 * inside their callback. Watching makes every promise of the process slower, by a
 * quarter of the time of a small transaction. So it ends after the first ones:
 * code that nests transactions has shown itself by then.
 */
const nestingChecksMax = 1_000

/** One for all coordinators. */
const scopes = new AsyncLocalStorage<CallbackScope>()

function isInsideCallback(coordinator: Coordinator): boolean {
  for (let scope = scopes.getStore(); scope !== undefined; scope = scope.outer) {
    if (scope.open && scope.coordinator === coordinator) return true
  }
  return false
}

class OpenCoordinator implements Coordinator {
  readonly deployment: Deployment
  readonly site: Site
  readonly #limits: CoordinatorLimits
  readonly #home: string | null
  readonly #dependencies: TransactionDependencies
  readonly #recovery: Recovery
  readonly #slots: Semaphore
  readonly #random: () => number
  /** Ends of the transactions that run, or wait for their turn. */
  readonly #running = new Map<Cancellation, Deferred<void>>()
  readonly #deadlines: Deadlines
  readonly #lifetime = new Lifetime(() => new HeadraceError('stopping', 'The coordinator is closed.'))
  #nestingChecks = 0

  constructor(deployment: Deployment, limits: CoordinatorLimits, options: CoordinatorOptions) {
    const { clock = processClock, random = Math.random, node = 'n', epoch, randomInt, home = null, isRetired = () => false } = options
    this.deployment = deployment
    this.site = siteOf(deployment)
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
    rawOptions: TransactionOptions<Given>,
    run: (tx: Transaction<Given>) => Promise<T>,
  ): Promise<T> {
    const options = renameOldOptionsWithWarning('of a transaction', rawOptions, oldBeginOptions)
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
      // A server tells only with its first connection that it cannot prepare, and so must be home.
      const hadWrongHome =
        HeadraceError.is(result.error) && result.error.code === 'protocol-unavailable' && this.#homeFor(databases, rest.home) !== tx.home
      // What the caller's own code threw says nothing about the databases.
      if (!result.transient && !hadWrongHome) throw result.error
      const pauseMs = backoffMs(attempt, this.#limits.retryBaseMs, this.#limits.retryMaxMs, this.#random)
      const shouldRetry = attempt < retriesMax && clock.now() + pauseMs + 1 < deadline
      if (shouldRetry) await pauseUnlessAborted(clock, pauseMs, [rest.signal, this.#lifetime.signal])
      if (shouldRetry && rest.signal?.aborted === true) throw rest.signal.reason
      // The pause may have taken longer than it was meant to.
      remainingMs = Math.ceil(deadline - clock.now())
      if (shouldRetry && remainingMs >= 1 && !this.#lifetime.isClosed) continue
      stats.recordTransaction(tx.usedDatabases, false, attempt, retriesMax)
      throw result.error
    }
  }

  begin(rawOptions: BeginOptions = {}): Promise<GlobalTransaction> {
    const options = renameOldOptionsWithWarning('of a transaction', rawOptions, oldBeginOptions)
    checkNames('begin', options, beginOptionNames)
    return this.#begin(options, 0)
  }

  recover(): Promise<RecoveryReport> {
    return this.#lifetime.call(() => this.#recovery.runPass())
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
    const { deployment, limits, phaseTwo, clock, gids } = this.#dependencies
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
    // It may have been cut since it got its turn; a transaction would not hear of that.
    if (cancellation.isCancelled) {
      onEnd()
      throw cancellation.reason
    }
    const gid = gids.next(home === null ? noHomeTag : homeTag(home))
    return new OpenTransaction(this.#dependencies, {
      names,
      gid,
      home,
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
      // The callback may have thrown an error of its own after a statement failed: the statement tells whether to try again.
      return { error, transient: !cancellation.isCancelled && (isTransient(error) || isTransient(vote)) }
    } finally {
      scope.open = false
    }
  }

  #shouldCheckNesting(): boolean {
    if (this.#nestingChecks > nestingChecksMax) return false
    this.#nestingChecks += 1
    // Another coordinator that still watches turns it on again.
    if (this.#nestingChecks > nestingChecksMax) scopes.disable()
    return this.#nestingChecks <= nestingChecksMax
  }

  /** Cut when time is up, the caller gives up, or the coordinator closes; until `release` is called. */
  #createCancellation(timeoutMs: number, signal: AbortSignal | undefined): { readonly cancellation: Cancellation; release(): void } {
    const cancellation = new Cancellation()
    const onAbort = (): void => cancellation.cancel(signal?.reason)
    if (signal?.aborted === true) onAbort()
    signal?.addEventListener('abort', onAbort, { once: true })
    this.#running.set(cancellation, deferred())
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

  /** Resolves when no transaction runs. */
  async #waitUntilIdle(): Promise<void> {
    while (this.#running.size > 0) await Promise.all([...this.#running.values()].map((each) => each.promise))
  }
}

/** By the name that the caller gives to a database: the name that the database has. */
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
