/**
 * The nodes that this one misses: it has seen them live, and they fell silent
 * without leaving. Home forgets such a node after a minute, and Prometheus cannot
 * tell it from one that was stopped, so the living remember it.
 *
 *   up ──silent──> missed ──gives a sign, or as many nodes live as before──> over
 *    └──leaves in order──> over
 *
 * A node that is started anew may have another name: then the number of nodes tells.
 */
import type { Census } from '../home/nodes-contract.ts'
import type { SharedVitals } from '../link/vitals-contract.ts'
import type { Signs } from './signs.ts'

/** A node is missed after so long without a sign, in milliseconds. */
const silentMsMin = 3_000
/** For the number of nodes, one counts whose last sign is younger, in milliseconds: its replacement may be there before it is missed. */
const livingMsMax = 1_000
/** A node whose row goes so soon after it was missed has left by itself, after a long stop, in milliseconds. */
const leavingMsMax = 30_000
/** A node is missed for so long at most, in milliseconds: its replacement may have come before it died. */
const missedMsMax = 3_600_000

export class MissedNodes {
  readonly #now: () => number
  /** The last sign of each node that home lists. */
  #beats = new Map<string, number>()
  /** Nodes whose sign was seen to change, and that are not silent; with the number of such nodes at their last sign. */
  readonly #up = new Map<string, number>()
  /** `among`: when so many nodes live again, it has been replaced. */
  readonly #missed = new Map<string, { readonly at: number; readonly among: number }>()

  /** `now` is a monotonic clock, in milliseconds. */
  constructor(now: () => number = () => performance.now()) {
    this.#now = now
  }

  hear({ nodes }: Pick<Census, 'nodes'>, signs: Pick<Signs, 'silentMs'>): void {
    const at = this.#now()
    const before = this.#beats
    this.#beats = new Map(nodes.map(({ name, beat }) => [name, beat]))
    const signed = nodes.filter(({ name, beat }) => (before.get(name) ?? beat) !== beat).map(({ name }) => name)
    const living = new Set([...[...this.#up.keys()].filter((name) => signs.silentMs(name) < livingMsMax), ...signed]).size
    for (const name of signed) {
      this.#up.set(name, living)
      this.#missed.delete(name)
    }
    for (const [name, among] of this.#up) {
      const isListed = this.#beats.has(name)
      if (isListed && signs.silentMs(name) <= silentMsMin) continue
      this.#up.delete(name)
      if (isListed) this.#missed.set(name, { at, among })
    }
    for (const [name, { at: since, among }] of this.#missed) {
      const hasLeft = !this.#beats.has(name) && at - since < leavingMsMax
      if (hasLeft || this.#up.size >= among || at - since > missedMsMax) this.#missed.delete(name)
    }
  }

  read(): SharedVitals['nodes'] {
    return [...this.#up.keys(), ...this.#missed.keys()].map((name) => ({ name, isUp: this.#up.has(name) }))
  }
}
