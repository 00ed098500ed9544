/**
 * The relay: publishes what waits in a feed, in order per topic and key, and lets the feed
 * forget an item once its queue has it, never before. A crash between the two publishes the
 * item again under its id, which the engine or the inbox of the consumer recognises.
 *
 * Topics do not wait for each other. The relay passes over a topic that is busy or held:
 *
 *   free ── a page has items ──> busy ── the feed knows what became of them ──> free
 *                                  └── full, unknown or away ──> held ── a pause ──> free
 *
 * An item that can never go out is set aside, and the later items of its key go on.
 */
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { tell } from '../../std/diagnostics.ts'
import { type HeadraceError, headraceErrorOf } from '../../std/errors/errors.ts'
import { groupBy } from '../../std/collections/group-by.ts'
import { insist } from '../../std/async/retry.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { endOfTurn } from '../../std/async/coalescer.ts'
import { Wakeup } from '../../std/async/wakeup.ts'
import { within } from '../../std/async/timeout.ts'
import type { Feed, FeedItem, Refused } from './feed-contract.ts'
import type { Sender } from './relay-appender.ts'

/** What a relay tells. None of these throws. */
export interface RelayReports {
  /** The items of a topic wait. Told once for each reason in a row, and not of a topic that is only full. */
  held(topic: string, error: HeadraceError): void
  /** So many items of a topic were set aside; `first` is the first of them. */
  setAside(count: number, first: Refused<FeedItem>): void
  /** The feed has failed, for the `failures`th time in a row. */
  failed(error: HeadraceError, failures: number): void
}

const retryBaseMs = 20
const retryMaxMs = 1_000
/** How long the topics of one page are waited for, in milliseconds; then the others go on. */
const patienceMs = 100
/** After a page that passed topics over, which may cost a look at each of their items, the relay rests this many times as long as that took, and no longer than so many milliseconds. */
const restsPerPage = 4
const restMsMax = 100
/** How long after its pause a held topic is remembered that no page has had since, in milliseconds. */
const heldMsMax = 60_000

/** Why the items of a topic wait, and until when, in milliseconds of `performance.now()`. */
interface Hold {
  readonly error: HeadraceError
  /** The first of the failures. */
  readonly since: number
  readonly failures: number
  readonly until: number
  /** The topic is not passed over any more. */
  isOver: boolean
}

/** A topic that has taken nothing for so many milliseconds, and why. */
export interface HeldTopic {
  readonly topic: string
  readonly error: HeadraceError
  readonly ms: number
}

export class Relay<Item extends FeedItem> {
  readonly #feed: Feed<Item>
  readonly #outlet: Sender<Item>
  readonly #reports: RelayReports
  readonly #life = new Lifetime()
  readonly #running: Promise<void>
  readonly #busy = new Set<string>()
  readonly #holds = new Map<string, Hold>()
  /** Whether a topic was held since the last page was asked for. */
  #hasHeld = false
  /** Both are new in each round: its page sees what has happened before. */
  #wakeup = new Wakeup()
  /** Wakes when a topic is done with its items, and need not be passed over any more. */
  #freed = new Wakeup()

  /** `outletOf` gets the signal of the close. */
  constructor(feed: Feed<Item>, outletOf: (closed: AbortSignal) => Sender<Item>, reports: RelayReports) {
    this.#feed = feed
    this.#outlet = outletOf(this.#life.signal)
    this.#reports = reports
    this.#running = this.#run()
  }

  /** Not those that are only remembered: a topic whose items wait is tried again soon after its pause. */
  get held(): HeldTopic[] {
    const now = performance.now()
    return [...this.#holds]
      .filter(([topic, { isOver, until }]) => !isOver || this.#busy.has(topic) || now < until + retryMaxMs)
      .map(([topic, { error, since }]) => ({ topic, error, ms: now - since }))
  }

  /** The feed has new items. */
  wake(): void {
    this.#wakeup.wake()
  }

  /** Begins no append any more. Resolves when those under way have ended, and the feed knows of them. */
  close(): Promise<void> {
    return this.#life.close(() => this.#running)
  }

  async #run(): Promise<void> {
    let failures = 0
    while (!this.#life.isOver) {
      try {
        await this.#round()
        failures = 0
      } catch (error) {
        this.#failed(error, ++failures)
        await pause(backoffMs(failures - 1, retryBaseMs, retryMaxMs), this.#life.signal)
      }
    }
    await this.#life.settled()
  }

  async #round(): Promise<void> {
    this.#wakeup = new Wakeup()
    this.#freed = new Wakeup()
    const start = performance.now()
    const held = this.#stillHeld(start)
    const passedOver = [...new Set([...this.#busy, ...held])]
    const { items, more, until } = await this.#feed.page(passedOver)
    if (this.#life.isOver) return
    const restMs = passedOver.length > 0 ? Math.min(restsPerPage * (performance.now() - start), restMsMax) : 0
    // A database may compare names in its own way.
    const topics = [...byTopic(items)].filter(([topic]) => !passedOver.includes(topic))
    if (topics.length === 0 && !more) return this.#rest(restMs)
    const sending = topics.map(([topic, own]) => this.#life.keep(this.#send(topic, own, until)))
    if (sending.length > 0) await within(Promise.all(sending), patienceMs)
    // A feed and a queue may answer without a turn of the event loop.
    await (held.length > 0 && !more ? pause(restMs, this.#life.signal) : endOfTurn())
  }

  /** Holds end only after a round that began none: else enough held topics would fill every page in turn, and no other would be in one. */
  #stillHeld(now: number): string[] {
    for (const [topic, hold] of this.#holds) {
      if (hold.isOver && hold.until + heldMsMax < now && !this.#busy.has(topic)) this.#holds.delete(topic)
      else if (hold.until <= now && !this.#hasHeld) hold.isOver = true
    }
    this.#hasHeld = false
    return [...this.#holds].filter(([, { isOver }]) => !isOver).map(([topic]) => topic)
  }

  /** Until there may be something to do. During the first `restMs` only a topic that becomes free is that. */
  async #rest(restMs: number): Promise<void> {
    const { signal } = this.#life
    if (restMs > 0) await this.#freed.wait({ signal, ms: restMs })
    const now = performance.now()
    let ms = this.#feed.pollMs?.(this.#busy.size > 0)
    for (const { until, isOver } of this.#holds.values()) if (!isOver) ms = Math.min(ms ?? retryMaxMs, Math.max(0, until - now))
    await this.#wakeup.wait({ signal, ms })
  }

  /** Publishes items, and tells the feed what became of them. Never rejects. */
  async #send(topic: string, items: readonly Item[], until: number | undefined): Promise<void> {
    this.#busy.add(topic)
    const { published, refused, obstacle } = await this.#outlet.send(topic, items, until)
    if (published.length > 0) {
      await this.#forget(published)
      this.#holds.delete(topic)
    }
    if (refused.length > 0) await this.#setAside(topic, refused)
    if (obstacle !== null) this.#hold(topic, obstacle)
    this.#busy.delete(topic)
    this.#freed.wake()
    this.wake()
  }

  /** Their topic stays busy until this has succeeded, so that nothing is published again. */
  async #forget(items: readonly Item[]): Promise<void> {
    try {
      await insist(() => this.#feed.forget(items), {
        passes: (error, tries) => {
          this.#failed(error, tries)
          return !this.#life.isOver
        },
        signal: undefined,
        baseMs: retryBaseMs,
        maxMs: retryMaxMs,
        // The close ends the pause, and leaves one more try.
        pause: (ms) => pause(ms, this.#life.signal),
      })
    } catch {
      // The next relay publishes them again.
    }
  }

  #failed(error: unknown, failures: number): void {
    this.#reports.failed(headraceErrorOf(error, 'engine-failed'), failures)
  }

  async #setAside(topic: string, refused: readonly Refused<Item>[]): Promise<void> {
    try {
      await this.#feed.setAside(refused)
    } catch (error) {
      // They come again, and are refused again.
      return this.#hold(topic, headraceErrorOf(error, 'engine-failed'))
    }
    for (const { refusal } of refused)
      tell('headrace:queue-publish', () => ({ topic, event: 'refused', messages: 1, duplicates: 0, waitMs: null, code: refusal.code }))
    this.#reports.setAside(refused.length, refused[0] as Refused<Item>)
  }

  #hold(topic: string, error: HeadraceError): void {
    const { code } = error
    const before = this.#holds.get(topic)
    const failures = before?.failures ?? 0
    const until = performance.now() + backoffMs(failures, retryBaseMs, retryMaxMs)
    this.#holds.set(topic, { error, since: before?.since ?? performance.now(), failures: failures + 1, until, isOver: false })
    this.#hasHeld = true
    if (code !== before?.error.code && code !== 'queue-full' && !this.#life.isOver) this.#reports.held(topic, error)
  }
}

const byTopic = <Item extends FeedItem>(items: readonly Item[]): Map<string, Item[]> => groupBy(items, ({ topic }) => topic)
