/**
 * Tracks the acknowledgements that the publisher of a cache invalidation waits for. A node may rely on its in-process
 * cache (L1) only while it holds a *trust* lease. The publisher waits until each such node has acknowledged the
 * message, or the node's lease has expired. Each node has then either applied the message or stopped trusting its L1.
 *
 * Redis stores the list of these leases. When that state is reset (a new epoch of the invalidation bus), nodes can
 * briefly hold earlier leases that are missing from the list. Until those leases have expired, the publisher needs as
 * many acknowledgements as there were subscribers that received the message.
 */
import type { Lifetime } from '../../../std/async/lifetime.ts'

const sweepMs = 10

interface PendingAck {
  readonly epoch: string
  readonly number: number
  /** The nodes that have not acknowledged the message yet, each with the expiry of its lease. */
  readonly nodes: Map<string, number>
  /**
   * Until `until`, the list of leases may be incomplete, so the publisher also waits for `needed` acknowledgements from
   * any nodes.
   */
  readonly unlisted: { readonly needed: number; readonly until: number; readonly acknowledged: Set<string> }
  readonly done: PromiseWithResolvers<void>
}

export class BusAcknowledgements {
  readonly #waits = new Set<PendingAck>()
  /**
   * The last message that each node has acknowledged, because an acknowledgement can arrive before Redis's reply to the
   * publish. Message numbers restart with each epoch.
   */
  readonly #applied = new Map<string, { readonly epoch: string; readonly number: number }>()
  readonly #lifetime: Lifetime
  #stopSweeping: (() => void) | null = null

  constructor(lifetime: Lifetime) {
    this.#lifetime = lifetime
  }

  /**
   * Resolves when every node has acknowledged the message or lost its lease. Rejects if the bus is closed first,
   * because other nodes may then still serve the old value.
   */
  until(
    epoch: string,
    number: number,
    nodes: ReadonlyMap<string, number>,
    unlisted: { readonly needed: number; readonly until: number },
  ): Promise<void> {
    const acknowledged = new Set<string>()
    for (const [node, applied] of this.#applied) {
      if (applied.epoch === epoch && applied.number >= number) acknowledged.add(node)
      // This acknowledgement cannot confirm any later message either. Delete it, because its node may have left permanently.
      else this.#applied.delete(node)
    }
    const pendingNodes = new Map([...nodes].filter(([node]) => !acknowledged.has(node)))
    const wait: PendingAck = { epoch, number, nodes: pendingNodes, unlisted: { ...unlisted, acknowledged }, done: Promise.withResolvers() }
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
