/**
 * Limits the number of open streams of one kind, such as bulk requests or live queries. A tenant may use all slots
 * that no other tenant needs, and a tenant with less than its fair share is never refused.
 *
 * If all slots are in use, a new stream evicts the newest stream of the tenant with the most slots. This happens only
 * if that tenant then still has at least as many slots as the tenant of the new stream.
 *
 * An evicted stream ends gracefully, and its client determines how long that takes. So the number of evicted streams
 * that are still open is limited to the number of slots. Above that limit, the stream that was evicted first is
 * destroyed.
 */
import { HeadraceError } from '../../std/errors/errors.ts'

export interface Stream {
  /** Stops accepting input, and ends the stream gracefully. */
  drain(reason: HeadraceError): void
  destroy(): void
}

export class StreamSlots {
  readonly #max: number
  readonly #fullMessage: string | undefined
  /** Each list is ordered oldest first. */
  readonly #byTenant = new Map<string, Stream[]>()
  readonly #tenants = new Map<Stream, string>()
  readonly #draining = new Set<Stream>()

  constructor(max: number, fullMessage?: string) {
    this.#max = max
    this.#fullMessage = fullMessage
  }

  /** The number of open streams, including evicted streams that have not ended yet. */
  get size(): number {
    return this.#tenants.size + this.#draining.size
  }

  /** The stream that `open` creates must call `release` when it ends. Throws 'streams-full' if the tenant cannot get a slot. */
  acquire<Opened extends Stream>(tenant: string, open: () => Opened): Opened {
    if (this.#tenants.size >= this.#max) this.#evictForFairShare(this.#byTenant.get(tenant)?.length ?? 0)
    const stream = open()
    const tenantStreams = this.#byTenant.get(tenant) ?? []
    tenantStreams.push(stream)
    this.#byTenant.set(tenant, tenantStreams)
    this.#tenants.set(stream, tenant)
    return stream
  }

  release(stream: Stream): void {
    this.#draining.delete(stream)
    const tenant = this.#tenants.get(stream)
    if (tenant === undefined) return
    this.#tenants.delete(stream)
    const tenantStreams = this.#byTenant.get(tenant) as Stream[]
    tenantStreams.splice(tenantStreams.indexOf(stream), 1)
    if (tenantStreams.length === 0) this.#byTenant.delete(tenant)
  }

  drain(reason: HeadraceError): void {
    for (const stream of [...this.#tenants.keys()]) stream.drain(reason)
  }

  #evictForFairShare(heldCount: number): void {
    let largest: readonly Stream[] = []
    for (const streams of this.#byTenant.values()) if (streams.length > largest.length) largest = streams
    const newest = largest.at(-1)
    if (newest === undefined || largest.length < heldCount + 2) throw new HeadraceError('streams-full', this.#fullMessage)
    this.release(newest)
    this.#draining.add(newest)
    newest.drain(
      new HeadraceError(
        'streams-full',
        'The stream limit is reached, so this stream was closed to make room for a tenant that has fewer streams. Send the rest after the retry delay.',
      ),
    )
    if (this.#draining.size <= this.#max) return
    const [first = newest] = this.#draining
    this.#draining.delete(first)
    first.destroy()
  }
}
