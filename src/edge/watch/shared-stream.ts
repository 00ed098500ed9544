/**
 * One response for several watchers of a client. Each watcher is an entry, and each event names the number of its entry.
 * docs/reference/http.md has the format.
 *
 * An entry is admitted like a request for its query's own URL, and must also have a ticket (see `watch/ticket.ts`). An
 * error ends only its entry. The response ends with its last entry.
 */
import type { FastifyReply } from 'fastify'
import type { QueryMessage } from '../../link/contract.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Result, Watcher } from '../../watch/contract.ts'
import type { Subscription } from '../../watch/subscriptions.ts'
import type { Stream } from '../admission/stream-slots.ts'
import { problemEvent } from '../routes/event-stream-format.ts'
import { asHeadraceError } from '../routes/problem-document.ts'
import { frameOf } from './event-output.ts'
import { type Connection, EventResponse, randomRetryMs, type ResponseHost, resultFrame } from './event-response.ts'

/** No query can have this name. The path is that of a query, so that balancers treat the request as a watcher. */
export const sharedName = '_shared'
const entriesMax = 100
/** The number of entries that are identified at a time, so that one request cannot occupy all identity checks. */
const admittingMax = 8
/** A ticket, a digest, and the end of a query's URL, which cannot leave the route of the queries. */
const entryPattern = /^([\w.-]+),([\w-]*),([a-z][\w.-]*(?:\?[!"$-~]*)?)$/

const resultPrefixes = Array.from({ length: entriesMax }, (_, number) => frameOf(`event: result ${number}\n`))

/** Checks a request for the query at `target`, such as 'seat.map?event=jazz', with the headers of the stream's request. */
export type CheckAccess = (target: string) => Promise<QueryMessage>

export interface SharedHost extends ResponseHost {
  checkTicket(message: QueryMessage, ticket: string): Promise<void>
  /** Takes a slot for the entry that `open` returns. Throws 'streams-full'. */
  acquireEntry(tenant: string, stream: SharedStream, open: () => Stream): void
  releaseEntry(entry: Stream): void
  onClose(stream: SharedStream): void
}

class Entry implements Watcher, Stream {
  readonly number: number
  readonly ticket: string
  readonly identify: () => Promise<QueryMessage>
  /** The digest of the result that the client has. Null after the first event. */
  digest: string | null
  subscription: Subscription | null = null
  readonly #stream: SharedStream

  constructor(stream: SharedStream, number: number, [, ticket = '', digest = '', target = '']: RegExpExecArray, check: CheckAccess) {
    this.#stream = stream
    this.number = number
    this.ticket = ticket
    this.digest = digest
    this.identify = () => check(target)
  }

  get isWritable(): boolean {
    return this.#stream.isWritable
  }

  send(result: Result): void {
    this.#stream.send(this, result)
  }

  end(error: HeadraceError): void {
    this.#stream.end(this, error)
  }

  drain(reason: HeadraceError): void {
    this.end(reason)
  }

  destroy(): void {
    this.#stream.destroy()
  }
}

/** Throws 'parameter-invalid'. */
export function parseEntries(parameters: Readonly<Record<string, unknown>>): RegExpExecArray[] {
  const entries = Object.keys(parameters).map((_, number) => entryPattern.exec(String(parameters[number])))
  if (entries.length > 0 && entries.length <= entriesMax && entries.every((entry) => entry !== null)) return entries
  throw new HeadraceError('parameter-invalid', `A shared stream has 1 to ${entriesMax} parameters, as in 0=TICKET,DIGEST,QUERY.`)
}

export class SharedStream extends EventResponse<SharedHost> {
  /** The entries that have not ended. The entry that has waited longest for its turn is the first. */
  readonly #entries: Set<Entry>
  /** The same for all entries, so that they return together. */
  readonly #retryMs = randomRetryMs()

  constructor(host: SharedHost, entries: readonly RegExpExecArray[], reply: FastifyReply, connection: Connection, check: CheckAccess) {
    super(host, connection)
    this.#entries = new Set(entries.map((entry, number) => new Entry(this, number, entry, check)))
    this.sendHead(reply, () => {
      for (const { subscription } of [...this.#entries]) subscription?.deliver()
    })
    const waiting = [...this.#entries].values()
    for (let count = 0; count < admittingMax; count++) detach(this.#admitEach(waiting))
  }

  async #admitEach(waiting: Iterable<Entry>): Promise<void> {
    for (const entry of waiting) {
      if (!this.#entries.has(entry)) return
      const identified = entry.identify()
      // The rest is not awaited, because a slow schema or an unavailable partition must not hold up the other entries.
      detach(identified.then((message) => this.#admit(entry, message)).catch((error: unknown) => this.end(entry, asHeadraceError(error))))
      await Promise.allSettled([identified])
    }
  }

  async #admit(entry: Entry, message: QueryMessage): Promise<void> {
    await this.host.checkTicket(message, entry.ticket)
    if (!this.#entries.has(entry)) return
    this.host.acquireEntry(message.tenant, this, () => Object.assign(entry, { subscription: this.host.subscriptions.add(message, entry) }))
  }

  send(entry: Entry, result: Result): void {
    this.#entries.delete(entry)
    this.#entries.add(entry)
    if (entry.digest === result.digest) this.write(frameOf(`event: unchanged ${entry.number}\ndata:\n\n`))
    else this.write(resultFrame(result), resultPrefixes[entry.number])
    entry.digest = null
  }

  /** The event does not wait for the reader, because each entry ends only once. */
  end(entry: Entry, error: HeadraceError): void {
    if (!this.#entries.has(entry)) return
    this.#remove(entry)
    const frame = frameOf(problemEvent(this.host.problemOf(error), this.#retryMs, `problem ${entry.number}`))
    if (this.#entries.size > 0) this.write(frame)
    else this.finish(frame)
  }

  #remove(entry: Entry): void {
    this.#entries.delete(entry)
    if (entry.subscription === null) return
    entry.subscription.cancel()
    this.host.releaseEntry(entry)
  }

  protected onRelease(): void {
    for (const entry of this.#entries) this.#remove(entry)
    this.host.onClose(this)
  }
}
