/**
 * Whom a publisher waits for. A wait is over when every node that holds trust
 * has said that it applied the message, or its trust has run out: then it has
 * either seen the message or stopped trusting its L1.
 *
 * While an epoch is younger than the trust may be, there can be nodes that are
 * not in its list: then as many nodes must answer as have heard the message.
 */
import { type Deferred, deferred } from '../../std/async/deferred.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'

const sweepMs = 10

interface PendingAck {
  readonly epoch: string
  readonly number: number
  /** Node → the moment its trust is over. */
  readonly nodes: Map<string, number>
  /** Answers still needed from nodes whether or not they are in the list, until `unlistedUntil`. */
  readonly unlisted: { readonly needed: number; readonly until: number; readonly acknowledged: Set<string> }
  readonly done: Deferred<void>
}

export class BusAcknowledgements {
  readonly #waits = new Set<PendingAck>()
  /** The last message that each node has applied: an answer may overtake that of the server. Numbers begin anew with an epoch. */
  readonly #applied = new Map<string, { readonly epoch: string; readonly number: number }>()
  readonly #lifetime: Lifetime
  #stopSweeping: (() => void) | null = null

  constructor(lifetime: Lifetime) {
    this.#lifetime = lifetime
  }

  /** Resolves when the wait is over. Rejects when the bus is closed before: other nodes may still serve the old value. */
  until(
    epoch: string,
    number: number,
    nodes: ReadonlyMap<string, number>,
    unlisted: { readonly needed: number; readonly until: number },
  ): Promise<void> {
    const acknowledged = new Set<string>()
    for (const [node, applied] of this.#applied) {
      if (applied.epoch === epoch && applied.number >= number) acknowledged.add(node)
      // Of no use to later messages either, and its node may be gone for good.
      else this.#applied.delete(node)
    }
    const pendingNodes = new Map([...nodes].filter(([node]) => !acknowledged.has(node)))
    const wait: PendingAck = { epoch, number, nodes: pendingNodes, unlisted: { ...unlisted, acknowledged }, done: deferred() }
    if (isComplete(wait, performance.now())) return Promise.resolve()
    this.#waits.add(wait)
    this.#stopSweeping ??= this.#lifetime.every(sweepMs, 'busy', () => this.#sweep())
    return this.#lifetime.untilClosed(wait.done.promise)
  }

  recordAck(epoch: string, node: string, number: number): void {
    const last = this.#applied.get(node)
    if (last?.epoch === epoch && last.number >= number) return
    this.#applied.set(node, { epoch, number })
    for (const wait of this.#waits) {
      if (wait.epoch !== epoch || wait.number > number) continue
      wait.nodes.delete(node)
      wait.unlisted.acknowledged.add(node)
    }
    this.#sweep()
  }

  #sweep(): void {
    const now = performance.now()
    for (const wait of this.#waits) {
      for (const [node, trustUntil] of wait.nodes) {
        if (trustUntil <= now) wait.nodes.delete(node)
      }
      if (!isComplete(wait, now)) continue
      this.#waits.delete(wait)
      wait.done.resolve()
    }
    if (this.#waits.size > 0) return
    this.#stopSweeping?.()
    this.#stopSweeping = null
  }
}

function isComplete({ nodes, unlisted }: PendingAck, now: number): boolean {
  return nodes.size === 0 && (unlisted.acknowledged.size >= unlisted.needed || unlisted.until <= now)
}
