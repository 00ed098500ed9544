/**
 * The one way to an etcd cluster. Requests go to one member, the first of the url, until
 * that member fails, has no leader or keeps silent; then they go to the next.
 *
 * What must hold:
 * - A call ends within `timeoutMs`, with its answer or an error of the table.
 * - A request is sent again when its answer is missing: a request to a leader that has
 *   died is answered by nobody. So each request must be one that may be applied twice,
 *   or late, by what it compares. The answer to an earlier try still counts: its repeat may
 *   fail only because that try was applied.
 * - A watch is on the member that gets the requests, since only they notice its silence.
 * - An error tells whether the call may have been applied (`mayBeApplied` of `errors.ts`).
 */
import { checkBounds, numberOption } from '../../std/options/bounds.ts'
import { deferred } from '../../std/async/deferred.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { retry } from '../../std/async/retry.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { Semaphore } from '../../std/async/semaphore.ts'
import { isInstance } from '../../std/errors/thrown.ts'
import { timedOut, withTimeout } from '../../std/async/timeout.ts'
import { Channel, type Stream } from './channel.ts'
import { Failure, connectionLostFailure, timeoutFailure } from './errors.ts'
import { type Request, type WatchResponse, watchKey } from './requests.ts'
import { type Cluster, type Member, parseUrl } from './url.ts'

export interface EtcdConnectionOptions {
  /** `etcd://user:password@host:port,host:port`, with the parameters of TLS. Default: 'etcd://127.0.0.1:2379'. */
  readonly url?: string | undefined
  /** Starts every key: 1 to 64 of letters, digits, `/`, `:`, `_`, `.`, `-`. Default: 'headrace/'. */
  readonly prefix?: string | undefined
  /** Longest time of one request, with its tries at other members, in milliseconds. Default: 5000. */
  readonly timeoutMs?: number | undefined
}

export const etcdConnectionOptions = ['url', 'prefix', 'timeoutMs']

const boundTable = { timeoutMs: numberOption(5_000, 10, 60_000, 'Timeout of one request.') }

/** Requests on their way at once, and those that wait for their turn. */
const callsMax = 128
const waitingMax = 50_000
/** How long the first try waits for its answer. Each silence doubles it. After a slow answer it begins higher. */
const firstAttemptMs = 1_000
const retryBaseMs = 10
const retryMaxMs = 200

export interface CallResult<Response> {
  readonly response: Response
  /** Another try had no answer: it may have been applied, or may still be. */
  readonly wasRetried: boolean
}

type Send<T> = (channel: Channel, token: string | null) => Promise<T>

/** What the tries of one call have found so far. */
interface Attempts<Result> {
  readonly deadline: number
  /** The call has ended; a try that is still on its way is the last. */
  isDone: boolean
  /** Leave the channels on which a late answer may come. */
  readonly releases: (() => void)[]
  /** Takes the answer to a try that was given up; null when that is worth nothing. */
  readonly onLateResponse: ((response: Result) => void) | null
  /** How long the next one waits for its answer. */
  nextTimeoutMs: number
  /** Places of members. When it has them all, the call fails at once. */
  readonly unreachable: Set<number>
  hasLostResponse: boolean
  mayBeApplied: boolean
  /** The failure that tells the caller most. */
  bestFailure: Failure | null
}

/** Connects with the first call. Throws what is wrong with the options. */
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

/** Ends a try that has waited for its channel while another was answered. */
const callEndedError = new Error('The call is over.')

export class EtcdConnection {
  readonly prefix: string
  readonly timeoutMs: number
  readonly #cluster: Cluster
  readonly #lifetime = new Lifetime(closed.error)
  readonly #semaphore = new Semaphore(callsMax)
  /** By the place of the member in the url. */
  readonly #channels: (Channel | undefined)[] = []
  /** What ends each watch, and its channel. */
  readonly #watches = new Map<() => void, Channel>()
  #memberIndex = 0
  /** How long the last answer took. */
  #responseMs = 0

  constructor(cluster: Cluster, prefix: string, timeoutMs: number) {
    this.#cluster = cluster
    this.prefix = prefix
    this.timeoutMs = timeoutMs
  }

  /** Aborts at `close()`. */
  get signal(): AbortSignal {
    return this.#lifetime.signal
  }

  /** Another connection to the same cluster, which begins at the member that serves this one. */
  duplicate(): EtcdConnection {
    const duplicate = new EtcdConnection(this.#cluster, this.prefix, this.timeoutMs)
    duplicate.#memberIndex = this.#memberIndex
    return duplicate
  }

  /** `operation` is the work in words, for errors: 'taking a lock'. */
  async call<Response>(operation: string, request: Request<Response>): Promise<Response> {
    return (await this.write(operation, request)).response
  }

  /** As `call`, for a caller that must know whether the request was sent more than once. */
  write<Response>(operation: string, request: Request<Response>): Promise<CallResult<Response>> {
    return this.#run(operation, 'any', (channel, token) => channel.request(request, token))
  }

  /** Resolves when etcd has set the watch up. `onResponse` gets every answer, also the first. The watch ends when its member fails or is left. */
  async watch(operation: string, key: string, after: bigint, onResponse: (response: WatchResponse) => void): Promise<Stream> {
    const watched = await this.#run(operation, 'last', async (channel, token) => {
      const first = deferred<Failure | null>()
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

  /** Ends the calls under way, and waits for no server. */
  close(): Promise<void> {
    return this.#lifetime.close()
  }

  /** `acceptFrom`: the tries whose answer counts. A watch is of no use on a channel that was retired for its silence. */
  #run<Response>(operation: string, acceptFrom: 'any' | 'last', send: Send<Response>): Promise<CallResult<Response>> {
    return this.#lifetime.call(async () => {
      const deadline = performance.now() + this.timeoutMs
      const mustWait = this.#semaphore.acquired >= callsMax
      if (this.#semaphore.waiting >= waitingMax)
        throw notSentError(`${waitingMax} calls are already queued for etcd, so the call for ${operation} was refused.`)
      // The wait for a turn needs no limit of its own: that of each call in front comes earlier.
      return this.#semaphore.use(() => {
        // A try with almost no time would take a member for silent that is only busy.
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
    const first = deferred<Response>()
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
