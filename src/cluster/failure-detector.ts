/**
 * Signs of life of the nodes on one home, timed on the clock of this process: no
 * two clocks are compared. While home does not answer, or this process stands
 * still, the others may be as mute, so that time does not count.
 */
import type { Census } from '../home/cluster-contract.ts'
import { Silence } from '../std/async/heartbeat-age.ts'

/** How much of the time between two looks counts, in milliseconds: what there is while home is busy, and less than makes a node gone. */
const lookMsMax = 1_500

interface Heard {
  readonly silence: Silence<number>
  /** Since when the node says that it cannot serve home; null when it can. */
  readonly unfitAt: number | null
}

export class Signs {
  readonly #now: () => number
  #heard = new Map<string, Heard>()
  #missed = false

  constructor(now: () => number = () => performance.now()) {
    this.#now = now
  }

  hear({ nodes }: Pick<Census, 'nodes'>): void {
    const now = this.#now()
    const heard = new Map<string, Heard>()
    for (const { name, beat, about } of nodes) {
      const before = this.#heard.get(name)
      const silence = before === undefined || this.#missed ? new Silence<number>() : before.silence
      silence.look(beat, now, lookMsMax)
      heard.set(name, { silence, unfitAt: about.fit ? null : (before?.unfitAt ?? now) })
    }
    this.#heard = heard
    this.#missed = false
  }

  /** Home did not answer. */
  miss(): void {
    this.#missed = true
  }

  /** Since the last sign of a node, in milliseconds; for ever when home does not know it. */
  silentMs(name: string): number {
    return this.#heard.get(name)?.silence.msAt(this.#now()) ?? Number.POSITIVE_INFINITY
  }

  /** For how long a node has said that it cannot serve home, in milliseconds. */
  unfitMs(name: string): number {
    const unfitAt = this.#heard.get(name)?.unfitAt ?? null
    return unfitAt === null ? 0 : this.#now() - unfitAt
  }
}
