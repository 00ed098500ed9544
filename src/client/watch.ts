/**
 * Defines `watch`, which returns the results of a live query as an async iterable. The stream is read independently of
 * the consumer, and only the newest result is kept.
 */
import { ioTimeout } from '../std/async/io-timeout.ts'
import { Wakeup } from '../std/async/wakeup.ts'
import { watchRequestOf } from './client.ts'
import type { CallOptions, WatchOptions } from './types.ts'
import { WatchLoop, type WatchRequest } from './watch-loop.ts'

/** A command does not match this type, because its `id` option is a string. */
type AnyQueryCall = (input: never, options: CallOptions & { readonly id: null }) => Promise<unknown>

/**
 * Yields the result of a query that has a `key`, and then a new result whenever the result changes.
 *
 * ```ts
 * for await (const seats of watch(client.query.seat.map, { event: 'jazz' })) draw(seats)
 * ```
 *
 * The watch connects when the loop starts, and reconnects by itself. A slow loop gets the newest result. `break`,
 * `return()` and the signal close the connection, and end the loop without an error.
 *
 * Throws 'option-invalid', 'option-unknown' or 'parameter-invalid'. The loop throws a `ClientError` if the request is
 * refused permanently, or if the first result does not arrive within `timeoutMs`.
 */
export function watch<Query extends AnyQueryCall>(
  query: Query,
  input: Parameters<Query>[0],
  options: WatchOptions = {},
): AsyncGenerator<Awaited<ReturnType<Query>>, void, undefined> {
  const controller = new AbortController()
  const results = newestResults<Awaited<ReturnType<Query>>>(watchRequestOf(query, input, options), controller, options.signal)
  // A generator queues `return` and `throw` behind a pending `next`, which may wait forever. So end that wait first.
  for (const method of ['return', 'throw'] as const) {
    const finish = results[method].bind(results)
    results[method] = (value: undefined) => {
      controller.abort()
      return finish(value)
    }
  }
  return results
}

async function* newestResults<Result>(
  request: WatchRequest,
  controller: AbortController,
  callerSignal: AbortSignal | undefined,
): AsyncGenerator<Result, void, undefined> {
  if (callerSignal?.aborted === true) return
  const { signal } = controller
  const stop = (): void => controller.abort()
  const errors: unknown[] = []
  const fail = (error: unknown): void => {
    if (!signal.aborted) errors.push(error)
    stop()
  }
  const wakeup = new Wakeup()
  const loop = new WatchLoop(request, signal, () => wakeup.wake())
  const cancelTimeout = ioTimeout(request.timeoutMs, () => fail(loop.timeoutError()))
  callerSignal?.addEventListener('abort', stop)
  loop.run().catch(fail)
  try {
    let yielded: string | undefined
    while (!signal.aborted) {
      const { newest } = loop
      if (newest === null || newest.text === yielded) {
        await wakeup.wait({ signal })
        continue
      }
      cancelTimeout()
      yielded = newest.text
      yield newest.value as Result
    }
    if (errors.length > 0 && !callerSignal?.aborted) throw errors[0]
  } finally {
    cancelTimeout()
    callerSignal?.removeEventListener('abort', stop)
  }
}
