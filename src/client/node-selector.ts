/**
 * Client-side load balancing: tracks the state of an app's nodes, and selects a node for each request.
 *
 *   available ──a request fails──> cooling down ──cooldown ends──> probing with one request
 *       ^                               ^───────the probe fails───────┘  │
 *       └───────────────────── the node responds ────────────────────────┘
 *
 * A request goes to the less loaded of two randomly chosen nodes ("The power of two choices in randomized load
 * balancing", M. Mitzenmacher, 2001). The load of a node is the number of its waiting requests, multiplied by the
 * moving average of its latency.
 *
 * A refusal is fast because the node did no work, so a node that refuses everything would look idle and fast. A refusal
 * therefore counts as a request that takes longer than a served request, both in the node's latency and in its waiting
 * requests.
 *
 * While all nodes are cooling down, requests wait in the client, and one request at a time probes whether a node has
 * recovered. That request may itself be slow, so the next request also becomes a probe after `exclusiveProbeMs` without
 * a response.
 */
import { backoffMs } from '../std/async/backoff.ts'
import type { Reply } from './single-request.ts'
import { MovingAverage } from './moving-average.ts'
import { isPermanent } from './network-error.ts'

const latencyWindowMs = 10_000
const cooldownMsMin = 20
const cooldownMsMax = 2_000
const exclusiveProbeMs = 250
/** A refusal counts as a waiting request for this multiple of the average latency of the served requests. */
const refusalLatencyFactor = 2
/** How long a refusal counts until a request has been served and a latency is known. */
const refusalMsDefault = 1_000

export class Node {
  readonly url: string
  readonly latency = new MovingAverage(latencyWindowMs)
  inFlight = 0
  /** The recent refusals as of `refusedAt`. The number decays from that time on. */
  refusals = 0
  refusedAt = 0
  /** The failed reply that put the node into cooldown. Null while the node is available. */
  failure: Reply | null = null
  /** The number of failures since the node last responded. */
  failures = 0
  /** The time at which the next probe request may be sent to the node. */
  cooldownUntil = 0
  isProbing = false

  constructor(url: string) {
    this.url = url
  }
}

export interface Clock {
  readonly now: () => number
  /** Like `Math.random`. */
  readonly random: () => number
}

export const platformClock: Clock = { now: () => performance.now(), random: () => Math.random() }

export class NodeSelector {
  readonly #clock: Clock
  readonly #all: readonly Node[]
  #available: Node[]
  lastFailure: Reply | null = null
  readonly #waiters = new Set<() => void>()
  readonly #servedLatency = new MovingAverage(latencyWindowMs)

  constructor(urls: readonly string[], clock: Clock) {
    this.#clock = clock
    this.#all = urls.map((url) => new Node(url))
    this.#available = [...this.#all]
  }

  get count(): number {
    return this.#all.length
  }

  /** True if requests do not depend on probing a failed node. */
  get hasAvailable(): boolean {
    return this.#available.length > 0
  }

  /**
   * Waits for a node if necessary. Returns null if no node is usable by `endAt`, if the signal aborts, or if all nodes
   * have failed permanently.
   *
   * The nodes in `excluded` are never selected, and the list must not contain all nodes. The caller must report the
   * result with `recordSuccess`, `recordRefusal`, `recordFailure` or `recordAbandoned`.
   */
  async acquire(endAt: number, signal: AbortSignal | undefined, excluded: readonly Node[] = none): Promise<Node | null> {
    for (let now = this.#clock.now(); ;) {
      const node = this.#choose(now, excluded)
      if (node !== null) {
        node.inFlight += 1
        return node
      }
      const all = without(this.#all, excluded)
      if (now >= endAt || signal?.aborted === true || all.every(({ failure }) => isPermanent(failure?.error))) return null
      await this.#waitForChange(Math.min(...all.map(({ cooldownUntil }) => cooldownUntil), endAt) - now, signal)
      now = this.#clock.now()
      // A request after the caller has stopped waiting would only make it uncertain whether the command was applied.
      if (now >= endAt || signal?.aborted) return null
    }
  }

  recordSuccess(node: Node, latencyMs: number): void {
    const now = this.#clock.now()
    node.latency.observe(latencyMs, now)
    this.#servedLatency.observe(latencyMs, now)
    this.#recordResponse(node)
  }

  /** The node stays available, because the request itself may be at fault. */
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
    // If many concurrent requests to a node fail, only the first failure counts.
    if (node.failure !== null && !node.isProbing) return
    node.failure = reply
    this.lastFailure = reply
    node.isProbing = false
    node.cooldownUntil = this.#clock.now() + backoffMs(node.failures, cooldownMsMin, cooldownMsMax, this.#clock.random)
    node.failures += 1
    this.#available = this.#available.filter((each) => each !== node)
    this.#wake()
  }

  /** An abandoned request is no failure. It proves only that the node's latency is at least `ms`. */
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
    // A request that has already waited for an unresponsive node probes only if no other node is available, because the
    // failed node may be unresponsive too.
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
    // If a node has no latency samples yet, assume that both nodes are equally fast.
    const ratio = oneLatency === null || otherLatency === null ? 1 : oneLatency / otherLatency
    return (one.inFlight + this.#refusalsOf(one, now) + 1) * ratio <= other.inFlight + this.#refusalsOf(other, now) + 1 ? one : other
  }

  get #refusalMs(): number {
    const { last } = this.#servedLatency
    // A coarse clock can measure a latency of 0.
    return last === null ? refusalMsDefault : Math.max(1, refusalLatencyFactor * last)
  }

  /** The number decays exponentially, so each refusal counts for `#refusalMs` on average and no timer is needed. */
  #refusalsOf({ refusals, refusedAt }: Node, now: number): number {
    return refusals === 0 ? 0 : refusals * Math.exp((refusedAt - now) / this.#refusalMs)
  }

  /** Resolves when a node fails or recovers, when `ms` milliseconds have passed, or when the signal aborts. */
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
