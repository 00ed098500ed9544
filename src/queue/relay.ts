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
import { backoffMs, pause } from '../std/backoff.ts'
import { detach } from '../std/detach.ts'
import { tell } from '../std/diagnostics.ts'
import { type HeadraceError, headraceErrorOf } from '../std/errors.ts'
import { Lifetime } from '../std/lifetime.ts'
import { endOfTurn } from '../std/rounds.ts'
import { Wakeup } from '../std/wakeup.ts'
import { within } from '../std/within.ts'
import type { Feed, FeedItem, Refused } from './feed-contract.ts'
import { Outlet, type Sent, type Topics } from './outlet.ts'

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
/** After a page that passed topics over and had nothing, the relay rests this many times as long as that took, and no longer than so many milliseconds. */
const restsPerPage = 4
const restMsMax = 100
/** How long after its pause a held topic is remembered that no page has had since, in milliseconds. */
const heldMsMax = 60_000

/** Why the items of a topic wait, and until when, in milliseconds of `performance.now()`. */
interface Hold {
  readonly code: string
  readonly failures: number
  readonly until: number
  /** The topic is not passed over any more. */
  isOver: boolean
}

export class Relay<Item extends FeedItem> {
  readonly #feed: Feed<Item>
  readonly #outlet: Outlet
  readonly #reports: RelayReports
  readonly #life = new Lifetime()
  readonly #running: Promise<void>
  readonly #busy = new Set<string>()
  /** Of busy topics: what became of their items, until the feed knows it. */
  readonly #sent = new Map<string, Sent<Item>>()
  readonly #holds = new Map<string, Hold>()
  /** Whether a topic was held since the last page was asked for. */
  #hasHeld = false
  /** Both are new in each round: its page sees what has happened before. */
  #wakeup = new Wakeup()
  /** Wakes when a topic is done with its items, and need not be passed over any more. */
  #freed = new Wakeup()

  constructor(feed: Feed<Item>, topics: Topics, reports: RelayReports) {
    this.#feed = feed
    this.#outlet = new Outlet(topics, this.#life.signal)
    this.#reports = reports
    this.#running = this.#run()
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
    const failed = (error: unknown): void => this.#reports.failed(headraceErrorOf(error, 'engine-failed'), ++failures)
    while (!this.#life.isOver) {
      try {
        await this.#round()
        failures = 0
      } catch (error) {
        failed(error)
        await pause(backoffMs(failures - 1, retryBaseMs, retryMaxMs), this.#life.signal)
      }
    }
    await this.#life.settled()
    await this.#settle().catch(failed)
  }

  async #round(): Promise<void> {
    this.#wakeup = new Wakeup()
    this.#freed = new Wakeup()
    if (this.#sent.size > 0) await this.#settle()
    if (this.#life.isOver) return
    const start = performance.now()
    const passedOver = [...new Set([...this.#busy, ...this.#stillHeld(start)])]
    const { items, more } = await this.#feed.page(passedOver)
    if (this.#life.isOver) return
    // A database may compare names in its own way.
    const sending = [...byTopic(items)].filter(([topic]) => !passedOver.includes(topic)).map(([topic, own]) => this.#send(topic, own))
    if (sending.length > 0) await within(Promise.all(sending), patienceMs)
    else if (more) await endOfTurn()
    else await this.#rest(passedOver.length > 0 ? performance.now() - start : 0)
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

  /** Until there may be something to do. `passedMs` is how long a page took that passed topics over, which may cost a look at each of their items. */
  async #rest(passedMs: number): Promise<void> {
    const { signal } = this.#life
    if (passedMs > 0) await this.#freed.wait({ signal, ms: Math.min(restsPerPage * passedMs, restMsMax) })
    const now = performance.now()
    let ms = this.#feed.pollMs?.(this.#busy.size > 0)
    for (const { until, isOver } of this.#holds.values()) if (!isOver) ms = Math.min(ms ?? retryMaxMs, Math.max(0, until - now))
    await this.#wakeup.wait({ signal, ms })
  }

  #send(topic: string, items: readonly Item[]): Promise<void> {
    this.#busy.add(topic)
    const sending = this.#outlet.send(topic, items).then((sent) => {
      this.#sent.set(topic, sent)
      if (sent.published.length > 0) this.#holds.delete(topic)
      if (sent.obstacle !== null) this.#hold(topic, sent.obstacle)
      this.#freed.wake()
      this.wake()
    })
    detach(this.#life.keep(sending))
    return sending
  }

  /** Tells the feed what became of items, and frees their topics. Those stay busy when it throws, so that nothing is published again. */
  async #settle(): Promise<void> {
    const all = [...this.#sent]
    const published = all.flatMap(([, sent]) => sent.published)
    if (published.length > 0) await this.#feed.forget(published)
    for (const [topic, { refused }] of all) {
      if (refused.length > 0) await this.#setAside(topic, refused)
      this.#sent.delete(topic)
      this.#busy.delete(topic)
    }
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
    this.#holds.set(topic, { code, failures: failures + 1, until, isOver: false })
    this.#hasHeld = true
    if (code !== before?.code && code !== 'queue-full' && !this.#life.isOver) this.#reports.held(topic, error)
  }
}

function byTopic<Item extends FeedItem>(items: readonly Item[]): Map<string, Item[]> {
  const topics = new Map<string, Item[]>()
  for (const item of items) {
    const own = topics.get(item.topic)
    if (own === undefined) topics.set(item.topic, [item])
    else own.push(item)
  }
  return topics
}
