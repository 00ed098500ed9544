/**
 * Retries a request until it gets a final response, or until the timeout or the retry budget is used up. The attempts
 * go to one node after another, with backoff between them. Requests must be idempotent.
 *
 * An attempt ends in one of four ways:
 *
 * - **final response**: a retry would not change the result.
 * - **refused**: the node works but has no capacity. The request is retried after Retry-After, if the budget allows.
 * - **timed out**: the node is slow or hangs. The request is retried on a node that appears faster. The first timed-out
 *   attempt keeps running concurrently with the later attempts, because a new attempt starts a query from the beginning,
 *   and puts a command at the end of the waiting room. An attempt also keeps running if its node has become unresponsive
 *   (see `unresponsive-node-detector.ts`). Sending such concurrent attempts is called hedging.
 * - **failed**: the node cannot work or is unreachable. The node enters a cooldown, and the request is retried on
 *   another node. This retry does not use the budget, because a failed node receives only one probe request at a time.
 */
import { backoffMs, pause } from '../std/async/backoff.ts'
import { sendRequest, type Fetch, type InFlightRequest, type Reply } from './single-request.ts'
import { Deadline } from './deadline.ts'
import { type Clock, type Node, NodeSelector, platformClock } from './node-selector.ts'
import { isGatewayStatus, isServed, mayHaveApplied, problemOf } from './problem-document.ts'
import { RetryBudget } from './retry-budget.ts'
import { type HealthCheck, UnresponsiveNodeDetector, type WatchedRequest, waitingMsMax } from './unresponsive-node-detector.ts'

export interface Request<Result> {
  readonly method: 'GET' | 'POST'
  readonly path: string
  readonly headers: Record<string, string>
  readonly body: string | null
  /** Returns undefined if the reply is not a valid response to this request, such as a page from another server. */
  readonly read: (reply: Reply) => Result | undefined
  /**
   * If true, sends `Prefer: wait` so that the node responds with 202 before the attempt times out. The client can then
   * distinguish a slow command from a node that hangs. The request may also be in the node's waiting room, so a shorter
   * attempt is extended to `waitingMsMax` while its node is alive, or is the only node.
   */
  readonly prefersWait?: boolean
  /** Returns the GET request that checks a silent node while this command is its oldest. */
  readonly healthCheck?: () => Pick<Request<Result>, 'path' | 'headers'>
  /**
   * The timeout for one attempt. Use `Infinity` if `fetch` enforces its own timeouts. Default: half of the remaining
   * time, so that time is left to try another node.
   */
  readonly replyMsMax?: number
  /** If true, the first attempt that times out keeps running, and its reply is still accepted. */
  readonly keepsRunning?: boolean
  /**
   * If set, the request is also sent to a second node when the first node becomes unresponsive. `isRefusal` returns
   * true if a response is only a refusal by one node. The attempt on the other node may then still succeed.
   */
  readonly hedge?: { readonly kind: 'command' | 'query'; readonly isRefusal: (result: Result, reply: Reply) => boolean } | undefined
  readonly onRetry?: (reply: Reply) => void
}

export interface SendLimits {
  /** The timeout for all attempts together. */
  readonly timeoutMs: number
  readonly signal?: AbortSignal | undefined
  /** If true, the signal only prevents further attempts. A request that is already in flight is awaited instead of aborted. */
  readonly awaitsInFlight?: boolean
}

export interface SendResult<Value> {
  /** Undefined if the client gave up, for example because of the timeout, the retry budget or a permanent error. */
  readonly result: Value | undefined
  /** The reply to the last attempt. */
  readonly reply: Reply
  /** True if an attempt that returned no result may still have taken effect. */
  readonly inDoubt: boolean
}

/** An attempt that has timed out but keeps running, and whose reply is still accepted. */
interface SlowAttempt {
  readonly reply: Reply
  /** The unresponsive nodes on which attempts of this request are still in flight. */
  readonly unresponsiveNodes: readonly Node[]
}

export interface RetryLoopOptions {
  readonly urls: readonly string[]
  readonly fetch: Fetch
  readonly retryShare: number
  readonly clock?: Clock
}

const replyMsMaxDefault = 20_000
/** Limits a probe while other nodes are available, so that a node that hangs does not delay a call for long. */
const probeMsMax = 3_000
/** Counts the unresponsive nodes and the node of the newest attempt. */
const concurrentAttemptsMax = 3
/** An attempt is extended in steps of this length, so that a node that dies meanwhile is noticed. */
const extensionMs = 500
/** An extended attempt may use this fraction of the remaining time, so that another attempt is still possible. */
const extendedShareMax = 0.75
const pauseMsMin = 20
const pauseMsMax = 1_000
/** After this many unexpected or unreadable replies, the URL or the `fetch` implementation is taken to be wrong. */
const unexpectedRepliesMax = 3

/** Returns true if a retry of the same request may get a different response. */
export const isRetryableStatus = (status: number): boolean => status === 408 || status === 425 || status === 429 || isGatewayStatus(status)
/** The error codes which mean that the node works but has hit a limit. They count as refusals, not as node failures. */
const limitErrorCodes: ReadonlySet<unknown> = new Set([
  'overloaded',
  'connections-full',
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
  /** Null if the client has only one node. */
  readonly #detectors: Readonly<Record<'command' | 'query', UnresponsiveNodeDetector>> | null

  constructor(options: RetryLoopOptions) {
    this.#options = options
    this.#clock = options.clock ?? platformClock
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
      const watch = isWatched ? detector?.watch(node, this.#healthCheck(node, request)) : undefined
      let reply = await this.#exchange(node, request, endAt - sentAt, limits, watch)
      if (watch !== undefined) {
        const record = ({ status }: Reply): void => {
          watch.hasResponse = status > 0
        }
        record(reply)
        reply.inFlight?.reply.then(record, () => {})
        detector?.unwatch(watch)
      }
      const result = readResult(request, reply)
      if (reply.inFlight === undefined && (result === undefined || reply.status >= 400)) inDoubt ||= mayHaveApplied(reply)
      if (result !== undefined) {
        if (isServed(reply)) this.#nodes.recordSuccess(node, now() - sentAt)
        else this.#nodes.recordRefusal(node, now() - sentAt)
        if (request.hedge?.isRefusal(result, reply) === false) detector?.recordServed(node)
        return { result, reply, inDoubt }
      }

      // For node selection, an overloaded node counts as a node whose latency is at least its Retry-After delay.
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
      // A command that may have been applied is retried beyond the budget, or the caller would be left without the outcome.
      const mayBeApplied = inDoubt || (slow !== null && request.method === 'POST')
      if (!canRetry || (refused && !mayBeApplied && !this.#budget.tryWithdraw(now()))) return { result: undefined, reply, inDoubt }
      request.onRetry?.(reply)
      last = reply
      if (pauseMs > 0) await pause(pauseMs, signal)
      if (signal?.aborted) return { result: undefined, reply, inDoubt }
    }
  }

  /**
   * Makes further attempts while a slow attempt keeps running. The first final response wins, and the other attempts
   * are aborted. A refusal is returned only after both the slow attempt and the further attempts have ended.
   *
   * In the result, `shouldRetry` is true if the slow attempt finally failed on a node that had been unresponsive. That
   * node may be working again, so another attempt is worthwhile.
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
    const extendedMs = request.prefersWait === true ? Math.max(limitMs, Math.min(leftMs * extendedShareMax, waitingMsMax)) : limitMs
    const outgoing = request.prefersWait === true ? { ...request, headers: { ...request.headers, prefer: preferOf(extendedMs) } } : request
    const keepsRunning = request.keepsRunning === true && limitMs < leftMs
    const deadline = limitMs === Number.POSITIVE_INFINITY && signal === undefined ? null : new Deadline(limitMs, signal, keepsRunning)
    if (deadline !== null && extendedMs > limitMs) {
      const endAt = this.#clock.now() + extendedMs
      deadline.extension = () => (this.#detectors?.command.isAlive(node) === false ? 0 : Math.min(extensionMs, endAt - this.#clock.now()))
    }
    if (watch !== undefined) watch.deadline = deadline
    return sendRequest(this.#options.fetch, node.url, outgoing, deadline)
  }

  #healthCheck<Result>(node: Node, { healthCheck }: Request<Result>): HealthCheck | undefined {
    if (healthCheck === undefined) return undefined
    return async (deadline) => {
      const reply = await sendRequest(this.#options.fetch, node.url, { method: 'GET', body: null, ...healthCheck() }, deadline)
      if (problemOf(reply)?.code === 'outcome-missing') return 'missing'
      return (reply.status > 0 && reply.status < 500) || retryAfterRefusal(reply) !== null ? 'passed' : 'failed'
    }
  }

  #backoffMs(attempt: number): number {
    return backoffMs(attempt, pauseMsMin, pauseMsMax, this.#clock.random)
  }
}

/** Returns the delay in milliseconds that an overloaded node requests, or null if the reply is not such a refusal. */
function retryAfterRefusal(reply: Reply): number | null {
  const problem = problemOf(reply)
  if (reply.status !== 429 && !limitErrorCodes.has(problem?.code)) return null
  return reply.retryAfterMs ?? Number(problem?.['retryAfter'] ?? 0) * 1_000
}

function readResult<Result>(request: Request<Result>, reply: Reply): Result | undefined {
  return reply.status === 0 || isRetryableStatus(reply.status) ? undefined : request.read(reply)
}

/** The node may wait half of the attempt's timeout. It needs the other half to persist the command and respond with 202. */
function preferOf(limitMs: number): string {
  return `wait=${Math.max(1, Math.floor(limitMs / 2_000))}`
}

/** The placeholder reply for a request whose timeout expired before a node was available. */
const unsentReply: Reply = {
  url: '',
  status: 0,
  text: '',
  retryAfterMs: null,
  error: new Error('the timeout expired before the request was sent'),
}

/**
 * A request that found no node reuses the failure of another request as its reason, except for 'outcome-unknown', which
 * applies only to the other request's command.
 */
function unsentReplyAfter(failure: Reply | null): Reply {
  if (failure === null) return unsentReply
  if (problemOf(failure)?.code !== 'outcome-unknown') return failure
  return { ...unsentReply, url: failure.url, error: new Error('an earlier request to this node failed, so this request was not sent') }
}
