/** The owner's link to the reader or to the authenticator. It is like the link of an edge, but carries only queries, checks and metrics. */
import { connect } from 'node:net'
import type { QueryLoader, QueryMessage, Sender } from '../link/contract.ts'
import { LinkClient } from '../link/client.ts'
import { ioTimeout } from '../std/async/io-timeout.ts'
import type { ErrorCode } from '../std/errors/error-table.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { errorMessage } from '../std/errors/thrown.ts'
import { withTimeout } from '../std/async/timeout.ts'

/** Queries of the owner that wait for the reader, and their characters. The owner bounds them before: `queriesMax`. */
const waitingMax = 1_000_000
const waitingUnitsMax = 256 * 1024 * 1024
/** Longest time without a reader for which queries wait, in milliseconds. */
const unavailableMsMax = 10_000
/** Readers that may end while they have one question: nothing else runs there. */
const requestAttemptsMax = { ask: 2, identify: 2 }

/** Longest wait of a scrape for the metrics of the reader, in milliseconds: a query may have its thread. */
const metricsWaitMsMax = 400

/** What a check may answer instead of a caller. */
const identifyErrorCodes: ReadonlySet<ErrorCode> = new Set(['caller-unknown', 'caller-refused', 'identify-failed'])

export class ReaderLink implements QueryLoader {
  readonly #path: string
  /** Opened by the first request, because the process exists only if the app needs it. */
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
      throw new HeadraceError('query-timeout', `The query '${message.query}' did not finish within ${timeoutMs} ms.`)
    } finally {
      cancelTimeout()
    }
  }

  /** Throws as `identifyCaller` does, also when the authenticator ends or hangs while it is asked. */
  async identify(headers: Readonly<Record<string, string>>, timeoutMs: number): Promise<Sender> {
    const timeout = new AbortController()
    const cancelTimeout = ioTimeout(timeoutMs, () => timeout.abort())
    try {
      return await this.#link().identify(headers, timeout.signal)
    } catch (error) {
      if (HeadraceError.is(error) && identifyErrorCodes.has(error.code)) throw error
      const why = timeout.signal.aborted ? `did not finish within ${timeoutMs} ms` : `got no reply: ${errorMessage(error)}`
      throw new HeadraceError('identify-failed', `The check of identify ${why}.`, { cause: error, retryAfterMs: 1_000 })
    } finally {
      cancelTimeout()
    }
  }

  /** The metrics of its process, as a JSON list: the last ones while it is busy, so that no sum falls. Never rejects. */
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
