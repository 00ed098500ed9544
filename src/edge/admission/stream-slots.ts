/**
 * The places for long answers of one kind, shared among tenants as the room in a
 * batch is (`owner/admission/load-shedder.ts`): a tenant may have all that nobody else wants, and
 * nobody is refused who asks for less than a fair share.
 *
 * When all are taken, a newcomer gets the newest place of the tenant that has the
 * most, if that tenant then still has as many as the newcomer's. The stream there
 * ends in order. Its client decides how long that takes, so of streams that are
 * leaving there are at most as many as places: past that the first is cut.
 */
import { HeadraceError } from '../../std/errors/errors.ts'

/** A long answer. */
export interface Stream {
  /** Takes nothing more, and comes to its end. */
  drain(reason: HeadraceError): void
  destroy(): void
}

export class StreamSlots {
  readonly #max: number
  /** In the order in which they came. */
  readonly #byTenant = new Map<string, Stream[]>()
  readonly #tenants = new Map<Stream, string>()
  readonly #draining = new Set<Stream>()

  constructor(max: number) {
    this.#max = max
  }

  /** Streams that are open. */
  get size(): number {
    return this.#tenants.size + this.#draining.size
  }

  /** Calls `open` when the tenant gets a place. Whoever ends gives it back by `release`. Throws 'streams-full'. */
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

  /** Brings all to their end. */
  drain(reason: HeadraceError): void {
    for (const stream of [...this.#tenants.keys()]) stream.drain(reason)
  }

  #evictForFairShare(heldCount: number): void {
    let largest: readonly Stream[] = []
    for (const streams of this.#byTenant.values()) if (streams.length > largest.length) largest = streams
    const newest = largest.at(-1)
    if (newest === undefined || largest.length < heldCount + 2) throw new HeadraceError('streams-full')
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
