/**
 * The nodes of an app, as one client sees them.
 *
 *   in use ──a request fails──> resting ──restMs──> on trial: one request goes there
 *      ^                           ^──────fails──────┘ │
 *      └───────────────── a request is answered ───────┘
 *
 * A request goes to the less loaded of two nodes that chance has picked ("The
 * power of two choices in randomized load balancing", M. Mitzenmacher, 2001).
 * The load is what waits there, times the latency in a moving average.
 *
 * A refusal is fast because the node did no work, so a node that refuses everything
 * would look idle and fast. A refusal therefore counts as a request that takes longer
 * than a served request, both in the node's latency and in its waiting requests.
 *
 * While every node rests, requests wait here, and one at a time finds out whether
 * a node is back. A request may be slow by itself, so after `trialAloneMs` without an
 * answer the next one tries, too.
 */
import { backoffMs } from '../std/async/backoff.ts'
import type { Reply } from './single-request.ts'
import { MovingAverage } from './moving-average.ts'
import { isLasting } from './network-error.ts'

const latencyWindowMs = 10_000
const restMsMin = 20
const restMsMax = 2_000
const trialAloneMs = 250
/** A refusal counts as this many times the average latency of the served requests. */
const refusalTimes = 2
/** How long a refusal counts as waiting until the first request has been served, in milliseconds. */
const refusalMsDefault = 1_000

export class Node {
  readonly url: string
  readonly latency = new MovingAverage(latencyWindowMs)
  inFlight = 0
  /** The refusals that counted as waiting at `refusedAt`. The number decays from then on. */
  refusals = 0
  refusedAt = 0
  /** Why it rests; null while it is in use. */
  failure: Reply | null = null
  /** Failures since the last answer. */
  failures = 0
  /** When it gets its next trial. */
  restUntil = 0
  onTrial = false

  constructor(url: string) {
    this.url = url
  }
}

export interface Clock {
  /** Monotonic, in milliseconds. */
  readonly now: () => number
  /** From 0 up to, but not including, 1. */
  readonly random: () => number
}

export class Nodes {
  readonly #clock: Clock
  readonly #all: readonly Node[]
  #inUse: Node[]
  /** Why the node that failed last did. */
  lastFailure: Reply | null = null
  readonly #waiting = new Set<() => void>()
  /** The latency of the served requests of all nodes. */
  readonly #served = new MovingAverage(latencyWindowMs)

  constructor(urls: readonly string[], clock: Clock) {
    this.#clock = clock
    this.#all = urls.map((url) => new Node(url))
    this.#inUse = [...this.#all]
  }

  /** Whether a request has another choice than a node on trial. */
  get anyInUse(): boolean {
    return this.#inUse.length > 0
  }

  /** A node for one request, which must come to `answered`, `refused`, `failed` or `left`. Null when there was none until `endAt`, or none will be. It is none of the `shunned`, which are not all. */
  async take(endAt: number, signal: AbortSignal | undefined, shunned: readonly Node[] = none): Promise<Node | null> {
    for (let now = this.#clock.now(); ; ) {
      const node = this.#choose(now, shunned)
      if (node !== null) {
        node.inFlight += 1
        return node
      }
      const all = without(this.#all, shunned)
      if (now >= endAt || signal?.aborted === true || all.every(({ failure }) => isLasting(failure?.error))) return null
      await this.#change(Math.min(...all.map(({ restUntil }) => restUntil), endAt) - now, signal)
      now = this.#clock.now()
      // A request that nobody waits for would only leave its command in doubt.
      if (now >= endAt || signal?.aborted) return null
    }
  }

  answered(node: Node, latencyMs: number): void {
    const now = this.#clock.now()
    node.latency.observe(latencyMs, now)
    this.#served.observe(latencyMs, now)
    this.#responded(node)
  }

  /** The node has responded after `ms`, but has not served the request. It stays in use, because the request may be at fault. */
  refused(node: Node, ms: number): void {
    const now = this.#clock.now()
    if (this.#served.last !== null) node.latency.observe(Math.max(ms, this.#refusalMs), now)
    node.refusals = this.#refusalsOf(node, now) + 1
    node.refusedAt = now
    this.#responded(node)
  }

  #responded(node: Node): void {
    node.inFlight -= 1
    node.onTrial = false
    node.failures = 0
    if (node.failure === null) return
    node.failure = null
    this.#inUse.push(node)
    this.#wake()
  }

  failed(node: Node, reply: Reply): void {
    node.inFlight -= 1
    // Of many requests that fail together, one counts.
    if (node.failure !== null && !node.onTrial) return
    node.failure = reply
    this.lastFailure = reply
    node.onTrial = false
    node.restUntil = this.#clock.now() + backoffMs(node.failures, restMsMin, restMsMax, this.#clock.random)
    node.failures += 1
    this.#inUse = this.#inUse.filter((each) => each !== node)
    this.#wake()
  }

  /** The request was given up after `ms` without a reply, which proves nothing but that the node is no faster. */
  left(node: Node, ms: number): void {
    node.inFlight -= 1
    if (ms > (node.latency.value(this.#clock.now()) ?? 0)) node.latency.observe(ms, this.#clock.now())
    if (!node.onTrial) return
    node.onTrial = false
    node.restUntil = 0
    this.#wake()
  }

  #choose(now: number, shunned: readonly Node[]): Node | null {
    const inUse = without(this.#inUse, shunned)
    const hasChoice = inUse.length > 0
    // A request that has waited for a silent node tries no other that may be one.
    if (this.#inUse.length < this.#all.length && (shunned.length === 0 || !hasChoice)) {
      const isDue = ({ failure, onTrial, restUntil }: Node): boolean => failure !== null && restUntil <= now && !(onTrial && hasChoice)
      const due = without(this.#all, shunned).find(isDue)
      if (due !== undefined) {
        due.onTrial = true
        due.restUntil = now + trialAloneMs
        return due
      }
    }
    const count = inUse.length
    if (count < 2) return inUse[0] ?? null
    const first = Math.floor(this.#clock.random() * count)
    const second = (first + 1 + Math.floor(this.#clock.random() * (count - 1))) % count
    return this.#lessLoaded(inUse[first] as Node, inUse[second] as Node, now)
  }

  #lessLoaded(one: Node, other: Node, now: number): Node {
    const [ofOne, ofOther] = [one.latency.value(now), other.latency.value(now)]
    // A node that nobody has seen yet is as fast as the other.
    const ratio = ofOne === null || ofOther === null ? 1 : ofOne / ofOther
    return (one.inFlight + this.#refusalsOf(one, now) + 1) * ratio <= other.inFlight + this.#refusalsOf(other, now) + 1 ? one : other
  }

  get #refusalMs(): number {
    const { last } = this.#served
    // A coarse clock can measure a latency of 0.
    return last === null ? refusalMsDefault : Math.max(1, refusalTimes * last)
  }

  /** With exponential decay, each refusal counts for `#refusalMs` on average, and needs no timer. */
  #refusalsOf({ refusals, refusedAt }: Node, now: number): number {
    return refusals === 0 ? 0 : refusals * Math.exp((refusedAt - now) / this.#refusalMs)
  }

  /** Resolves when a node has failed or is back, after `ms`, or when the signal aborts. */
  #change(ms: number, signal: AbortSignal | undefined): Promise<void> {
    return new Promise((resolve) => {
      const done = (): void => {
        clearTimeout(timer)
        signal?.removeEventListener('abort', done)
        this.#waiting.delete(done)
        resolve()
      }
      const timer = setTimeout(done, Math.max(0, ms))
      signal?.addEventListener('abort', done)
      this.#waiting.add(done)
    })
  }

  #wake(): void {
    for (const done of [...this.#waiting]) done()
  }
}

const none: readonly Node[] = []

function without(nodes: readonly Node[], shunned: readonly Node[]): readonly Node[] {
  return shunned.length === 0 ? nodes : nodes.filter((node) => !shunned.includes(node))
}
