/**
 * Finds nodes that have fallen silent: frozen, gone without a word, or cut off from
 * the owner. To one request that looks like a slow command. So a node counts as silent
 * when it has served none of those that wait there for a while, and then:
 *
 * - while another node serves, all of them are tried elsewhere, too;
 * - while none does, the app may be slow or its database away, and more requests
 *   would only harm. The oldest go ahead, to find out: they have the least time left.
 */
import { HeartbeatAge } from '../std/async/heartbeat-age.ts'
import type { Deadline } from './deadline.ts'
import type { Node } from './node-selection.ts'

const silentMsMax = 1_000
/** Nodes that waited for the same thing come back within this time of each other, in milliseconds. */
const recoverySpreadMs = 100
const pollMs = 50
/** Of the requests at a node, those that go ahead while no node serves; at least one for each `silentMsMax`. */
const probeShare = 0.2
/** So many requests leave a node at each look, the oldest first: all at once would hold up the oldest, and a node that is back keeps the rest. */
const hedgedPerPollMin = 24
const hedgedPerPollShare = 0.1
/** How much of the time between two looks counts, in milliseconds: this process may have stood still. */
const pollGapMsMax = 200

/** Over one request. */
export interface WatchedRequest {
  readonly node: Node
  /** Lapses when the node is silent. */
  deadline: Deadline | null
  /** It has lapsed while another node served. */
  othersResponsive: boolean
}

class NodeWaits {
  /** The oldest first. */
  readonly requests = new Set<WatchedRequest>()
  readonly progressAge = new HeartbeatAge<number>()
  /** Changes when the node serves, and when a wait begins. */
  progress = 0
  /** How far the silence had come when another node served; null when none has, lately. */
  otherServedAtMs: number | null = null
  probes = 0
}

/** For one kind of request: a node that is cut off from the owner still answers queries. */
export class UnresponsiveNodeDetector {
  readonly #now: () => number
  readonly #waits = new Map<Node, NodeWaits>()
  #count = 0
  #timer: ReturnType<typeof setTimeout> | undefined
  #hasServed = false

  constructor(now: () => number) {
    this.#now = now
  }

  /** Until `unwatch`, or its lapse. */
  watch(node: Node): WatchedRequest {
    const request: WatchedRequest = { node, deadline: null, othersResponsive: false }
    let waits = this.#waits.get(node)
    if (waits === undefined) {
      waits = new NodeWaits()
      this.#waits.set(node, waits)
    }
    if (waits.requests.size === 0) waits.progress += 1
    waits.requests.add(request)
    this.#count += 1
    this.#timer ??= setTimeout(this.#poll, pollMs)
    return request
  }

  unwatch(request: WatchedRequest): void {
    if (this.#waits.get(request.node)?.requests.delete(request) !== true || --this.#count > 0) return
    clearTimeout(this.#timer)
    this.#timer = undefined
  }

  /** A node has answered a request, and not by refusing it. */
  recordServed(node: Node): void {
    const waits = this.#waits.get(node)
    if (waits !== undefined) waits.progress += 1
    this.#hasServed = true
  }

  readonly #poll = (): void => {
    const now = this.#now()
    this.#timer = setTimeout(this.#poll, pollMs)
    const hasServed = this.#hasServed
    this.#hasServed = false
    for (const waits of this.#waits.values()) {
      const silentMs = waits.progressAge.observe(waits.progress, now, pollGapMsMax)
      if (silentMs === 0) Object.assign(waits, { otherServedAtMs: null, probes: 0 })
      // What was on its way when all nodes fell silent tells nothing.
      else if (hasServed && silentMs >= silentMsMax / 2) waits.otherServedAtMs ??= silentMs
      if (silentMs >= silentMsMax) this.#hedgeRequests(waits, silentMs)
    }
  }

  #hedgeRequests(waits: NodeWaits, silentMs: number): void {
    const { otherServedAtMs, requests } = waits
    const othersResponsive = otherServedAtMs !== null && silentMs - otherServedAtMs >= recoverySpreadMs
    const probesMax = Math.floor(Math.max(silentMs / silentMsMax, (waits.probes + requests.size) * probeShare))
    let count = Math.min(
      Math.max(hedgedPerPollMin, requests.size * hedgedPerPollShare),
      othersResponsive ? requests.size : probesMax - waits.probes,
    )
    for (const request of requests) {
      if (count-- <= 0) return
      waits.probes += 1
      this.unwatch(request)
      request.othersResponsive = othersResponsive
      request.deadline?.expireEarly()
    }
  }
}
