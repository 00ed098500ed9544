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
 * a node is back. A request may be slow by itself, so after `exclusiveProbeMs` without an
 * answer the next one tries, too.
 */
import { backoffMs } from '../std/async/backoff.ts'
import type { Reply } from './single-request.ts'
import { MovingAverage } from './moving-average.ts'
import { isPermanent } from './network-error.ts'

const latencyWindowMs = 10_000
const cooldownMsMin = 20
const cooldownMsMax = 2_000
const exclusiveProbeMs = 250
/** A refusal counts as this many times the average latency of the served requests. */
const refusalLatencyFactor = 2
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
  cooldownUntil = 0
  isProbing = false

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

export class NodeSelector {
  readonly #clock: Clock
  readonly #all: readonly Node[]
  #available: Node[]
  /** Why the node that failed last did. */
  lastFailure: Reply | null = null
  readonly #waiters = new Set<() => void>()
  /** The latency of the served requests of all nodes. */
  readonly #servedLatency = new MovingAverage(latencyWindowMs)

  constructor(urls: readonly string[], clock: Clock) {
    this.#clock = clock
    this.#all = urls.map((url) => new Node(url))
    this.#available = [...this.#all]
  }

  /** Whether a request has another choice than a node on trial. */
  get hasAvailable(): boolean {
    return this.#available.length > 0
  }

  /** A node for one request, which must come to `recordSuccess`, `recordRefusal`, `recordFailure` or `recordAbandoned`. Null when there was none until `endAt`, or none will be. It is none of the `excluded`, which are not all. */
  async acquire(endAt: number, signal: AbortSignal | undefined, excluded: readonly Node[] = none): Promise<Node | null> {
    for (let now = this.#clock.now(); ; ) {
      const node = this.#choose(now, excluded)
      if (node !== null) {
        node.inFlight += 1
        return node
      }
      const all = without(this.#all, excluded)
      if (now >= endAt || signal?.aborted === true || all.every(({ failure }) => isPermanent(failure?.error))) return null
      await this.#waitForChange(Math.min(...all.map(({ cooldownUntil }) => cooldownUntil), endAt) - now, signal)
      now = this.#clock.now()
      // A request that nobody waits for would only leave its command in doubt.
      if (now >= endAt || signal?.aborted) return null
    }
  }

  recordSuccess(node: Node, latencyMs: number): void {
    const now = this.#clock.now()
    node.latency.observe(latencyMs, now)
    this.#servedLatency.observe(latencyMs, now)
    this.#recordResponse(node)
  }

  /** The node has responded after `ms`, but has not served the request. It stays in use, because the request may be at fault. */
  recordRefusal(node: Node, ms: number): void {
    const now = this.#clock.now()
    if (this.#servedLatency.last !== null) node.latency.observe(Math.max(ms, this.#refusalMs), now)
    node.refusals = this.#refusalsOf(node, now) + 1
    node.refusedAt = now
    this.#recordResponse(node)
  }

  #recordResponse(node: Node): void {
    node.inFlight -= 1
    node.isProbing = false
    node.failures = 0
    if (node.failure === null) return
    node.failure = null
    this.#available.push(node)
    this.#wake()
  }

  recordFailure(node: Node, reply: Reply): void {
    node.inFlight -= 1
    // Of many requests that fail together, one counts.
    if (node.failure !== null && !node.isProbing) return
    node.failure = reply
    this.lastFailure = reply
    node.isProbing = false
    node.cooldownUntil = this.#clock.now() + backoffMs(node.failures, cooldownMsMin, cooldownMsMax, this.#clock.random)
    node.failures += 1
    this.#available = this.#available.filter((each) => each !== node)
    this.#wake()
  }

  /** The request was given up after `ms` without a reply, which proves nothing but that the node is no faster. */
  recordAbandoned(node: Node, ms: number): void {
    node.inFlight -= 1
    if (ms > (node.latency.value(this.#clock.now()) ?? 0)) node.latency.observe(ms, this.#clock.now())
    if (!node.isProbing) return
    node.isProbing = false
    node.cooldownUntil = 0
    this.#wake()
  }

  #choose(now: number, excluded: readonly Node[]): Node | null {
    const available = without(this.#available, excluded)
    const hasChoice = available.length > 0
    // A request that has waited for a silent node tries no other that may be one.
    if (this.#available.length < this.#all.length && (excluded.length === 0 || !hasChoice)) {
      const isDue = ({ failure, isProbing, cooldownUntil }: Node): boolean =>
        failure !== null && cooldownUntil <= now && !(isProbing && hasChoice)
      const due = without(this.#all, excluded).find(isDue)
      if (due !== undefined) {
        due.isProbing = true
        due.cooldownUntil = now + exclusiveProbeMs
        return due
      }
    }
    const count = available.length
    if (count < 2) return available[0] ?? null
    const first = Math.floor(this.#clock.random() * count)
    const second = (first + 1 + Math.floor(this.#clock.random() * (count - 1))) % count
    return this.#lessLoaded(available[first] as Node, available[second] as Node, now)
  }

  #lessLoaded(one: Node, other: Node, now: number): Node {
    const [oneLatency, otherLatency] = [one.latency.value(now), other.latency.value(now)]
    // A node that nobody has seen yet is as fast as the other.
    const ratio = oneLatency === null || otherLatency === null ? 1 : oneLatency / otherLatency
    return (one.inFlight + this.#refusalsOf(one, now) + 1) * ratio <= other.inFlight + this.#refusalsOf(other, now) + 1 ? one : other
  }

  get #refusalMs(): number {
    const { last } = this.#servedLatency
    // A coarse clock can measure a latency of 0.
    return last === null ? refusalMsDefault : Math.max(1, refusalLatencyFactor * last)
  }

  /** With exponential decay, each refusal counts for `#refusalMs` on average, and needs no timer. */
  #refusalsOf({ refusals, refusedAt }: Node, now: number): number {
    return refusals === 0 ? 0 : refusals * Math.exp((refusedAt - now) / this.#refusalMs)
  }

  /** Resolves when a node has failed or is back, after `ms`, or when the signal aborts. */
  #waitForChange(ms: number, signal: AbortSignal | undefined): Promise<void> {
    return new Promise((resolve) => {
      const done = (): void => {
        clearTimeout(timer)
        signal?.removeEventListener('abort', done)
        this.#waiters.delete(done)
        resolve()
      }
      const timer = setTimeout(done, Math.max(0, ms))
      signal?.addEventListener('abort', done)
      this.#waiters.add(done)
    })
  }

  #wake(): void {
    for (const done of [...this.#waiters]) done()
  }
}

const none: readonly Node[] = []

function without(nodes: readonly Node[], excluded: readonly Node[]): readonly Node[] {
  return excluded.length === 0 ? nodes : nodes.filter((node) => !excluded.includes(node))
}
