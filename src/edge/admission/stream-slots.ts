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

export class Streams {
  readonly #max: number
  /** In the order in which they came. */
  readonly #byTenant = new Map<string, Stream[]>()
  readonly #tenants = new Map<Stream, string>()
  readonly #leaving = new Set<Stream>()

  constructor(max: number) {
    this.#max = max
  }

  /** Streams that are open. */
  get size(): number {
    return this.#tenants.size + this.#leaving.size
  }

  /** Calls `open` when the tenant gets a place. Whoever ends gives it back by `leave`. Throws 'streams-full'. */
  take<Opened extends Stream>(tenant: string, open: () => Opened): Opened {
    if (this.#tenants.size >= this.#max) this.#makeRoom(this.#byTenant.get(tenant)?.length ?? 0)
    const stream = open()
    const own = this.#byTenant.get(tenant) ?? []
    own.push(stream)
    this.#byTenant.set(tenant, own)
    this.#tenants.set(stream, tenant)
    return stream
  }

  leave(stream: Stream): void {
    this.#leaving.delete(stream)
    const tenant = this.#tenants.get(stream)
    if (tenant === undefined) return
    this.#tenants.delete(stream)
    const own = this.#byTenant.get(tenant) as Stream[]
    own.splice(own.indexOf(stream), 1)
    if (own.length === 0) this.#byTenant.delete(tenant)
  }

  /** Brings all to their end. */
  drain(reason: HeadraceError): void {
    for (const stream of [...this.#tenants.keys()]) stream.drain(reason)
  }

  #makeRoom(had: number): void {
    let most: readonly Stream[] = []
    for (const streams of this.#byTenant.values()) if (streams.length > most.length) most = streams
    const newest = most.at(-1)
    if (newest === undefined || most.length < had + 2) throw new HeadraceError('streams-full')
    this.leave(newest)
    this.#leaving.add(newest)
    newest.drain(
      new HeadraceError(
        'streams-full',
        'The stream limit is reached, so this stream was closed to make room for a tenant that has fewer streams. Send the rest after the retry delay.',
      ),
    )
    if (this.#leaving.size <= this.#max) return
    const [first = newest] = this.#leaving
    this.#leaving.delete(first)
    first.destroy()
  }
}
