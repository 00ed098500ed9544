/**
 * Finds nodes that have fallen silent: frozen, gone without a word, or cut off from
 * the owner. To one request that looks like a slow command. So a node counts as silent
 * when it has served none of those that wait there for a while, and then:
 *
 * - while another node serves, all of them are tried elsewhere, too;
 * - while none does, the app may be slow or its database away, and more requests
 *   would only harm. The oldest go ahead, to find out: they have the least time left.
 */
import { Silence } from '../std/async/heartbeat-age.ts'
import type { Limit } from './deadline.ts'
import type { Node } from './node-selection.ts'

const silentMsMax = 1_000
/** Nodes that waited for the same thing come back within this time of each other, in milliseconds. */
const aheadMsMin = 100
const lookMs = 50
/** Of the requests at a node, those that go ahead while no node serves; at least one for each `silentMsMax`. */
const scoutShare = 0.2
/** So many requests leave a node at each look, the oldest first: all at once would hold up the oldest, and a node that is back keeps the rest. */
const leavingMin = 24
const leavingShare = 0.1
/** How much of the time between two looks counts, in milliseconds: this process may have stood still. */
const lookMsMax = 200

/** Over one request. */
export interface Watch {
  readonly node: Node
  /** Lapses when the node is silent. */
  limit: Limit | null
  /** It has lapsed while another node served. */
  alone: boolean
}

class Waits {
  /** The oldest first. */
  readonly requests = new Set<Watch>()
  readonly silence = new Silence<number>()
  /** Changes when the node serves, and when a wait begins. */
  sign = 0
  /** How far the silence had come when another node served; null when none has, lately. */
  passedAtMs: number | null = null
  scouts = 0
}

/** For one kind of request: a node that is cut off from the owner still answers queries. */
export class SilentNodes {
  readonly #now: () => number
  readonly #waits = new Map<Node, Waits>()
  #count = 0
  #timer: ReturnType<typeof setTimeout> | undefined
  #hasServed = false

  constructor(now: () => number) {
    this.#now = now
  }

  /** Until `end`, or its lapse. */
  watch(node: Node): Watch {
    const request: Watch = { node, limit: null, alone: false }
    let waits = this.#waits.get(node)
    if (waits === undefined) {
      waits = new Waits()
      this.#waits.set(node, waits)
    }
    if (waits.requests.size === 0) waits.sign += 1
    waits.requests.add(request)
    this.#count += 1
    this.#timer ??= setTimeout(this.#look, lookMs)
    return request
  }

  end(request: Watch): void {
    if (this.#waits.get(request.node)?.requests.delete(request) !== true || --this.#count > 0) return
    clearTimeout(this.#timer)
    this.#timer = undefined
  }

  /** A node has answered a request, and not by refusing it. */
  served(node: Node): void {
    const waits = this.#waits.get(node)
    if (waits !== undefined) waits.sign += 1
    this.#hasServed = true
  }

  readonly #look = (): void => {
    const now = this.#now()
    this.#timer = setTimeout(this.#look, lookMs)
    const hasServed = this.#hasServed
    this.#hasServed = false
    for (const waits of this.#waits.values()) {
      const silentMs = waits.silence.look(waits.sign, now, lookMsMax)
      if (silentMs === 0) Object.assign(waits, { passedAtMs: null, scouts: 0 })
      // What was on its way when all nodes fell silent tells nothing.
      else if (hasServed && silentMs >= silentMsMax / 2) waits.passedAtMs ??= silentMs
      if (silentMs >= silentMsMax) this.#leave(waits, silentMs)
    }
  }

  #leave(waits: Waits, silentMs: number): void {
    const { passedAtMs, requests } = waits
    const alone = passedAtMs !== null && silentMs - passedAtMs >= aheadMsMin
    const scoutsMax = Math.floor(Math.max(silentMs / silentMsMax, (waits.scouts + requests.size) * scoutShare))
    let count = Math.min(Math.max(leavingMin, requests.size * leavingShare), alone ? requests.size : scoutsMax - waits.scouts)
    for (const request of requests) {
      if (count-- <= 0) return
      waits.scouts += 1
      this.end(request)
      request.alone = alone
      request.limit?.lapse()
    }
  }
}
