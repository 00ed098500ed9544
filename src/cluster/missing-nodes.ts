/**
 * The nodes that this one misses: it has seen them live, and they fell silent
 * without leaving. Home forgets such a node after a minute, and Prometheus cannot
 * tell it from one that was stopped, so the living remember it.
 *
 *   up ──silent──> missed ──gives a sign, or another takes its place──> over
 *    └──leaves in order──> over
 *
 * A node that is started anew may have another name. So each node that comes takes
 * one place: its own, else that of a node that has just left, else that of a dead one.
 */
import type { Census } from '../home/cluster-contract.ts'
import type { SharedVitals } from '../link/health-contract.ts'
import type { Signs } from './failure-detector.ts'

/** A node is missed after so long without a sign, in milliseconds. */
const silentMsMin = 3_000
/** The place of a node whose last sign is older can be taken, in milliseconds: its replacement may be there before it is missed. */
const livingMsMax = 1_000
/** A node whose row goes so soon after it was missed has left by itself, after a long stop, in milliseconds. */
const leavingMsMax = 30_000
/** A node that has left in order may be restarting for so long, in milliseconds. */
const restartMsMax = 120_000
/** A node is missed for so long at most, in milliseconds: its replacement may have come before it died. */
const missedMsMax = 3_600_000

export class MissedNodes {
  readonly #now: () => number
  /** The last sign of each node that home lists. */
  #beats = new Map<string, number>()
  /** Nodes whose sign was seen to change, and that are not silent. */
  readonly #up = new Set<string>()
  /** Each with the time since which it is, the oldest first. */
  readonly #missed = new Map<string, number>()
  readonly #left = new Map<string, number>()

  /** `now` is a monotonic clock, in milliseconds. */
  constructor(now: () => number = () => performance.now()) {
    this.#now = now
  }

  hear({ nodes }: Pick<Census, 'nodes'>, signs: Pick<Signs, 'silentMs'>): void {
    const at = this.#now()
    const before = this.#beats
    this.#beats = new Map(nodes.map(({ name, beat }) => [name, beat]))
    for (const name of this.#up) {
      const isListed = this.#beats.has(name)
      if (isListed && signs.silentMs(name) <= silentMsMin) continue
      this.#up.delete(name)
      ;(isListed ? this.#missed : this.#left).set(name, at)
    }
    for (const [name, since] of this.#missed) {
      const hasLeft = !this.#beats.has(name) && at - since < leavingMsMax
      if (hasLeft) this.#left.set(name, at)
      if (hasLeft || at - since > missedMsMax) this.#missed.delete(name)
    }
    for (const [name, since] of this.#left) if (at - since > restartMsMax) this.#left.delete(name)

    const come = nodes.filter(({ name, beat }) => (before.get(name) ?? beat) !== beat && !this.#up.has(name)).map(({ name }) => name)
    const strangers = come.filter((name) => !this.#vacate(name))
    for (const _ of strangers) {
      const silent = [...this.#up].filter((name) => signs.silentMs(name) >= livingMsMax)
      const [replaced] = [...this.#left.keys(), ...this.#missed.keys(), ...silent]
      if (replaced !== undefined) this.#vacate(replaced)
    }
    for (const name of come) this.#up.add(name)
  }

  /** False when the node had no place. */
  #vacate(name: string): boolean {
    return this.#left.delete(name) || this.#missed.delete(name) || this.#up.delete(name)
  }

  read(): SharedVitals['nodes'] {
    return [...this.#up, ...this.#missed.keys()].map((name) => ({ name, isUp: this.#up.has(name) }))
  }
}
