/**
 * Redrives dead letters: parks them again, ahead of the later commands of their keys. Redrives either a single dead
 * letter, or many dead letters in *pages*.
 *
 * Each page is one commit of home, so a command is always either a dead letter or parked, even if the owner or the
 * operator's process dies. Parked commands are applied in separate batches, which alternate with the batches of new
 * commands (owner/batch-loop.ts). These rules keep a redrive from crowding out new commands:
 *
 * - A page is no larger than one batch, and waits until the previous page has been applied.
 * - A page uses at most half of the capacity that is left under the backlog limits.
 * - A key's dead letters are redriven only while the key has no parked commands, because the key's new commands wait
 *   behind them.
 *
 * A key that is blocked by a dead letter is an exception:
 *
 * - If the blocking dead letter is redriven too, the key accepts any number of dead letters. The earlier dead letters
 *   must be parked first, and no capacity is freed until the blocking one is redriven.
 * - Otherwise no command of the key is applied, so its redriven commands may fill only half of a backlog limit in
 *   total.
 */
import type { Limits } from '../../app/options.ts'
import type { DeadLetter, Home, RedriveResult } from '../../home/contract.ts'
import type { ListedDeadLetter, RedrivePage } from '../../link/contract.ts'
import { pause } from '../../std/async/backoff.ts'
import { Semaphore } from '../../std/async/semaphore.ts'
import type { IdStatus } from './id-status.ts'
import type { BatchLoop } from '../batch-loop.ts'
import type { FollowUps } from '../follow-ups/follow-ups.ts'
import type { OwnerObserver } from '../observer.ts'
import type { Backlog } from './backlog.ts'

/** The longest wait for the previous page to be applied. */
const applyWaitMsMax = 1_000
const pollMs = 2
/** How far a page may exceed `batchBytesMax`. Dead letters contain keys and error messages in addition to their inputs. */
const overheadBytesMax = 1024 ** 2

export class Redrives {
  readonly #limits: Limits
  readonly #backlog: Backlog
  readonly #idStatus: Pick<IdStatus, 'redrive'>
  readonly #home: Pick<Home, 'deadLetterBytes'>
  readonly #loop: Pick<BatchLoop, 'betweenBatches'>
  readonly #followUps: Pick<FollowUps, 'rescheduled'>
  readonly #observer: Pick<OwnerObserver, 'commandRedriven'>
  readonly #mutex = new Semaphore(1)
  /**
   * The keys that a redrive has made due, and that were still waiting at the last check: of the last page, and of older
   * pages.
   */
  #lastPageKeys: readonly string[] = []
  #olderPageKeys: readonly string[] = []

  constructor(
    limits: Limits,
    backlog: Backlog,
    idStatus: Pick<IdStatus, 'redrive'>,
    home: Pick<Home, 'deadLetterBytes'>,
    loop: Pick<BatchLoop, 'betweenBatches'>,
    followUps: Pick<FollowUps, 'rescheduled'>,
    observer: Pick<OwnerObserver, 'commandRedriven'>,
  ) {
    this.#observer = observer
    this.#followUps = followUps
    this.#loop = loop
    this.#home = home
    this.#limits = limits
    this.#backlog = backlog
    this.#idStatus = idStatus
  }

  /**
   * Ignores the size of the backlog, because an operator has asked for this dead letter. Resolves with undefined if
   * there is none.
   */
  async redriveOne(position: number): Promise<RedriveResult | undefined> {
    return (await this.#redrive([position], () => true))[0]
  }

  async redrivePage(deadLetters: readonly ListedDeadLetter[]): Promise<RedrivePage> {
    const startedAt = performance.now()
    await this.#mutex.acquire()
    try {
      await this.#waitForLastPage(startedAt + applyWaitMsMax)
      const waitedMs = Math.round(performance.now() - startedAt)
      const capacity = this.#limits.batchCommandsMax - this.#olderPageKeys.length
      if (capacity <= 0) return { ends: [], reason: 'The commands that were redriven before are still being applied.', waitedMs }
      const listed = await this.#limitByBytes(deadLetters.slice(0, capacity))
      const selector = new PageSelector(this.#limits, this.#backlog, listed)
      const positions = listed.map(({ position }) => position)
      const redriven = await this.#redrive(positions, (deadLetter) => selector.select(deadLetter))
      this.#lastPageKeys = [...new Set(redriven.map(({ key }) => key))]
      return { ends: selector.results(redriven), reason: selector.reason, waitedMs }
    } finally {
      this.#mutex.release()
    }
  }

  /** Returns as many of the first dead letters as fit into the byte limit of one read, and at least one. */
  async #limitByBytes(deadLetters: readonly ListedDeadLetter[]): Promise<ListedDeadLetter[]> {
    const sizes = await this.#home.deadLetterBytes(deadLetters.map(({ position }) => position))
    let bytesLeft = this.#limits.batchBytesMax + overheadBytesMax
    return deadLetters.filter(({ position }) => {
      const fits = bytesLeft > 0
      bytesLeft -= sizes.get(position) ?? 0
      return fits
    })
  }

  /**
   * A key that keeps receiving new commands may have parked commands for a long time, so this waits for each key only
   * once. After that, later pages hold one dead letter fewer for each key that still has parked commands to apply.
   */
  async #waitForLastPage(until: number): Promise<void> {
    const isDue = (key: string): boolean => this.#backlog.keyStateOf(key) === 'due'
    while (this.#lastPageKeys.some(isDue) && performance.now() < until && this.#backlog.callers.closed === null) await pause(pollMs)
    this.#olderPageKeys = [...new Set([...this.#olderPageKeys, ...this.#lastPageKeys])].filter(isDue)
    this.#lastPageKeys = []
  }

  #redrive(positions: readonly number[], shouldRedrive: (deadLetter: DeadLetter) => boolean): Promise<RedriveResult[]> {
    return this.#loop.betweenBatches(async () => {
      const bytes = new Map<number, number>()
      const redriven = await this.#idStatus.redrive(positions, (deadLetter) => {
        bytes.set(deadLetter.position, deadLetter.input.length)
        return shouldRedrive(deadLetter)
      })
      this.#backlog.admission.deadLettersRemoved()
      for (const { position, key, known, blocked, rescheduled, isParked = rescheduled === undefined } of redriven) {
        if (rescheduled !== undefined) this.#followUps.rescheduled(rescheduled)
        if (known === undefined && isParked) {
          this.#backlog.deadLetterRedriven(key, bytes.get(position) ?? 0)
          this.#observer.commandRedriven(position)
        }
        if (blocked) this.#backlog.unblockKey(key)
      }
      return redriven
    })
  }
}

/** `select` is called for the dead letters in order of position. */
class PageSelector {
  reason: string | null = null
  readonly #limits: Limits
  readonly #backlog: Backlog
  /** The requested dead letters, by position. */
  readonly #listed: ReadonlyMap<number, ListedDeadLetter>
  readonly #selectedByKey = new Map<string, number>()
  readonly #deferredKeys = new Set<string>()
  readonly #deferredPositions = new Set<number>()
  #selected = 0
  #bytes = 0
  /** The position of the first dead letter that does not fit into the page. */
  #endPosition = Number.POSITIVE_INFINITY

  constructor(limits: Limits, backlog: Backlog, listed: readonly ListedDeadLetter[]) {
    this.#limits = limits
    this.#backlog = backlog
    this.#listed = new Map(listed.map((deadLetter) => [deadLetter.position, deadLetter]))
  }

  select(deadLetter: DeadLetter): boolean {
    const { position, key, input, diedAt } = deadLetter
    if (position > this.#endPosition || this.#listed.get(position)?.diedAt !== diedAt) return false
    if (this.#selected > 0 && this.#bytes + input.length > this.#limits.batchBytesMax) {
      this.#endPosition = position
      return false
    }
    const reason = this.#deferredKeys.has(key) ? this.reason : this.#deferralReason(deadLetter)
    if (reason !== null) {
      this.reason = reason
      this.#deferredKeys.add(key)
      this.#deferredPositions.add(position)
      return false
    }
    this.#selectedByKey.set(key, (this.#selectedByKey.get(key) ?? 0) + 1)
    this.#selected += 1
    this.#bytes += input.length
    return true
  }

  results(redriven: readonly RedriveResult[]): RedrivePage['ends'] {
    const results = new Map(redriven.map(({ position, known }) => [position, known === undefined ? 'queued' : 'dropped'] as const))
    return [...this.#listed.keys()]
      .filter((position) => position < this.#endPosition)
      .map((position) => results.get(position) ?? (this.#deferredPositions.has(position) ? 'later' : 'gone'))
  }

  #deferralReason({ position, key, input, blocks }: DeadLetter): string | null {
    const { keyParkedMax, waitingCommandsMax, waitingBytesMax } = this.#limits
    const { admission } = this.#backlog
    const state = this.#backlog.keyStateOf(key)
    if (state === 'held' && (blocks || this.#listed.get(position)?.frees === true)) return null
    if (state !== 'held' && (state !== 'free' || (this.#selectedByKey.get(key) ?? 0) * 2 >= keyParkedMax))
      return `Commands of the key ${JSON.stringify(key)} are parked. The key's dead letters are not redriven until the parked commands are applied.`
    const waiting = admission.inHome + admission.inQueue
    // A page may use half of the remaining capacity. But the redriven commands of a held key stay parked and never free
    // their capacity, so page after page would take half of what is left. Counting the waiting commands twice prevents
    // that.
    const weight = state === 'held' ? 2 : 1
    const isOverHalf =
      (this.#selected + 1) * 2 > waitingCommandsMax - waiting * weight ||
      (this.#bytes + input.length) * 2 > waitingBytesMax - admission.bytesInHome * weight
    if (isOverHalf && waiting + this.#selected > 0)
      return `${waiting} commands (${admission.bytesInHome} bytes) are waiting; waitingCommandsMax is ${waitingCommandsMax}, waitingBytesMax ${waitingBytesMax}.`
    // The row of a failed follow-up counts toward scheduledMax, so that limit must not keep its dead letter from being redriven.
    return admission.refusal(input.length, undefined, Number.POSITIVE_INFINITY)?.message ?? null
  }
}
