/**
 * Detects nodes that have stopped responding, because they are frozen, have disappeared without closing their
 * connections, or cannot reach the owner.
 *
 * A single request cannot distinguish such a node from a slow command. So a node counts as unresponsive when it has
 * served none of its pending requests for `silentMsMax`. Its requests are then hedged, which means that they are also
 * sent to another node:
 *
 * - If another node is serving requests, all pending requests are hedged.
 * - If no node is serving requests, the app may be slow or its database may be unavailable, and more requests would
 *   only add load. Only the oldest requests are hedged, as probes, because they have the least time left.
 *
 * A busy node is silent too, because commands wait in its waiting room for seconds. So a node that serves no commands
 * first gets a health check, one for all of its requests. The node passes if it is serving other callers, or if it is
 * ready and its owner knows the oldest command (`edge/routes/outcomes.ts`). A node that passes gets up to `waitingMsMax`.
 */
import { HeartbeatAge } from '../std/async/heartbeat-age.ts'
import { Deadline } from './deadline.ts'
import type { Node } from './node-selector.ts'

const silentMsMax = 1_000
/** How long a command may wait at a healthy node before the client sends it again. Twice the default of `waitingRoomMsMax`. */
export const waitingMsMax = 10_000
/** A health check counts as failed while its response is later than this. A full listen backlog delays it by a second. */
const checkMsMax = 1_500
const checkIntervalMs = 2_500
/** Replaces `checkMsMax` and `checkIntervalMs` while another node is serving requests, and so is the better choice. */
const checkMsMaxBesideOthers = 500
/** Nodes that became unresponsive for the same reason are expected to recover within this many milliseconds of each other. */
const recoverySpreadMs = 100
const pollMs = 50
/** The fraction of requests that are hedged while no node is serving. At least one probe is sent per `silentMsMax`. */
const probeShare = 0.2
/**
 * Limits how many requests each poll hedges, oldest first. Resending all at once would delay the oldest requests. And
 * if the node recovers, the remaining requests need no second attempt.
 */
const hedgedPerPollMin = 24
const hedgedPerPollShare = 0.1
/** A longer gap between two polls does not count toward a node's silence, because this process may have been paused. */
const pollGapMsMax = 200

export interface WatchedRequest {
  readonly node: Node
  readonly check: HealthCheck | undefined
  /** Expired early if the node is found to be unresponsive. */
  deadline: Deadline | null
  /** True if another node was serving requests when the deadline was expired early. */
  othersResponsive: boolean
  /** True if the node has responded with any status, even after the request's deadline. */
  hasResponse: boolean
}

class NodeWaits {
  /** The node's pending requests, oldest first. */
  readonly requests = new Set<WatchedRequest>()
  readonly progressAge = new HeartbeatAge<number>()
  /**
   * A change restarts the measurement of the silence. The counter increases when the node serves a request, and when a
   * request is sent while no other request is pending.
   */
  progress = 0
  /** How long this node had been silent when another node served a request. Null if none has done so recently. */
  otherServedAtMs: number | null = null
  probes = 0
  servedAt = Number.NEGATIVE_INFINITY
  /** The deadline of the health check that is in flight. */
  check: Deadline | null = null
  /** When the last health check was sent, as a duration of the node's silence. Null if this silence has had no check. */
  checkedAtMs: number | null = null
  hasPassed: boolean | null = null
  /** The request of the latest health check whose result was 'missing'. */
  missing: WatchedRequest | null = null

  /** Forgets the previous silence, and its health check. */
  reset(): void {
    this.check?.abort()
    Object.assign(this, { otherServedAtMs: null, probes: 0, check: null, checkedAtMs: null, hasPassed: null, missing: null })
  }
}

/** 'missing' means that the node is healthy, but does not know the command. */
type CheckResult = 'passed' | 'missing' | 'failed'
export type HealthCheck = (deadline: Deadline) => Promise<CheckResult>

/** Commands and queries need separate detectors, because a node that cannot reach the owner still responds to queries. */
export class UnresponsiveNodeDetector {
  readonly #now: () => number
  readonly #waits = new Map<Node, NodeWaits>()
  #count = 0
  #timer: ReturnType<typeof setTimeout> | undefined
  #hasServed = false

  constructor(now: () => number) {
    this.#now = now
  }

  /** The monitoring ends when `unwatch` is called, or when the request's deadline is expired early. */
  watch(node: Node, check?: HealthCheck): WatchedRequest {
    const request: WatchedRequest = { node, check, deadline: null, othersResponsive: false, hasResponse: false }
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
    for (const waits of this.#waits.values()) waits.reset()
  }

  /** Returns true if the node has just served a request, or has passed its last health check. */
  isAlive(node: Node): boolean {
    const waits = this.#waits.get(node)
    return waits !== undefined && (waits.hasPassed === true || this.#now() - waits.servedAt < silentMsMax)
  }

  /** A refusal does not count as served. */
  recordServed(node: Node): void {
    const waits = this.#waits.get(node)
    this.#hasServed = true
    if (waits === undefined) return
    waits.progress += 1
    waits.servedAt = this.#now()
  }

  readonly #poll = (): void => {
    const now = this.#now()
    this.#timer = setTimeout(this.#poll, pollMs)
    const hasServed = this.#hasServed
    this.#hasServed = false
    for (const waits of this.#waits.values()) {
      const silentMs = waits.progressAge.observe(waits.progress, now, pollGapMsMax)
      if (silentMs === 0) waits.reset()
      // A response from another node suggests that only the silent node has a problem. Count such a response only after the
      // silence has lasted half of `silentMsMax`. An earlier response may already have been in transit when all nodes stopped
      // responding.
      else if (hasServed && silentMs >= silentMsMax / 2) waits.otherServedAtMs ??= silentMs
      if (silentMs >= silentMsMax / 2) this.#checkHealth(waits, silentMs)
      const mayBeBusy = waits.checkedAtMs !== null && waits.hasPassed !== false && silentMs < waitingMsMax
      if (silentMs >= silentMsMax && !mayBeBusy) this.#hedgeRequests(waits, silentMs)
    }
  }

  #checkHealth(waits: NodeWaits, silentMs: number): void {
    const [oldest] = waits.requests
    if (oldest?.check === undefined) return
    const isFirst = waits.checkedAtMs === null
    waits.checkedAtMs ??= silentMs
    const ageMs = silentMs - waits.checkedAtMs
    const besideOthersMs = waits.otherServedAtMs === null ? null : checkMsMaxBesideOthers
    if (waits.check !== null && ageMs >= (besideOthersMs ?? checkMsMax)) waits.hasPassed = false
    if (waits.check !== null || (!isFirst && ageMs < (besideOthersMs ?? checkIntervalMs))) return
    waits.checkedAtMs = silentMs
    const check = new Deadline(waitingMsMax, undefined)
    waits.check = check
    const record = (result: CheckResult): void => {
      if (waits.check !== check) return
      waits.check = null
      // A command is also missing if the check has overtaken it, or if it was refused and the refusal is held back. So the
      // node fails only if a command was missing before, and the node has still not responded to that command.
      const isLost = waits.missing?.hasResponse === false
      waits.hasPassed = result === 'passed' || (result === 'missing' && !isLost)
      if (result === 'missing') waits.missing = oldest
    }
    oldest.check(check).then(record, () => record('failed'))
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
