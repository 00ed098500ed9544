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
import { checkNames, checkWhole } from '../../std/options/bounds.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { BranchEnd } from '../../databases/participant-contract.ts'
import { backoffMs } from '../../std/async/backoff.ts'
import { type Deferred, deferred } from '../../std/async/deferred.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { ClosingTime, processClock } from '../clock.ts'
import type {
  BeginOptions,
  Coordinator,
  CoordinatorOptions,
  DatabasesGiven,
  Transaction,
  TransactionOptions,
} from '../coordinator-contract.ts'
import { Cutoff, Deadlines } from './cancellation.ts'
import { type Doubt, type DoubtVerdict, listDoubts, resolveDoubt } from './in-doubt.ts'
import { PhaseTwo } from './phase-two.ts'
import { Forgetter } from './decision-cleaner.ts'
import { checkNode, GidSource, homeless, homeTag } from './gid.ts'
import { OpenTransaction, type TransactionParts } from './global-transaction.ts'
import type { GlobalTransaction } from '../global-transaction-contract.ts'
import { checkLimits, type CoordinatorLimits, coordinatorLimitTable } from './options.ts'
import { Permits } from '../../std/async/semaphore.ts'
import { chooseHome } from './planner.ts'
import { Recovery, type RecoveryReport } from './recovery.ts'
import { LostCommits } from './unconfirmed-commits.ts'
import { openDeployment, type Deployment } from './deployment.ts'
import { pauseUnless } from '../combine-signals.ts'
import { StatsBook, type TransactionStats } from './stats.ts'
import { runCallback } from './transaction-scope.ts'
import { oldBeginOptions, type Site, siteOf } from '../../deprecated/transaction/site.ts'
import { renamedWithWarning } from '../../std/options/deprecation.ts'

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

const coordinatorNames = [
  ...['deployment', 'databases', 'logs', 'node', 'epoch', 'home', 'recovery', 'isRetired', 'clock', 'random', 'randomInt'],
  ...Object.keys(coordinatorLimitTable),
]
const beginNames = ['databases', 'epochs', 'timeoutMs', 'statementTimeoutMs', 'lockTimeoutMs', 'signal', 'home']

/** Connects to the databases, which may be away, and starts recovery. */
export async function createCoordinator(options: CoordinatorOptions): Promise<Coordinator> {
  checkNames('createCoordinator', options, coordinatorNames)
  const limits = checkLimits(options)
  checkNode(options.node ?? 'n')
  if (options.epoch !== undefined) checkWhole('epoch', options.epoch, 0, Number.MAX_SAFE_INTEGER)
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
interface Scope {
  readonly coordinator: Coordinator
  open: boolean
  readonly outer: Scope | undefined
}

/**
 * How many transactions of a coordinator are watched for a second transaction
 * inside their callback. Watching makes every promise of the process slower, by a
 * quarter of the time of a small transaction. So it ends after the first ones:
 * code that nests transactions has shown itself by then.
 */
const watchedMax = 1_000

/** One for all coordinators. */
const scopes = new AsyncLocalStorage<Scope>()

function isInside(coordinator: Coordinator): boolean {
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
  readonly #parts: TransactionParts
  readonly #recovery: Recovery
  readonly #places: Permits
  readonly #random: () => number
  /** Ends of the transactions that run, or wait for their turn. */
  readonly #running = new Map<Cutoff, Deferred<void>>()
  readonly #deadlines: Deadlines
  readonly #life = new Lifetime(() => new HeadraceError('stopping', 'The coordinator is closed.'))
  #watched = 0

  constructor(deployment: Deployment, limits: CoordinatorLimits, options: CoordinatorOptions) {
    const { clock = processClock, random = Math.random, node = 'n', epoch, randomInt, home = null, isRetired = () => false } = options
    this.deployment = deployment
    this.site = siteOf(deployment)
    this.#limits = limits
    this.#home = home
    this.#random = random
    this.#places = new Permits(limits.transactionsMax)
    this.#deadlines = new Deadlines(clock)
    const forgetter = new Forgetter(deployment, limits, clock)
    const phaseTwo = new PhaseTwo({ deployment, limits, clock, random, forgetter, onBack: () => this.#recovery.soon() })
    const gids = new GidSource({ deployment: deployment.name, node, epoch, ...(randomInt === undefined ? {} : { randomInt }) })
    const lostCommits = new LostCommits(phaseTwo)
    this.#parts = { deployment, limits, clock, gids, phaseTwo, forgetter, lostCommits, stats: new StatsBook(), live: new Set() }
    this.#recovery = new Recovery({ deployment, limits, clock, random, gids, phaseTwo, forgetter, isRetired, live: this.#parts.live })
    if (options.recovery ?? true) this.#recovery.start()
  }

  get counts(): Coordinator['counts'] {
    const { phaseTwo, forgetter } = this.#parts
    return { running: this.#places.taken, waiting: this.#places.waiting, unfinished: phaseTwo.unfinished, forgettable: forgetter.waiting }
  }

  async transaction<T, const Given extends DatabasesGiven = readonly string[]>(
    asked: TransactionOptions<Given>,
    run: (tx: Transaction<Given>) => Promise<T>,
  ): Promise<T> {
    const options = renamedWithWarning('of a transaction', asked, oldBeginOptions)
    checkNames('transaction', options, [...beginNames, 'retriesMax'])
    if (typeof run !== 'function')
      throw new HeadraceError('option-invalid', 'transaction() needs a function: transaction(options, async (tx) => …).')
    if (isInside(this)) {
      throw new HeadraceError(
        'transaction-nested',
        "transaction() was called inside the callback of another transaction. Use the outer transaction's tx, or tx.savepoint().",
      )
    }
    const { databases: given, retriesMax = this.#limits.retriesMax, timeoutMs = this.#limits.timeoutMs, ...rest } = options
    checkWhole('retriesMax', retriesMax, 0, 100)
    const keys = databaseKeys(given, [...this.deployment.participants.keys()])
    const databases = [...new Set(keys.values())]
    const { clock, stats } = this.#parts
    const deadline = clock.now() + timeoutMs
    for (let attempt = 0, leftMs = timeoutMs; ; attempt += 1) {
      const tx = await this.#begin({ ...rest, databases, timeoutMs: leftMs }, attempt)
      const end = await this.#try(tx, keys, run as (tx: Transaction) => Promise<T>, attempt)
      if ('value' in end) {
        stats.transaction(tx.used, true, attempt, retriesMax)
        return end.value
      }
      // A server tells only with its first connection that it cannot prepare, and so must be home.
      const hadWrongHome =
        HeadraceError.is(end.error) && end.error.code === 'protocol-unavailable' && this.#homeFor(databases, rest.home) !== tx.home
      // What the caller's own code threw says nothing about the databases.
      if (!end.transient && !hadWrongHome) throw end.error
      const pauseMs = backoffMs(attempt, this.#limits.retryBaseMs, this.#limits.retryMaxMs, this.#random)
      const again = attempt < retriesMax && clock.now() + pauseMs + 1 < deadline
      if (again) await pauseUnless(clock, pauseMs, [rest.signal, this.#life.signal])
      if (again && rest.signal?.aborted === true) throw rest.signal.reason
      // The pause may have taken longer than it was meant to.
      leftMs = Math.ceil(deadline - clock.now())
      if (again && leftMs >= 1 && !this.#life.isOver) continue
      stats.transaction(tx.used, false, attempt, retriesMax)
      throw end.error
    }
  }

  begin(asked: BeginOptions = {}): Promise<GlobalTransaction> {
    const options = renamedWithWarning('of a transaction', asked, oldBeginOptions)
    checkNames('begin', options, beginNames)
    return this.#begin(options, 0)
  }

  recover(): Promise<RecoveryReport> {
    return this.#life.call(() => this.#recovery.pass())
  }

  ended(gid: string): Promise<BranchEnd | 'unknown'> {
    return this.#parts.lostCommits.end(gid)
  }

  async doubts(): Promise<Doubt[]> {
    return (await this.#life.call(() => listDoubts(this.deployment))).filter(({ gid }) => !this.#parts.live.has(gid))
  }

  resolveDoubt(gid: string, verdict: DoubtVerdict): Promise<void> {
    return this.#life.call(() => resolveDoubt(this.deployment, gid, verdict))
  }

  stats(): TransactionStats {
    return this.#parts.stats.read()
  }

  close(): Promise<void> {
    return this.#life.close(() => this.#close())
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }

  async #begin(options: BeginOptions, attempt: number): Promise<OpenTransaction> {
    const { deployment, limits, phaseTwo, clock, gids } = this.#parts
    const {
      databases: names = [...deployment.participants.keys()],
      epochs = [],
      timeoutMs = limits.timeoutMs,
      statementTimeoutMs = limits.statementTimeoutMs,
      lockTimeoutMs,
      signal,
    } = options
    checkWhole('timeoutMs', timeoutMs, 1, coordinatorLimitTable.timeoutMs.max)
    checkWhole('statementTimeoutMs', statementTimeoutMs, 1, coordinatorLimitTable.statementTimeoutMs.max)
    if (lockTimeoutMs !== undefined) checkWhole('lockTimeoutMs', lockTimeoutMs, 1, coordinatorLimitTable.statementTimeoutMs.max)
    const home = this.#homeFor(names, options.home)
    this.#life.check()
    if (phaseTwo.unfinished >= limits.unfinishedMax) {
      throw new HeadraceError(
        'decision-log-full',
        `${phaseTwo.unfinished} transactions are waiting for unavailable databases; unfinishedMax is ${limits.unfinishedMax}.`,
      )
    }
    if (this.#places.taken >= limits.transactionsMax && this.#places.waiting >= limits.waitersMax) {
      throw new HeadraceError(
        'overloaded',
        `${this.#places.taken} transactions are running, and ${this.#places.waiting} are queued; waitersMax is ${limits.waitersMax}.`,
      )
    }
    const { cutoff, over } = this.#cutoff(timeoutMs, signal)
    if (cutoff.cut || !(this.#places.takeNow() || (await this.#places.take(cutoff.signal)))) {
      over()
      throw cutoff.reason
    }
    const onEnd = (): void => {
      over()
      this.#places.give()
    }
    // It may have been cut since it got its turn; a transaction would not hear of that.
    if (cutoff.cut) {
      onEnd()
      throw cutoff.reason
    }
    const gid = gids.next(home === null ? homeless : homeTag(home))
    return new OpenTransaction(this.#parts, {
      names,
      gid,
      home,
      epochs,
      statementTimeoutMs,
      lockTimeoutMs,
      cutoff,
      attempt,
      onEnd,
      startedAt: clock.now(),
    })
  }

  #homeFor(names: readonly string[], asked: string | undefined): string | null {
    const { deployment } = this
    const participants = names.map((name) => deployment.participant(name))
    const wanted = asked ?? this.#home
    if (wanted !== null && !deployment.logs.has(wanted))
      throw new HeadraceError('option-invalid', `home '${wanted}' cannot store decisions.`)
    const others = [...deployment.participants.values()].filter((each) => !names.includes(each.name))
    return chooseHome(participants, others, wanted)
  }

  async #try<T>(
    tx: OpenTransaction,
    keys: ReadonlyMap<string, string>,
    run: (tx: Transaction) => Promise<T>,
    attempt: number,
  ): Promise<{ readonly value: T } | { readonly error: unknown; readonly transient: boolean }> {
    const scope: Scope = { coordinator: this, open: true, outer: scopes.getStore() }
    const { cutoff } = tx
    const call = (): Promise<T> => runCallback(tx, keys, attempt, run)
    try {
      const value = await new Promise<T>((resolve, reject) => {
        if (cutoff.cut) reject(cutoff.reason)
        cutoff.on(() => reject(cutoff.reason))
        const running = this.#watches() ? scopes.run(scope, call) : call()
        running.then(resolve, reject)
      })
      await tx.commit()
      return { value }
    } catch (error) {
      const { vote } = tx
      await tx.abort(error)
      // The callback may have thrown an error of its own after a statement failed: the statement tells whether to try again.
      return { error, transient: !cutoff.cut && (isTransient(error) || isTransient(vote)) }
    } finally {
      scope.open = false
    }
  }

  #watches(): boolean {
    if (this.#watched > watchedMax) return false
    this.#watched += 1
    // Another coordinator that still watches turns it on again.
    if (this.#watched > watchedMax) scopes.disable()
    return this.#watched <= watchedMax
  }

  /** Cut when time is up, the caller gives up, or the coordinator closes; until `over` is called. */
  #cutoff(timeoutMs: number, signal: AbortSignal | undefined): { readonly cutoff: Cutoff; over(): void } {
    const cutoff = new Cutoff()
    const giveUp = (): void => cutoff.now(signal?.reason)
    if (signal?.aborted === true) giveUp()
    signal?.addEventListener('abort', giveUp, { once: true })
    this.#running.set(cutoff, deferred())
    const met = this.#deadlines.add(timeoutMs, () =>
      cutoff.now(
        new HeadraceError(
          'transaction-timeout',
          `The transaction did not finish within ${timeoutMs} ms, and was rolled back in all databases.`,
        ),
      ),
    )
    const over = (): void => {
      met()
      signal?.removeEventListener('abort', giveUp)
      this.#running.get(cutoff)?.resolve()
      this.#running.delete(cutoff)
    }
    return { cutoff, over }
  }

  async #close(): Promise<void> {
    const { clock, phaseTwo, forgetter } = this.#parts
    const time = new ClosingTime(clock, this.#limits.closeTimeoutMs)
    await time.wait(Promise.all([this.#quiet(), this.#life.settled()]))
    for (const cutoff of [...this.#running.keys()])
      cutoff.now(new HeadraceError('stopping', 'The coordinator was closed before the transaction ended.'))
    await time.waitWithGrace(this.#quiet())
    await time.wait(phaseTwo.idle())
    await time.waitWithGrace(Promise.all([this.#recovery.stop(), phaseTwo.stop().then(() => forgetter.close())]))
    forgetter.giveUp()
    await this.deployment.close()
  }

  /** Resolves when no transaction runs. */
  async #quiet(): Promise<void> {
    while (this.#running.size > 0) await Promise.all([...this.#running.values()].map((each) => each.promise))
  }
}

/** By the name that the caller gives to a database: the name that the database has. */
function databaseKeys(given: DatabasesGiven | undefined, all: readonly string[]): ReadonlyMap<string, string> {
  if (given === undefined) return new Map(all.map((name) => [name, name]))
  if (Array.isArray(given)) return new Map((given as readonly string[]).map((name) => [name, name]))
  return new Map(
    Object.entries(given).map(([key, each]) => [key, typeof each === 'string' ? each : (each as { readonly name: string }).name]),
  )
}

function isTransient(error: unknown): boolean {
  return HeadraceError.is(error) && transientCodes.has(error.code)
}
