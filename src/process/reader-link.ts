/** The owner's link to the reader or to the authenticator. It is like the link of an edge, but carries only queries, checks and metrics. */
import { connect } from 'node:net'
import type { QueryLoader, QueryMessage, Sender } from '../link/contract.ts'
import { LinkClient } from '../link/client.ts'
import { answerLimit } from '../std/async/io-timeout.ts'
import type { ErrorCode } from '../std/errors/error-table.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { errorMessage } from '../std/errors/thrown.ts'
import { within } from '../std/async/timeout.ts'

/** Queries of the owner that wait for the reader, and their characters. The owner bounds them before: `queriesMax`. */
const waitingMax = 1_000_000
const waitingUnitsMax = 256 * 1024 * 1024
/** Longest time without a reader for which queries wait, in milliseconds. */
const awayMsMax = 10_000
/** Readers that may end while they have one question: nothing else runs there. */
const requestTriesMax = { ask: 2, identify: 2 }

/** Longest wait of a scrape for the metrics of the reader, in milliseconds: a query may have its thread. */
const figuresMsMax = 400

/** What a check may answer instead of a caller. */
const answers: ReadonlySet<ErrorCode> = new Set(['caller-unknown', 'caller-refused', 'identify-failed'])

export class ReaderLink implements QueryLoader {
  readonly #path: string
  /** Opened by the first request, because the process exists only if the app needs it. */
  #client: LinkClient | null = null
  #figures = '[]'
  #asking: Promise<string> | null = null

  constructor(path: string) {
    this.#path = path
  }

  async load(message: QueryMessage, timeoutMs: number): Promise<string> {
    const late = new AbortController()
    const endLimit = answerLimit(timeoutMs, () => late.abort())
    try {
      return await this.#link().ask(message, late.signal)
    } catch (error) {
      if (!late.signal.aborted) throw error
      throw new HeadraceError('query-timeout', `The query '${message.query}' did not finish within ${timeoutMs} ms.`)
    } finally {
      endLimit()
    }
  }

  /** Throws as `identified` does, also when the authenticator ends or hangs while it is asked. */
  async identify(headers: Readonly<Record<string, string>>, timeoutMs: number): Promise<Sender> {
    const late = new AbortController()
    const endLimit = answerLimit(timeoutMs, () => late.abort())
    try {
      return await this.#link().identify(headers, late.signal)
    } catch (error) {
      if (HeadraceError.is(error) && answers.has(error.code)) throw error
      const why = late.signal.aborted ? `did not finish within ${timeoutMs} ms` : `got no reply: ${errorMessage(error)}`
      throw new HeadraceError('identify-failed', `The check of identify ${why}.`, { cause: error, retryAfterMs: 1_000 })
    } finally {
      endLimit()
    }
  }

  /** The metrics of its process, as a JSON list: the last ones while it is busy, so that no sum falls. Never rejects. */
  async figures(): Promise<string> {
    this.#asking ??= this.#link()
      .operations.metrics()
      .catch(() => '[]')
      .then((figures) => {
        this.#asking = null
        this.#figures = figures
        return figures
      })
    return within(this.#asking, figuresMsMax, () => this.#figures)
  }

  #link(): LinkClient {
    this.#client ??= new LinkClient({
      connect: () => connect(this.#path),
      awayMsMax,
      waitingMax,
      waitingUnitsMax,
      expected: true,
      requestTriesMax,
    })
    return this.#client
  }
}
