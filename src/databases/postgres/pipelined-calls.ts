/** The statements of several calls, which wait to be sent as one message. Each call gets the results of its own statements. */
import { failedParts, noResult, type Part, type Result } from '../../connections/postgres/pipeline.ts'
import { type Deferred, deferred } from '../../std/async/deferred.ts'

interface Call {
  readonly parts: readonly Part[]
  readonly answer: Deferred<Result[]>
}

export class SharedMessage {
  readonly #calls: Call[] = []

  get parts(): Part[] {
    return this.#calls.flatMap(({ parts }) => parts)
  }

  add(parts: readonly Part[]): Promise<Result[]> {
    const call: Call = { parts: parts.map((part) => ({ doing: 'statement', ...part })), answer: deferred() }
    this.#calls.push(call)
    return call.answer.promise
  }

  /** `results` begins with the result of the first call. */
  resolve(results: readonly Result[]): void {
    let next = 0
    for (const { parts, answer } of this.#calls) answer.resolve(parts.map(() => results[next++] ?? noResult))
  }

  /** Rejects the call whose statement has caused this error, if there is one. Its batch then notes that call as the first failure. */
  rejectCulprit(error: unknown): void {
    const failed = failedParts.get((error as Error).cause as object)
    this.#calls.find(({ parts }) => failed !== undefined && parts.includes(failed))?.answer.reject(error)
  }

  rejectAll(error: unknown): void {
    this.rejectCulprit(error)
    for (const { answer } of this.#calls) answer.reject(error)
  }
}
