/**
 * Collects the statements of several calls, so that they can be sent to the server in one message. Each call receives
 * the results of its own statements.
 */
import { failedStatements, noResult, type PipelineStatement, type Result } from '../../connections/postgres/pipeline.ts'

interface Call {
  readonly parts: readonly PipelineStatement[]
  readonly response: PromiseWithResolvers<Result[]>
}

export class PipelinedCalls {
  readonly #calls: Call[] = []

  get parts(): PipelineStatement[] {
    return this.#calls.flatMap(({ parts }) => parts)
  }

  add(parts: readonly PipelineStatement[]): Promise<Result[]> {
    const call: Call = { parts: parts.map((part) => ({ phase: 'statement', ...part })), response: Promise.withResolvers() }
    this.#calls.push(call)
    return call.response.promise
  }

  /** `results` must start with the result of the first call's first statement. */
  resolve(results: readonly Result[]): void {
    let next = 0
    for (const { parts, response } of this.#calls) response.resolve(parts.map(() => results[next++] ?? noResult))
  }

  /** Rejects the call whose statement caused the error, if any. The batch then records that call as its first failure. */
  rejectFailedCall(error: unknown): void {
    const failed = failedStatements.get((error as Error).cause as object)
    this.#calls.find(({ parts }) => failed !== undefined && parts.includes(failed))?.response.reject(error)
  }

  rejectAll(error: unknown): void {
    this.rejectFailedCall(error)
    for (const { response } of this.#calls) response.reject(error)
  }
}
