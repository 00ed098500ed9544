/**
 * Carries the watches of one client in as few streams as possible. A member is a watch that has a ticket for its query
 * (see `watch/ticket.ts`). Members with the same headers and caller share a stream, and members with the same URL share an entry.
 *
 * A node keeps no session, so a stream is opened again with the whole list when its members change. A new member
 * therefore never gets a result that is older than the member. If an entry or the stream ends, the member's own loop
 * decides what happens next.
 */
import type { StreamEvent } from './event-stream-parser.ts'
import { isPage } from './page-state.ts'
import { isFromHeadrace, problemOf } from './problem-document.ts'
import { isRetryableStatus } from './retry-loop.ts'
import type { Call } from './send-and-wait.ts'
import type { Fetch } from './single-request.ts'
import { pageStreamsMax, readEvents, readStream, resultOf, type StreamEnd, type WatchResult } from './watch-stream.ts'

/** A node's limit on the entries of a stream. */
const entriesMax = 100
/** The limit on the list in a stream's URL, in bytes. Many proxies allow 8 KiB for the whole URL. */
const listBytesMax = 7_000
/** The bytes of an entry beside its query: the number, the ticket and the digest. */
const entryBytes = 62
/** Changes within this time share one request. */
const coalesceMs = 10
/** How long a change waits for further tickets, and for the first results of the open stream. */
const settleMsMin = 500
/**
 * The wait for results doubles while it is too short. A member that needs longer than this gets a stream of its own,
 * because frequent changes would starve it.
 */
const settleMsMax = 2_000

/** These headers differ for each request, and grant no access. */
const tracingHeader = /^(traceparent|tracestate|baggage|b3|x-b3-.*|sentry-trace|(x-)?(request|correlation)-id)$/i

interface Member {
  /** The end of the query's URL, escaped. */
  readonly target: string
  readonly ticket: string
  readonly url: string
  readonly call: Call
  newest: WatchResult | null
  /** False until the open stream has named the member's result. */
  isAnswered: boolean
  readonly onResult: (result: WatchResult) => void
  readonly end: (end: StreamEnd) => void
}

export class SharedStreams {
  readonly fetch: Fetch
  readonly streams = new Set<SharedStream>()
  /** The number of requests for a ticket that are in flight. */
  awaitedTickets = 0

  constructor(fetch: Fetch) {
    this.fetch = fetch
  }

  /** Like `readStream`, but requests a ticket, and then reads from a shared stream. `newest` is the result that the watch already has. */
  async read(url: string, path: string, call: Call, newest: WatchResult | null, onResult: Member['onResult']): Promise<StreamEnd> {
    const target = encodeURIComponent(path.slice('/queries/'.length))
    if (target.length + entryBytes > listBytesMax) return readStream(this.fetch, url, path, call, onResult)
    let ticket = undefined as StreamEvent | undefined
    this.awaitedTickets += 1
    const end = await readStream(this.fetch, url, path, call, onResult, (event) => (ticket = event))
    this.awaitedTickets -= 1
    if (ticket === undefined || call.signal?.aborted === true) return end
    const headers = Object.entries(call.headers).filter(([name]) => !tracingHeader.test(name))
    // A page's cookies keep changing, so only the caller counts there.
    const sender = JSON.stringify([isPage() ? ticket.id?.split('.')[0] : ticket.id, headers.sort()])
    const stream = [...this.streams].find((each) => each.sender === sender && each.hasRoomFor(target)) ?? new SharedStream(this, sender)
    const fields = { target, ticket: ticket.data, url, call, newest, isAnswered: false, onResult }
    return new Promise((resolve) => {
      const leave = (): void => {
        member.end(end)
        if (!stream.has(target)) stream.reopenSoon()
      }
      const member: Member = {
        ...fields,
        end(end) {
          call.signal?.removeEventListener('abort', leave)
          stream.remove(member)
          resolve(end)
        },
      }
      call.signal?.addEventListener('abort', leave)
      stream.add(member)
    })
  }
}

class SharedStream {
  readonly sender: string
  readonly #all: SharedStreams
  /** The members by their target. */
  readonly #entries = new Map<string, Set<Member>>()
  /** The open request, and those members of each of its entries that have not ended. */
  #open: { readonly controller: AbortController; readonly entries: readonly Set<Member>[] } | null = null
  /** The member that has joined last. Its node has responded most recently, so the stream goes there. */
  #latest: Member | undefined
  #settleMs = settleMsMin
  #timer: ReturnType<typeof setTimeout> | undefined

  constructor(all: SharedStreams, sender: string) {
    this.#all = all
    this.sender = sender
    all.streams.add(this)
  }

  has(target: string): boolean {
    return this.#entries.has(target)
  }

  hasRoomFor(target: string): boolean {
    const targets = new Set([...this.#entries.keys(), target])
    return targets.size <= entriesMax && [...targets].join('').length + targets.size * entryBytes <= listBytesMax
  }

  add(member: Member): void {
    this.#entries.set(member.target, (this.#entries.get(member.target) ?? new Set<Member>()).add(member))
    this.#latest = member
    this.reopenSoon()
  }

  remove(member: Member): void {
    const entry = this.#entries.get(member.target)
    if (entry?.delete(member) === true && entry.size === 0) this.#entries.delete(member.target)
    for (const members of this.#open?.entries ?? []) members.delete(member)
    if (this.#entries.size > 0) return
    clearTimeout(this.#timer)
    this.#open?.controller.abort()
    this.#all.streams.delete(this)
  }

  reopenSoon(since = performance.now()): void {
    if (this.#timer !== undefined || this.#entries.size === 0) return
    this.#timer = setTimeout(() => {
      this.#timer = undefined
      const unanswered = this.#open?.entries.flatMap((members) => [...members].filter(({ isAnswered }) => !isAnswered)) ?? []
      const isOpening = unanswered.length > 0
      const waitMs = isOpening ? this.#settleMs : this.#all.awaitedTickets > 0 ? settleMsMin : 0
      const waitedMs = performance.now() - since
      if (waitedMs < waitMs) return this.reopenSoon(since)
      if (waitMs === settleMsMax) for (const member of unanswered) member.end(declined(member))
      if (isOpening) this.#settleMs = Math.min(settleMsMax, 2 * this.#settleMs)
      else if (waitedMs < settleMsMin) this.#settleMs = settleMsMin
      if (this.#entries.size > 0) this.#reopen().catch(() => undefined)
    }, coalesceMs)
  }

  async #reopen(): Promise<void> {
    this.#open?.controller.abort()
    const { url, call } = this.#latest as Member
    const controller = new AbortController()
    const entries = [...this.#entries.values()].map((members) => new Set(members))
    this.#open = { controller, entries }
    const list = entries.map((members, number) => {
      const { ticket, target, newest } = [...members].pop() as Member
      for (const member of members) member.isAnswered = false
      const digest = [...members].every((each) => each.newest?.digest === newest?.digest) ? newest?.digest : undefined
      return `${number}=${ticket},${digest ?? ''},${target}`
    })
    const request = { ...call, name: 'watch', signal: controller.signal }
    const end = await readEvents(this.#all.fetch, url, `/queries/_shared?${list.join('&')}`, request, (events, { ended, mayStayOpen }) => {
      // One more than other streams, so that slow watches which have moved out cannot make all the others poll.
      if (!mayStayOpen(pageStreamsMax + 1)) return ended({ isDeclined: true })
      for (const event of events) {
        const [kind, number] = event.type.split(' ')
        // A balancer's refusal concerns all entries.
        if (event.type === 'problem') return ended({ status: 200, text: event.data })
        for (const member of entries[Number(number)] ?? []) {
          if (kind === 'problem') endMember(member, ended({ status: 200, text: event.data }))
          if (kind === 'result') member.newest = resultOf(event)
          else if (kind !== 'unchanged' || member.newest === null) continue
          member.isAnswered = true
          member.onResult(member.newest)
        }
      }
      return undefined
    })
    if (!controller.signal.aborted) for (const members of entries) for (const member of members) endMember(member, end)
  }
}

const declined = ({ url }: Member): StreamEnd => ({ url, status: 200, text: '', retryAfterMs: null, isDeclined: true })

/** A refusal is never final here. It may concern only the ticket or the shared URL, so the query's own URL decides. */
function endMember(member: Member, end: StreamEnd): void {
  const problem = problemOf(end)
  const status = end.status === 200 ? Number(problem?.['status']) : end.status
  const isOutdated = problem?.code === 'watch-outdated'
  const mayBeFinal = status < 500 || (member.newest === null && isFromHeadrace(end))
  const isRefused = !member.isAnswered && status >= 400 && mayBeFinal && !isRetryableStatus(status)
  const isDeclined = end.isDeclined ?? isRefused
  member.end({ ...end, isDeclined, isBroken: isOutdated || !(isDeclined || isFromHeadrace(end)) })
}
