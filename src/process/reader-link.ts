/**
 * The owner's link to the reader process or to the authenticator process. It works like the link from an edge to the
 * owner, but carries only queries, `identify` checks, metrics and advice on indexes.
 */
import { connect } from 'node:net'
import type { QueryLoader, QueryMessage } from '../link/contract.ts'
import type { Sender } from '../app/identify-caller.ts'
import { LinkClient } from '../link/client.ts'
import { type Finding, runProbe } from '../link/doctor-report-contract.ts'
import { ioTimeout } from '../std/async/io-timeout.ts'
import type { ErrorCode } from '../std/errors/error-table.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { errorMessage } from '../std/errors/thrown-values.ts'
import { withTimeout } from '../std/async/timeout.ts'

/** The owner applies its own limit, `queriesMax`, before a query gets here. The size counts characters. */
const waitingMax = 1_000_000
const waitingUnitsMax = 256 * 1024 * 1024
/** The maximum time for which queries wait while no reader process is available. */
const unavailableMsMax = 10_000
/**
 * A request fails after this many processes have exited while handling it. They run nothing else, so the request may be
 * the cause.
 */
const requestAttemptsMax = { ask: 2, identify: 2 }

/** A scrape waits only briefly, because a query may be blocking the reader's event loop. */
const metricsWaitMsMax = 400

const findingsWaitMsMax = 2_000

/** The error codes with which an `identify` check can fail. These errors are passed on unchanged. */
const identifyErrorCodes: ReadonlySet<ErrorCode> = new Set(['caller-unknown', 'caller-refused', 'identify-failed'])

export class ReaderLink implements QueryLoader {
  readonly #path: string
  /** Created on the first request, because the process exists only if the app needs it. */
  #client: LinkClient | null = null
  #lastMetrics = '[]'
  #pendingMetrics: Promise<string> | null = null

  constructor(path: string) {
    this.#path = path
  }

  async load(message: QueryMessage, timeoutMs: number): Promise<string> {
    const timeout = new AbortController()
    const cancelTimeout = ioTimeout(timeoutMs, () => timeout.abort())
    try {
      return await this.#link().ask(message, timeout.signal)
    } catch (error) {
      if (!timeout.signal.aborted) throw error
      throw new HeadraceError(
        'query-timeout',
        `The query '${message.query}' did not finish within ${timeoutMs} ms. Make it cheaper, or raise its timeoutMs.`,
      )
    } finally {
      cancelTimeout()
    }
  }

  /** Throws the errors of `identifyCaller`, and 'identify-failed' if the authenticator exits or hangs during the request. */
  async identify(headers: Readonly<Record<string, string>>, timeoutMs: number): Promise<Sender> {
    const timeout = new AbortController()
    const cancelTimeout = ioTimeout(timeoutMs, () => timeout.abort())
    try {
      return await this.#link().identify(headers, timeout.signal)
    } catch (error) {
      if (HeadraceError.is(error) && identifyErrorCodes.has(error.code)) throw error
      const why = timeout.signal.aborted ? `did not finish within ${timeoutMs} ms (queryTimeoutMs)` : `got no reply: ${errorMessage(error)}`
      throw new HeadraceError('identify-failed', `The check of identify ${why}.`, { cause: error, retryAfterMs: 1_000 })
    } finally {
      cancelTimeout()
    }
  }

  /**
   * Returns a JSON list. While the process is busy, returns the previous list, so that sums over processes do not drop.
   * Never rejects.
   */
  async metrics(): Promise<string> {
    this.#pendingMetrics ??= this.#link()
      .operations.metrics()
      .catch(() => '[]')
      .then((metrics) => {
        this.#pendingMetrics = null
        this.#lastMetrics = metrics
        return metrics
      })
    return withTimeout(this.#pendingMetrics, metricsWaitMsMax, () => this.#lastMetrics)
  }

  async indexFindings(): Promise<Finding[]> {
    const result = await runProbe(async () => this.#client?.operations.troubles(), findingsWaitMsMax)
    return 'answer' in result ? (result.answer ?? []) : []
  }

  #link(): LinkClient {
    this.#client ??= new LinkClient({
      connect: () => connect(this.#path),
      unavailableMsMax,
      waitingMax,
      waitingUnitsMax,
      expectsOwner: true,
      requestAttemptsMax,
    })
    return this.#client
  }
}
