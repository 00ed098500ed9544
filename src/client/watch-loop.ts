/**
 * Keeps one stream of a watched query open, and reconnects when the stream ends.
 *
 * The loop works in rounds. A round makes one attempt on each usable node, in quick succession. The next round starts
 * after the delay that the server has requested, or after a backoff if that is longer. A result resets the backoff.
 *
 * An attempt uses a shared stream. If that does not work, for example because a proxy does not pass its URL, one attempt
 * uses a stream of its own. Only a refusal by Headrace at the query's own URL ends the loop.
 */
import { backoffMs, pause } from '../std/async/backoff.ts'
import { errorMessage, isInstance } from '../std/errors/thrown-values.ts'
import { ClientError } from './error.ts'
import type { Node, NodeSelector } from './node-selector.ts'
import { isFromHeadrace, problemOf } from './problem-document.ts'
import type { QueryParameters } from './query-parameters.ts'
import { isRetryableStatus } from './retry-loop.ts'
import { type Call, queryErrorOf, queryPathOf, readRefusal, schemaErrorCodes } from './send-and-wait.ts'
import type { SharedStreams } from './shared-streams.ts'
import type { Reply } from './single-request.ts'
import { readStream, type StreamEnd, type WatchResult } from './watch-stream.ts'

export interface WatchRequest {
  readonly name: string
  readonly parameters: QueryParameters
  readonly timeoutMs: number
  readonly nodes: NodeSelector
  readonly shared: SharedStreams
  readonly signal: AbortSignal | undefined
  readonly whileHidden: boolean
  /** Resolves the headers for one attempt. */
  readonly prepareCall: (signal: AbortSignal) => Promise<Call>
  readonly onError: ((error: ClientError) => void) | undefined
}

interface LoopListener {
  onResult(result: WatchResult): void
  /** Receives each error after which the loop reconnects. */
  onError(error: ClientError): void
}

const backoffMsMin = 250
const backoffMsMax = 10_000
const retryMsMax = 300_000
/** The share of the delay before an attempt on another node. It still spreads the watchers of a stopped node. */
const failoverShare = 0.1
/** The timeout of an attempt if there are several nodes. It doubles each time it expires, because the query may be slow. */
const attemptMsMin = 2_000
/** The longest timeout of an attempt, unless `timeoutMs` is longer. */
const attemptMsMax = 20_000
/** After this many shared streams in a row have broken without a result, the next attempt has a stream of its own. */
const sharedFailuresMax = 2

export class WatchLoop {
  #newest: WatchResult | null
  readonly #request: WatchRequest
  readonly #signal: AbortSignal
  readonly #listener: LoopListener
  /** The error with which the schema refused the exact input. The input is then sent as strings, as in `sendQuery`. */
  #schemaError: ClientError | null = null
  /** The nodes that this round has used. */
  #used: Node[] = []
  #rounds = 0
  #timeouts = 0
  #sharedFailures = 0

  constructor(request: WatchRequest, signal: AbortSignal, newest: WatchResult | null, listener: LoopListener) {
    this.#request = request
    this.#signal = signal
    this.#newest = newest
    this.#listener = listener
  }

  /** Resolves when the signal aborts. Rejects after a permanent error. */
  async run(): Promise<void> {
    const { nodes } = this.#request
    const signal = this.#signal
    while (!signal.aborted) {
      let retryMs = 0
      const delayMs = (): number => Math.max(retryMs, backoffMs(this.#rounds, backoffMsMin, backoffMsMax))
      this.#used = []
      let node = await nodes.acquire(Number.POSITIVE_INFINITY, signal)
      while (node !== null) {
        const end = await this.#attempt(node)
        if (end?.isDeclined === true) {
          node = await nodes.acquire(Number.POSITIVE_INFINITY, signal)
          continue
        }
        retryMs = Math.min(end?.retryAfterMs ?? retryMs, retryMsMax)
        if (end === null || end.isPoll === true || this.#used.length === nodes.count) break
        await pause(delayMs() * failoverShare, signal)
        // Do not wait for a node that is cooling down, because a node that this round has used may recover first.
        node = signal.aborted ? null : await nodes.acquire(0, signal, this.#used)
      }
      await pause(delayMs(), signal)
      this.#rounds += 1
    }
  }

  /** Returns null if no request was sent, or if the signal has aborted. */
  async #attempt(node: Node): Promise<StreamEnd | null> {
    const { name, nodes, prepareCall } = this.#request
    let call: Call
    try {
      call = await prepareCall(this.#signal)
      if (this.#signal.aborted) throw this.#signal.reason
    } catch (cause) {
      nodes.recordAbandoned(node, 0)
      if (this.#signal.aborted) return null
      if (this.#newest === null) throw cause
      // The outage that broke the stream may also prevent the refresh of a token.
      this.#listener.onError(new ClientError('option-invalid', `${name}: the headers function failed: ${errorMessage(cause)}`, { cause }))
      return null
    }
    const end = await this.#read(node, call)
    if (this.#signal.aborted) return null
    if (end.isDeclined !== true) this.#throwOrReport(call, end)
    return end
  }

  async #read(node: Node, call: Call): Promise<StreamEnd> {
    const { name, nodes, shared, parameters, timeoutMs } = this.#request
    const path = queryPathOf(name, (this.#schemaError === null ? null : parameters.asText) ?? parameters.exact)
    const longestMs = Math.max(timeoutMs, attemptMsMax)
    const limitMs = nodes.count === 1 ? longestMs : Math.min(longestMs, Math.min(attemptMsMin, timeoutMs / 2) * 2 ** this.#timeouts)
    const sentAt = performance.now()
    const attempt = { ...call, timeoutMs: limitMs }
    let hasResult = false
    const onResult = (result: WatchResult): void => {
      if (!hasResult) nodes.recordSuccess(node, performance.now() - sentAt)
      hasResult = true
      this.#newest = result
      if (!this.#signal.aborted) this.#listener.onResult(result)
    }
    const isShared = this.#sharedFailures < sharedFailuresMax
    const end = await (isShared
      ? shared.read(node.url, path, attempt, this.#newest, onResult)
      : readStream(shared.fetch, node.url, path, attempt, onResult))
    if (end.isDeclined === true && end.isBroken !== true) this.#sharedFailures = sharedFailuresMax
    else if (hasResult || !isShared) this.#sharedFailures = 0
    else if (end.isBroken === true) this.#sharedFailures += 1
    if (hasResult) {
      this.#used = [node]
      this.#rounds = 0
      this.#timeouts = 0
      return end
    }
    if (end.isDeclined === true) {
      nodes.recordAbandoned(node, 0)
      return end
    }
    if (!this.#used.includes(node)) this.#used.push(node)
    if (end.timedOut === true) this.#timeouts += 1
    if (this.#signal.aborted || (end.timedOut === true && !node.isProbing)) nodes.recordAbandoned(node, performance.now() - sentAt)
    else if (end.status === 0 || (end.status >= 500 && problemOf(end) === null)) nodes.recordFailure(node, end)
    else nodes.recordRefusal(node, performance.now() - sentAt)
    return end
  }

  #throwOrReport(call: Call, end: Reply): void {
    const { exact, asText } = this.#request.parameters
    const error = isInstance(end.error, ClientError) ? end.error : queryErrorOf(call, exact, end)
    // Once the query has worked, any error of a node may pass.
    const mayPass = isRetryableStatus(end.status) || (this.#newest !== null && end.status >= 500)
    const isRefused = !mayPass && isFromHeadrace(end) && readRefusal(end) === 'refused'
    if (isRefused && asText !== null && schemaErrorCodes.has(error.code)) {
      if (this.#schemaError !== null) throw this.#schemaError
      this.#schemaError = error
    } else if (isRefused || (error === end.error && error.code === 'option-invalid')) throw error
    else this.#listener.onError(error)
  }
}
