/**
 * Defines `watch`, which returns the results of a live query as an async iterable and as a store. The stream is
 * read independently of the consumer, and only the newest result is kept.
 */
import { ioTimeout } from '../std/async/io-timeout.ts'
import { Wakeup } from '../std/async/wakeup.ts'
import { watchRequestOf } from './client.ts'
import { ClientError } from './error.ts'
import { whilePageIsUsed } from './page-state.ts'
import type { CallOptions, Watch, WatchOptions } from './types.ts'
import type { WatchRequest } from './watch-loop.ts'
import { firstSnapshot, WatchStore } from './watch-store.ts'
import type { WatchResult } from './watch-stream.ts'

/** A command does not match this type, because its `id` option is a string. */
type AnyQueryCall = (input: never, options: CallOptions & { readonly id: null }) => Promise<unknown>

/**
 * Yields the result of a live query, and then a new result whenever the result changes.
 *
 * ```ts
 * for await (const units of watch(client.query.stock.left, { sku: 'tea' })) {
 *   console.log(`${units} left`)
 *   if (units === 0) break
 * }
 * ```
 *
 * The watch connects when the loop starts or a listener subscribes, and reconnects by itself. It pauses while its page
 * is hidden. A slow loop gets the newest result. `break`, `return()` and the signal end the loop without an error.
 *
 * Throws 'option-invalid', 'option-unknown' or 'parameter-invalid'. The loop throws a `ClientError` if Headrace refuses
 * the request permanently, or if the first result does not arrive within `timeoutMs`.
 */
export function watch<Query extends AnyQueryCall>(
  query: Query,
  input: Parameters<Query>[0],
  options: WatchOptions = {},
): Watch<Awaited<ReturnType<Query>>> {
  const controller = new AbortController()
  const request = watchRequestOf(query, input, options)
  const store = new WatchStore<Awaited<ReturnType<Query>>>(request)
  const results = newestResults(request, store, controller)
  // A generator queues `return` and `throw` behind a pending `next`, which may wait forever. So end that wait first.
  for (const method of ['return', 'throw'] as const) {
    const finish = results[method].bind(results)
    results[method] = (value: undefined) => {
      controller.abort()
      return finish(value)
    }
  }
  return Object.assign(results, { subscribe: store.subscribe, getSnapshot: () => store.snapshot, getServerSnapshot: () => firstSnapshot })
}

async function* newestResults<Result>(
  { name, timeoutMs, whileHidden, signal: callerSignal }: WatchRequest,
  store: WatchStore<Result>,
  controller: AbortController,
): AsyncGenerator<Result, void, undefined> {
  const { signal } = controller
  const wakeup = new Wakeup()
  const waitingForFirst = new AbortController()
  let newest = null as WatchResult | null
  let failure: Error | undefined
  const end = (error: Error | undefined): void => {
    if (!signal.aborted) failure = error
    controller.abort()
  }
  const read = (): void => {
    if (store.snapshot.status === 'ended') end(store.snapshot.error)
    if (store.snapshot.status !== 'live') return
    newest = store.newest
    waitingForFirst.abort()
    wakeup.wake()
  }
  const timeOut = (): void => {
    const advice = 'A node may be down or slow, or a proxy or fetch may buffer the stream.'
    end(store.snapshot.error ?? new ClientError('node-unreachable', `${name}: no result arrived within ${timeoutMs} ms. ${advice}`))
  }
  whilePageIsUsed(waitingForFirst.signal, whileHidden, (inUse) => inUse.addEventListener('abort', ioTimeout(timeoutMs, timeOut)))
  const unsubscribe = store.subscribe(read)
  const stop = (): void => {
    waitingForFirst.abort()
    unsubscribe()
  }
  if (signal.aborted) stop()
  signal.addEventListener('abort', stop)
  read()
  let yielded: string | undefined
  while (!signal.aborted) {
    if (newest === null || newest.text === yielded) {
      await wakeup.wait({ signal })
      continue
    }
    yielded = newest.text
    yield newest.value as Result
  }
  if (failure !== undefined && callerSignal?.aborted !== true) throw failure
}
