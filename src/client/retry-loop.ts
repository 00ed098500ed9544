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
import { sendRequest, type Fetch, type InFlightRequest, type Reply } from './single-request.ts'
import { Deadline } from './deadline.ts'
import { type Clock, type Node, NodeSelector } from './node-selection.ts'
import { isServed, mayHaveApplied, problemOf } from './problem-document.ts'
import { RetryBudget } from './retry-budget.ts'
import { UnresponsiveNodeDetector, type WatchedRequest } from './unresponsive-nodes.ts'

export interface Request<Result> {
  readonly method: 'GET' | 'POST'
  readonly path: string
  readonly headers: Record<string, string>
  readonly body: string | null
  /** What a reply says; undefined when it is none to this request, such as the page of another server. */
  readonly read: (reply: Reply) => Result | undefined
  /** Asks the node to answer 202 in time, so that a long wait and a node that hangs are told apart. */
  readonly prefersWait?: boolean
  /** Longest wait for one reply, in milliseconds; Infinity where `fetch` has limits of its own. Default: half of the time that is left, so that there is some for another node. */
  readonly replyMsMax?: number
  /** The first try that is late is still heard. Only for requests that change nothing. */
  readonly keepsRunning?: boolean
  /** It is tried at another node, too, when its own falls silent. `isRefusal`: an answer that only says no to the try that gets it. */
  readonly hedge?: { readonly kind: 'command' | 'query'; readonly isRefusal: (result: Result, reply: Reply) => boolean } | undefined
  /** Hears of each reply after which the request is sent again. */
  readonly onRetry?: (reply: Reply) => void
}

export interface SendLimits {
  /** Longest time for all tries, in milliseconds. */
  readonly timeoutMs: number
  readonly signal?: AbortSignal | undefined
  /** The signal ends the tries, and a request that is on its way is awaited. */
  readonly awaitsInFlight?: boolean
}

export interface SendResult<Value> {
  /** Undefined when time, budget or hope ended before there was one. */
  readonly result: Value | undefined
  /** The last reply. */
  readonly reply: Reply
  /** Whether a try that was not answered may have had its effect. */
  readonly inDoubt: boolean
}

/** A try that is late, and still heard. */
interface SlowAttempt {
  readonly reply: Reply
  /** The silent nodes at which the request waits. */
  readonly unresponsiveNodes: readonly Node[]
}

export interface RetryLoopOptions {
  readonly urls: readonly string[]
  readonly fetch: Fetch
  /** Retries of refused requests, as a share of all; see `RetryBudget`. */
  readonly retryShare: number
  readonly clock?: Clock
}

/** Longest wait for one reply, in milliseconds, where the request does not say. */
const replyMsMaxDefault = 20_000
/** The same for a node on trial while others work, so that one that hangs delays nobody for long. */
const probeMsMax = 3_000
/** Nodes at which one request waits because they are silent, and the one that it tries then. */
const concurrentAttemptsMax = 3
const pauseMsMin = 20
const pauseMsMax = 1_000
/** Replies that are no answers, or cannot be read, until the url or the `fetch` must be wrong. */
const unexpectedRepliesMax = 3

/** After these the same request may be answered otherwise. */
const retryableStatuses: ReadonlySet<number> = new Set([408, 425, 429, 502, 503, 504])
export const isRetryableStatus = (status: number): boolean => retryableStatuses.has(status)
/** Codes of a node that works. */
const limitErrorCodes: ReadonlySet<unknown> = new Set([
  'overloaded',
  'queue-full',
  'queue-slow',
  'key-blocked',
  'identify-failed',
  'query-timeout',
])

export class RetryLoop {
  readonly #options: RetryLoopOptions
  readonly #clock: Clock
  readonly #nodes: NodeSelector
  readonly #budget: RetryBudget
  /** Null where there is no other node. */
  readonly #detectors: Readonly<Record<'command' | 'query', UnresponsiveNodeDetector>> | null

  constructor(options: RetryLoopOptions) {
    this.#options = options
    this.#clock = options.clock ?? { now: () => performance.now(), random: Math.random }
    this.#nodes = new NodeSelector(options.urls, this.#clock)
    this.#budget = new RetryBudget(options.retryShare, this.#clock.now())
    const { now } = this.#clock
    this.#detectors =
      options.urls.length > 1 ? { command: new UnresponsiveNodeDetector(now), query: new UnresponsiveNodeDetector(now) } : null
  }

  send<Result>(request: Request<Result>, limits: SendLimits): Promise<SendResult<Result>> {
    this.#budget.deposit()
    return this.#runAttempts(request, limits, this.#clock.now() + limits.timeoutMs, null)
  }

  async #runAttempts<Result>(
    request: Request<Result>,
    limits: SendLimits,
    endAt: number,
    slow: SlowAttempt | null,
  ): Promise<SendResult<Result>> {
    const { now } = this.#clock
    const { signal } = limits
    const detector = request.hedge === undefined ? undefined : this.#detectors?.[request.hedge.kind]
    const unresponsiveNodes = slow?.unresponsiveNodes ?? []
    const isWatched = unresponsiveNodes.length + 1 < Math.min(this.#options.urls.length, concurrentAttemptsMax)
    let last = slow?.reply ?? null
    let inDoubt = false
    let unexpectedReplies = 0
    for (let attempt = 0; ; attempt++) {
      const node = await this.#nodes.acquire(endAt, signal, unresponsiveNodes)
      if (node === null) return { result: undefined, reply: last ?? unsentReplyAfter(this.#nodes.lastFailure), inDoubt }
      const sentAt = now()
      const watch = isWatched ? detector?.watch(node) : undefined
      let reply = await this.#exchange(node, request, endAt - sentAt, limits, watch)
      if (watch !== undefined) detector?.unwatch(watch)
      const result = readResult(request, reply)
      if (reply.inFlight === undefined && (result === undefined || reply.status >= 400)) inDoubt ||= mayHaveApplied(reply)
      if (result !== undefined) {
        if (isServed(reply)) this.#nodes.recordSuccess(node, now() - sentAt)
        else this.#nodes.recordRefusal(node, now() - sentAt)
        if (request.hedge?.isRefusal(result, reply) === false) detector?.recordServed(node)
        return { result, reply, inDoubt }
      }

      // A node that has no room is as good as one that answers when it has.
      let retryAfterMs = retryAfterRefusal(reply)
      if (retryAfterMs !== null) this.#nodes.recordRefusal(node, Math.max(retryAfterMs, now() - sentAt))
      else if (signal?.aborted === true || (reply.timedOut === true && !node.isProbing && watch?.othersResponsive !== true))
        this.#nodes.recordAbandoned(node, now() - sentAt)
      else this.#nodes.recordFailure(node, reply)
      if (reply.inFlight !== undefined) {
        const slowAttempt = {
          reply,
          unresponsiveNodes: watch?.deadline?.expiredEarly === true ? [...unresponsiveNodes, node] : unresponsiveNodes,
        }
        const ended = await this.#hedge(reply.inFlight, request, limits, endAt, slowAttempt)
        inDoubt ||= ended.inDoubt
        if (ended.shouldRetry !== true) return { ...ended, inDoubt }
        reply = ended.reply
        retryAfterMs = retryAfterRefusal(reply)
      }

      const { status } = reply
      const refused = retryAfterMs !== null
      if (status === 0 ? reply.unreadable === true || reply.redirect !== undefined : !isRetryableStatus(status)) unexpectedReplies += 1
      const pauseMs = (retryAfterMs ?? 0) + (attempt === 0 && !refused ? 0 : this.#backoffMs(attempt))
      const canRetry = unexpectedReplies < unexpectedRepliesMax && now() + pauseMs < endAt && signal?.aborted !== true
      // While it is not known whether the command was applied, giving up helps nobody.
      const mayBeApplied = inDoubt || (slow !== null && request.method === 'POST')
      if (!canRetry || (refused && !mayBeApplied && !this.#budget.tryWithdraw(now()))) return { result: undefined, reply, inDoubt }
      request.onRetry?.(reply)
      last = reply
      if (pauseMs > 0) await pause(pauseMs, signal)
      if (signal?.aborted) return { result: undefined, reply, inDoubt }
    }
  }

  /**
   * Further tries beside one that is late. The first answer counts, and ends the rest; a refusal counts only when both
   * have ended. `shouldRetry`: a node that was silent has failed the try, and may well be the one that answers the next.
   */
  async #hedge<Result>(
    inFlight: InFlightRequest,
    request: Request<Result>,
    limits: SendLimits,
    endAt: number,
    slow: SlowAttempt,
  ): Promise<SendResult<Result> & { readonly shouldRetry?: boolean }> {
    const isFinal = ({ result, reply }: SendResult<Result>): boolean =>
      result !== undefined && request.hedge?.isRefusal(result, reply) !== true
    const slowDeadline = new Deadline(Math.max(0, endAt - this.#clock.now()), limits.signal)
    const othersDeadline = new Deadline(Number.POSITIVE_INFINITY, limits.signal)
    const slowResult = slowDeadline.race(inFlight.reply).then(
      (reply) => ({ result: readResult(request, reply), reply, inDoubt: mayHaveApplied(reply) }),
      (error: unknown) => ({
        result: undefined,
        reply: slowDeadline.signal.aborted ? slow.reply : { ...slow.reply, error, timedOut: false },
        inDoubt: true,
      }),
    )
    const hasFailed = ({ result, reply }: SendResult<Result>): boolean =>
      result === undefined && reply !== slow.reply && slow.unresponsiveNodes.length > 0
    const slowSettled = slowResult.then((ended) => {
      if (isFinal(ended) || hasFailed(ended)) othersDeadline.abort()
      return ended
    })
    try {
      const others = await this.#runAttempts({ ...request, keepsRunning: false }, { ...limits, signal: othersDeadline.signal }, endAt, slow)
      if (isFinal(others)) return { ...others, inDoubt: true }
      const slowEnd = await slowSettled
      const inDoubt = slowEnd.inDoubt || others.inDoubt
      if (isFinal(slowEnd) || others.result === undefined)
        return { ...(slowEnd.reply === slow.reply ? others : slowEnd), inDoubt, shouldRetry: hasFailed(slowEnd) }
      return { ...others, inDoubt }
    } finally {
      inFlight.abort()
      slowDeadline.end()
      othersDeadline.end()
    }
  }

  #exchange<Result>(
    node: Node,
    request: Request<Result>,
    leftMs: number,
    limits: SendLimits,
    watch: WatchedRequest | undefined,
  ): Promise<Reply> {
    const { timeoutMs, awaitsInFlight } = limits
    const signal = awaitsInFlight === true ? undefined : limits.signal
    const shareMs = leftMs > timeoutMs / 4 ? leftMs / 2 : leftMs
    const ownMs = Math.min(shareMs, node.isProbing && this.#nodes.hasAvailable ? probeMsMax : replyMsMaxDefault)
    const limitMs = request.replyMsMax ?? ownMs
    const outgoing = request.prefersWait === true ? { ...request, headers: { ...request.headers, prefer: preferOf(limitMs) } } : request
    const keepsRunning = request.keepsRunning === true && limitMs < leftMs
    const deadline = limitMs === Number.POSITIVE_INFINITY && signal === undefined ? null : new Deadline(limitMs, signal, keepsRunning)
    if (watch !== undefined) watch.deadline = deadline
    return sendRequest(this.#options.fetch, node.url, outgoing, deadline)
  }

  #backoffMs(attempt: number): number {
    return backoffMs(attempt, pauseMsMin, pauseMsMax, this.#clock.random)
  }
}

/** The pause that a node without room asks for, in milliseconds; null for any other reply. */
function retryAfterRefusal(reply: Reply): number | null {
  const problem = problemOf(reply)
  if (reply.status !== 429 && !limitErrorCodes.has(problem?.code)) return null
  return reply.retryAfterMs ?? Number(problem?.['retryAfter'] ?? 0) * 1_000
}

function readResult<Result>(request: Request<Result>, reply: Reply): Result | undefined {
  return reply.status === 0 || isRetryableStatus(reply.status) ? undefined : request.read(reply)
}

/** Half of the time for the outcome; the rest is for the node to keep the command, and to say so. */
function preferOf(limitMs: number): string {
  return `wait=${Math.max(1, Math.floor(limitMs / 2_000))}`
}

/** The time was over before there was a node to ask. */
const unsentReply: Reply = {
  url: '',
  status: 0,
  text: '',
  retryAfterMs: null,
  error: new Error('the timeout expired before the request was sent'),
}

/** The failure of another request tells why there was no node. A doubt about its command is not one about this request. */
function unsentReplyAfter(failure: Reply | null): Reply {
  if (failure === null) return unsentReply
  if (problemOf(failure)?.code !== 'outcome-unknown') return failure
  return { ...unsentReply, url: failure.url, error: new Error('an earlier request to this node failed, so this request was not sent') }
}
