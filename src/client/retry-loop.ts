/**
 * Sends a request until it is answered: to one node after the other, with pauses
 * between, while time and budget last. What is sent twice must count once.
 *
 * - **answered**: another try would change nothing.
 * - **refused**: the node works, and has no room. The request comes again after
 *   Retry-After, if the budget allows.
 * - **late**: the node is slow, or hangs. The request is sent again, to a node
 *   that looks faster. The first late try of a query goes on beside the others,
 *   since each of them begins its work anew. So does the try of any call
 *   whose node has fallen silent (`unresponsive-nodes.ts`).
 * - **broken**: the node cannot work, or cannot be reached. It rests, and the
 *   request goes to another one. That takes nothing from the budget, since a
 *   resting node gets one request at a time.
 */
import { backoffMs, pause } from '../std/async/backoff.ts'
import { exchange, type Fetch, type Lingering, type Reply } from './single-request.ts'
import { Limit } from './deadline.ts'
import { type Clock, type Node, Nodes } from './node-selection.ts'
import { isServed, leavesDoubt, problemOf } from './problem-document.ts'
import { RetryBudget } from './retry-budget.ts'
import { SilentNodes, type Watch } from './unresponsive-nodes.ts'

export interface Request<Answer> {
  readonly method: 'GET' | 'POST'
  readonly path: string
  readonly headers: Record<string, string>
  readonly body: string | null
  /** What a reply says; undefined when it is none to this request, such as the page of another server. */
  readonly read: (reply: Reply) => Answer | undefined
  /** Asks the node to answer 202 in time, so that a long wait and a node that hangs are told apart. */
  readonly prefersWait?: boolean
  /** Longest wait for one reply, in milliseconds; Infinity where `fetch` has limits of its own. Default: half of the time that is left, so that there is some for another node. */
  readonly replyMsMax?: number
  /** The first try that is late is still heard. Only for requests that change nothing. */
  readonly lingers?: boolean
  /** It is tried at another node, too, when its own falls silent. `isRefusal`: an answer that only says no to the try that gets it. */
  readonly hedge?: { readonly kind: 'command' | 'query'; readonly isRefusal: (answer: Answer, reply: Reply) => boolean } | undefined
  /** Hears of each reply after which the request is sent again. */
  readonly onRetry?: (reply: Reply) => void
}

export interface Effort {
  /** Longest time for all tries, in milliseconds. */
  readonly timeoutMs: number
  readonly signal?: AbortSignal | undefined
  /** The signal ends the tries, and a request that is on its way is awaited. */
  readonly gently?: boolean
}

export interface Ended<Answer> {
  /** Undefined when time, budget or hope ended before there was one. */
  readonly answer: Answer | undefined
  /** The last reply. */
  readonly reply: Reply
  /** Whether a try that was not answered may have had its effect. */
  readonly inDoubt: boolean
}

/** A try that is late, and still heard. */
interface Slow {
  readonly reply: Reply
  /** The silent nodes at which the request waits. */
  readonly silentAt: readonly Node[]
}

export interface RequestsOptions {
  readonly urls: readonly string[]
  readonly fetch: Fetch
  /** Retries of refused requests, as a share of all; see `RetryBudget`. */
  readonly retryShare: number
  readonly clock?: Clock
}

/** Longest wait for one reply, in milliseconds, where the request does not say. */
const replyMsMaxDefault = 20_000
/** The same for a node on trial while others work, so that one that hangs delays nobody for long. */
const trialMsMax = 3_000
/** Nodes at which one request waits because they are silent, and the one that it tries then. */
const triesAtOnceMax = 3
const pauseMsMin = 20
const pauseMsMax = 1_000
/** Replies that are no answers, or cannot be read, until the url or the `fetch` must be wrong. */
const strangeRepliesMax = 3

/** After these the same request may be answered otherwise. */
const passing: ReadonlySet<number> = new Set([408, 425, 429, 502, 503, 504])
export const isPassingStatus = (status: number): boolean => passing.has(status)
/** Codes of a node that works. */
const ofLimits: ReadonlySet<unknown> = new Set([
  'overloaded',
  'queue-full',
  'queue-slow',
  'key-blocked',
  'identify-failed',
  'query-timeout',
])

export class Requests {
  readonly #options: RequestsOptions
  readonly #clock: Clock
  readonly #nodes: Nodes
  readonly #budget: RetryBudget
  /** Null where there is no other node. */
  readonly #silent: Readonly<Record<'command' | 'query', SilentNodes>> | null

  constructor(options: RequestsOptions) {
    this.#options = options
    this.#clock = options.clock ?? { now: () => performance.now(), random: Math.random }
    this.#nodes = new Nodes(options.urls, this.#clock)
    this.#budget = new RetryBudget(options.retryShare, this.#clock.now())
    const { now } = this.#clock
    this.#silent = options.urls.length > 1 ? { command: new SilentNodes(now), query: new SilentNodes(now) } : null
  }

  send<Answer>(request: Request<Answer>, effort: Effort): Promise<Ended<Answer>> {
    this.#budget.pay()
    return this.#tries(request, effort, this.#clock.now() + effort.timeoutMs, null)
  }

  async #tries<Answer>(request: Request<Answer>, effort: Effort, endAt: number, slow: Slow | null): Promise<Ended<Answer>> {
    const { now } = this.#clock
    const { signal } = effort
    const silent = request.hedge === undefined ? undefined : this.#silent?.[request.hedge.kind]
    const silentAt = slow?.silentAt ?? []
    const isWatched = silentAt.length + 1 < Math.min(this.#options.urls.length, triesAtOnceMax)
    let last = slow?.reply ?? null
    let inDoubt = false
    let strange = 0
    for (let tries = 0; ; tries++) {
      const node = await this.#nodes.take(endAt, signal, silentAt)
      if (node === null) return { answer: undefined, reply: last ?? unsentAfter(this.#nodes.lastFailure), inDoubt }
      const sentAt = now()
      const watch = isWatched ? silent?.watch(node) : undefined
      let reply = await this.#exchange(node, request, endAt - sentAt, effort, watch)
      if (watch !== undefined) silent?.end(watch)
      const answer = answerTo(request, reply)
      if (reply.lingering === undefined && (answer === undefined || reply.status >= 400)) inDoubt ||= leavesDoubt(reply)
      if (answer !== undefined) {
        if (isServed(reply)) this.#nodes.answered(node, now() - sentAt)
        else this.#nodes.refused(node, now() - sentAt)
        if (request.hedge?.isRefusal(answer, reply) === false) silent?.served(node)
        return { answer, reply, inDoubt }
      }

      // A node that has no room is as good as one that answers when it has.
      let retryAfterMs = retryAfterRefusal(reply)
      if (retryAfterMs !== null) this.#nodes.refused(node, Math.max(retryAfterMs, now() - sentAt))
      else if (signal?.aborted === true || (reply.late === true && !node.onTrial && watch?.alone !== true))
        this.#nodes.left(node, now() - sentAt)
      else this.#nodes.failed(node, reply)
      if (reply.lingering !== undefined) {
        const late = { reply, silentAt: watch?.limit?.lapsed === true ? [...silentAt, node] : silentAt }
        const ended = await this.#beside(reply.lingering, request, effort, endAt, late)
        inDoubt ||= ended.inDoubt
        if (ended.isOpen !== true) return { ...ended, inDoubt }
        reply = ended.reply
        retryAfterMs = retryAfterRefusal(reply)
      }

      const { status } = reply
      const refused = retryAfterMs !== null
      if (status === 0 ? reply.unreadable === true || reply.redirect !== undefined : !isPassingStatus(status)) strange += 1
      const pauseMs = (retryAfterMs ?? 0) + (tries === 0 && !refused ? 0 : this.#backoffMs(tries))
      const goesOn = strange < strangeRepliesMax && now() + pauseMs < endAt && signal?.aborted !== true
      // While it is not known whether the command was applied, giving up helps nobody.
      const mayBeApplied = inDoubt || (slow !== null && request.method === 'POST')
      if (!goesOn || (refused && !mayBeApplied && !this.#budget.take(now()))) return { answer: undefined, reply, inDoubt }
      request.onRetry?.(reply)
      last = reply
      if (pauseMs > 0) await pause(pauseMs, signal)
      if (signal?.aborted) return { answer: undefined, reply, inDoubt }
    }
  }

  /**
   * Further tries beside one that is late. The first answer counts, and ends the rest; a refusal counts only when both
   * have ended. `isOpen`: a node that was silent has failed the try, and may well be the one that answers the next.
   */
  async #beside<Answer>(
    lingering: Lingering,
    request: Request<Answer>,
    effort: Effort,
    endAt: number,
    slow: Slow,
  ): Promise<Ended<Answer> & { readonly isOpen?: boolean }> {
    const settles = ({ answer, reply }: Ended<Answer>): boolean => answer !== undefined && request.hedge?.isRefusal(answer, reply) !== true
    const ofSlow = new Limit(Math.max(0, endAt - this.#clock.now()), effort.signal)
    const ofOthers = new Limit(Number.POSITIVE_INFINITY, effort.signal)
    const heard = ofSlow.on(lingering.reply).then(
      (reply) => ({ answer: answerTo(request, reply), reply, inDoubt: leavesDoubt(reply) }),
      (error: unknown) => ({
        answer: undefined,
        reply: ofSlow.signal.aborted ? slow.reply : { ...slow.reply, error, late: false },
        inDoubt: true,
      }),
    )
    const hasFailed = ({ answer, reply }: Ended<Answer>): boolean =>
      answer === undefined && reply !== slow.reply && slow.silentAt.length > 0
    const first = heard.then((ended) => {
      if (settles(ended) || hasFailed(ended)) ofOthers.abort()
      return ended
    })
    try {
      const others = await this.#tries({ ...request, lingers: false }, { ...effort, signal: ofOthers.signal }, endAt, slow)
      if (settles(others)) return { ...others, inDoubt: true }
      const own = await first
      const inDoubt = own.inDoubt || others.inDoubt
      if (settles(own) || others.answer === undefined)
        return { ...(own.reply === slow.reply ? others : own), inDoubt, isOpen: hasFailed(own) }
      return { ...others, inDoubt }
    } finally {
      lingering.abort()
      ofSlow.end()
      ofOthers.end()
    }
  }

  #exchange<Answer>(node: Node, request: Request<Answer>, leftMs: number, effort: Effort, watch: Watch | undefined): Promise<Reply> {
    const { timeoutMs, gently } = effort
    const signal = gently === true ? undefined : effort.signal
    const shareMs = leftMs > timeoutMs / 4 ? leftMs / 2 : leftMs
    const ownMs = Math.min(shareMs, node.onTrial && this.#nodes.anyInUse ? trialMsMax : replyMsMaxDefault)
    const limitMs = request.replyMsMax ?? ownMs
    const asked = request.prefersWait === true ? { ...request, headers: { ...request.headers, prefer: preferOf(limitMs) } } : request
    const lingers = request.lingers === true && limitMs < leftMs
    const limit = limitMs === Number.POSITIVE_INFINITY && signal === undefined ? null : new Limit(limitMs, signal, lingers)
    if (watch !== undefined) watch.limit = limit
    return exchange(this.#options.fetch, node.url, asked, limit)
  }

  #backoffMs(tries: number): number {
    return backoffMs(tries, pauseMsMin, pauseMsMax, this.#clock.random)
  }
}

/** The pause that a node without room asks for, in milliseconds; null for any other reply. */
function retryAfterRefusal(reply: Reply): number | null {
  const problem = problemOf(reply)
  if (reply.status !== 429 && !ofLimits.has(problem?.code)) return null
  return reply.retryAfterMs ?? Number(problem?.['retryAfter'] ?? 0) * 1_000
}

function answerTo<Answer>(request: Request<Answer>, reply: Reply): Answer | undefined {
  return reply.status === 0 || isPassingStatus(reply.status) ? undefined : request.read(reply)
}

/** Half of the time for the outcome; the rest is for the node to keep the command, and to say so. */
function preferOf(limitMs: number): string {
  return `wait=${Math.max(1, Math.floor(limitMs / 2_000))}`
}

/** The time was over before there was a node to ask. */
const unsent: Reply = {
  url: '',
  status: 0,
  text: '',
  retryAfterMs: null,
  error: new Error('the timeout expired before the request was sent'),
}

/** The failure of another request tells why there was no node. A doubt about its command is not one about this request. */
function unsentAfter(failure: Reply | null): Reply {
  if (failure === null) return unsent
  if (problemOf(failure)?.code !== 'outcome-unknown') return failure
  return { ...unsent, url: failure.url, error: new Error('an earlier request to this node failed, so this request was not sent') }
}
