/**
 * All access to an etcd cluster goes through this connection. Requests go to one member, initially the first in the
 * URL. If that member fails, has no leader or does not respond, requests go to the next member.
 *
 * Invariants:
 * - A call finishes within `timeoutMs`, with either a response or a `HeadraceError`.
 * - A request without a response is resent, because a request to a leader that has died never gets a response. Each
 *   request must therefore use comparisons that make it safe to apply twice or late.
 * - A late response to an earlier attempt is still accepted, because the retry may fail only because the earlier
 *   attempt was applied.
 * - A watch runs on the member that receives the requests, because only requests can detect that a member has stopped
 *   responding.
 * - An error states whether the call may have been applied (see `mayBeApplied` in `errors.ts`).
 */
import { checkBounds, numberOption } from '../../std/options/bounds.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { retry } from '../../std/async/retry.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { Semaphore } from '../../std/async/semaphore.ts'
import { isInstance } from '../../std/errors/thrown-values.ts'
import { timedOut, withTimeout } from '../../std/async/timeout.ts'
import { Channel, type Stream } from './channel.ts'
import { Failure, connectionLostFailure, timeoutFailure } from './errors.ts'
import { type Request, type WatchResponse, watchKey } from './requests.ts'
import { type Cluster, type Member, parseUrl } from './url.ts'

export interface EtcdConnectionOptions {
  /**
   * The URL of the cluster, in the form `etcd://user:password@host:port,host:port`, with optional TLS parameters.
   * Default: 'etcd://127.0.0.1:2379'.
   */
  readonly url?: string | undefined
  /**
   * The prefix of every key in etcd. It must have 1 to 64 characters, which may be letters, digits, `/`, `:`, `_`, `.`
   * or `-`. Default: 'headrace/'.
   */
  readonly prefix?: string | undefined
  /** The timeout of one request, including its retries on other members of the etcd cluster, in milliseconds. Default: 5000. */
  readonly timeoutMs?: number | undefined
}

export const etcdConnectionOptions = ['url', 'prefix', 'timeoutMs']

const boundTable = { timeoutMs: numberOption(5_000, 10, 60_000, 'Timeout of one request.') }

/** The maximum number of calls in flight, and the maximum number of calls queued behind them. */
const callsMax = 128
const waitingMax = 50_000
/**
 * How long the first attempt of a call waits for a response. The timeout doubles after each attempt that times out, and
 * starts higher if the previous response was slow.
 */
const firstAttemptMs = 1_000
const retryBaseMs = 10
const retryMaxMs = 200

export interface CallResult<Response> {
  readonly response: Response
  /** True if another attempt of this call got no response. That attempt may have been applied, or may still be applied later. */
  readonly wasRetried: boolean
}

type Send<T> = (channel: Channel, token: string | null) => Promise<T>

interface Attempts<Result> {
  readonly deadline: number
  /** True once the call has finished. An attempt that fails later is not retried. */
  isDone: boolean
  /** Release the channels that are kept open because a timed-out attempt may still get a response. */
  readonly releases: (() => void)[]
  /** Receives the late response to an attempt that timed out. Null if the call cannot use a late response. */
  readonly onLateResponse: ((response: Result) => void) | null
  nextTimeoutMs: number
  /** The indexes of the members that could not be reached. Once it contains all members, the call fails immediately. */
  readonly unreachable: Set<number>
  hasLostResponse: boolean
  mayBeApplied: boolean
  /** The most informative failure so far, which is reported to the caller if the call fails. */
  bestFailure: Failure | null
}

/** Connects on the first call. Throws if the options are invalid. */
export function etcdConnection(options: EtcdConnectionOptions): EtcdConnection {
  const { url = 'etcd://127.0.0.1:2379', prefix = 'headrace/' } = options
  if (typeof prefix !== 'string' || !/^[\w/:.-]{1,64}$/.test(prefix))
    throw new HeadraceError('option-invalid', 'prefix must be 1 to 64 letters, digits, slashes, colons, dots, dashes or underscores.', {
      details: { option: 'prefix' },
    })
  return new EtcdConnection(parseUrl(url), prefix, checkBounds(boundTable, options).timeoutMs)
}

const notSentError = (message: string): HeadraceError =>
  new HeadraceError('engine-unavailable', message, { details: { unanswered: false, mayBeApplied: false } })

const closed = { reason: 'closed', error: () => notSentError('The connection to etcd is closed.') }

const callEndedError = new Error('The call has ended.')

export class EtcdConnection {
  readonly prefix: string
  readonly timeoutMs: number
  readonly #cluster: Cluster
  readonly #lifetime = new Lifetime(closed.error)
  readonly #semaphore = new Semaphore(callsMax)
  /** Indexed by the member's position in the URL. */
  readonly #channels: (Channel | undefined)[] = []
  /** Maps the cancel function of each active watch to the channel that the watch uses. */
  readonly #watches = new Map<() => void, Channel>()
  #memberIndex = 0
  #responseMs = 0

  constructor(cluster: Cluster, prefix: string, timeoutMs: number) {
    this.#cluster = cluster
    this.prefix = prefix
    this.timeoutMs = timeoutMs
  }

  get signal(): AbortSignal {
    return this.#lifetime.signal
  }

  /** Creates another connection to the same cluster, which starts with the current member. */
  duplicate(): EtcdConnection {
    const duplicate = new EtcdConnection(this.#cluster, this.prefix, this.timeoutMs)
    duplicate.#memberIndex = this.#memberIndex
    return duplicate
  }

  /** `operation` describes the request in error messages, such as 'taking a lock'. */
  async call<Response>(operation: string, request: Request<Response>): Promise<Response> {
    return (await this.write(operation, request)).response
  }

  /** Like `call`, but also reports whether the request may have reached etcd more than once. */
  write<Response>(operation: string, request: Request<Response>): Promise<CallResult<Response>> {
    return this.#run(operation, 'any', (channel, token) => channel.request(request, token))
  }

  /**
   * Watches a key, and resolves when etcd has created the watch. `onResponse` receives every response, including the
   * first. The watch ends if its member fails or the connection switches to another member.
   */
  async watch(operation: string, key: string, after: bigint, onResponse: (response: WatchResponse) => void): Promise<Stream> {
    const watched = await this.#run(operation, 'last', async (channel, token) => {
      const first = Promise.withResolvers<Failure | null>()
      const stream = channel.listen(watchKey(key, after), token, (response) => {
        const isRefused = response.ended !== null && !response.isCompacted
        first.resolve(isRefused ? channel.refusal(response.ended) : null)
        if (!isRefused) onResponse(response)
        if (response.ended !== null) stream.cancel()
      })
      const ended = stream.ended.then((failure) => {
        first.resolve(failure ?? connectionLostFailure(channel.where))
        return failure
      })
      const failure = await first.promise
      if (failure !== null) throw failure
      this.#watches.set(stream.cancel, channel)
      detach(ended.then(() => this.#watches.delete(stream.cancel)))
      return { ...stream, ended }
    })
    this.#cancelStaleWatches()
    return watched.response
  }

  /** Aborts the calls in flight and closes the connection, without waiting for any server. */
  close(): Promise<void> {
    return this.#lifetime.close()
  }

  /**
   * `acceptFrom` selects the attempts whose response is accepted. A watch needs the last attempt, because it is useless
   * on a channel that was retired after a timeout.
   */
  #run<Response>(operation: string, acceptFrom: 'any' | 'last', send: Send<Response>): Promise<CallResult<Response>> {
    return this.#lifetime.call(async () => {
      const deadline = performance.now() + this.timeoutMs
      const mustWait = this.#semaphore.acquired >= callsMax
      if (this.#semaphore.waiting >= waitingMax)
        throw notSentError(`${waitingMax} calls are already queued for etcd, so the call for ${operation} was refused.`)
      // Waiting for the semaphore needs no separate timeout, because every call ahead in the queue has an earlier deadline.
      return this.#semaphore.use(() => {
        // Do not send a queued call that has almost no time left. Its timeout would make a busy member appear unresponsive.
        if (!mustWait || deadline - performance.now() >= Math.min(firstAttemptMs, this.timeoutMs) / 2)
          return this.#sendWithRetries(operation, acceptFrom, send, deadline)
        throw notSentError(
          `${callsMax} earlier calls kept etcd busy for ${this.timeoutMs} ms (timeoutMs), so the call for ${operation} was not sent.`,
        )
      })
    })
  }

  async #sendWithRetries<Response>(
    operation: string,
    acceptFrom: 'any' | 'last',
    send: Send<Response>,
    deadline: number,
  ): Promise<CallResult<Response>> {
    const first = Promise.withResolvers<Response>()
    const attempts: Attempts<Response> = {
      deadline,
      isDone: false,
      releases: [],
      onLateResponse: acceptFrom === 'any' ? first.resolve : null,
      nextTimeoutMs: Math.max(firstAttemptMs, Math.min(2 * this.#responseMs, this.timeoutMs / 2)),
      unreachable: new Set(),
      hasLostResponse: false,
      mayBeApplied: false,
      bestFailure: null,
    }
    const shouldRetry = (failure: unknown): boolean =>
      !attempts.isDone && isInstance(failure, Failure) && failure.isRetryable && attempts.unreachable.size < this.#cluster.members.length
    const retryOptions = {
      shouldRetry,
      signal: this.#lifetime.signal,
      maxElapsedMs: deadline - performance.now(),
      baseMs: retryBaseMs,
      maxMs: retryMaxMs,
    }
    detach(retry(() => this.#attempt(send, attempts), retryOptions).then(first.resolve, first.reject))
    try {
      const response = await first.promise
      return { response, wasRetried: attempts.hasLostResponse }
    } catch (thrown) {
      if (!this.#lifetime.isClosed && !isInstance(thrown, Failure)) throw thrown
      const { reason, error } = this.#lifetime.isClosed || attempts.bestFailure === null ? closed : attempts.bestFailure
      const { code, message, details } = error(operation)
      const { hasLostResponse, mayBeApplied } = attempts
      throw new HeadraceError(code, message, { details: { ...details, reason, unanswered: hasLostResponse, mayBeApplied } })
    } finally {
      attempts.isDone = true
      for (const release of attempts.releases) release()
    }
  }

  async #attempt<Response>(send: Send<Response>, attempts: Attempts<Response>): Promise<Response> {
    this.#lifetime.throwIfClosed()
    const memberIndex = this.#memberIndex
    const channel = this.#channelAt(memberIndex)
    const leftMs = attempts.deadline - performance.now()
    if (leftMs <= 0) {
      attempts.bestFailure ??= timeoutFailure(channel.where, this.timeoutMs)
      throw attempts.bestFailure
    }
    let isSent = false
    const release = channel.retain()
    try {
      const pending = channel.withToken(async (token) => {
        if (attempts.isDone) throw callEndedError
        isSent = true
        const sentAt = performance.now()
        const response = await send(channel, token)
        this.#responseMs = performance.now() - sentAt
        return response
      })
      const response = await withTimeout(pending, Math.min(attempts.nextTimeoutMs, leftMs))
      if (response !== timedOut) return response
      if (isSent && !attempts.isDone && attempts.onLateResponse !== null) {
        attempts.releases.push(channel.retain())
        detach(pending.then(attempts.onLateResponse, () => {}))
      }
      attempts.nextTimeoutMs *= 2
      channel.retire()
      throw timeoutFailure(channel.where, this.timeoutMs)
    } catch (failure) {
      if (!isInstance(failure, Failure)) throw failure
      recordFailure(attempts, failure, memberIndex, isSent)
      if (failure.isRetryable && failure.reason !== 'token-expired' && this.#memberIndex === memberIndex) {
        this.#memberIndex = (memberIndex + 1) % this.#cluster.members.length
        this.#cancelStaleWatches()
      }
      throw failure
    } finally {
      release()
    }
  }

  #cancelStaleWatches(): void {
    for (const [cancel, channel] of this.#watches) if (channel !== this.#channels[this.#memberIndex]) cancel()
  }

  #channelAt(memberIndex: number): Channel {
    const known = this.#channels[memberIndex]
    if (known?.isRetired === false) return known
    const channel = new Channel(this.#cluster.members[memberIndex] as Member, this.#cluster.account, this.#lifetime)
    this.#channels[memberIndex] = channel
    return channel
  }
}

function recordFailure<Response>(attempts: Attempts<Response>, failure: Failure, memberIndex: number, isSent: boolean): void {
  attempts.hasLostResponse ||= isSent && failure.reason === 'unanswered'
  attempts.mayBeApplied ||= isSent && failure.mayBeApplied
  if (failure.reason === 'unreachable') attempts.unreachable.add(memberIndex)
  else attempts.unreachable.delete(memberIndex)
  if (failure.weight >= (attempts.bestFailure?.weight ?? 0)) attempts.bestFailure = failure
}
