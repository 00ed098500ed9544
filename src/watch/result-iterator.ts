/**
 * The iterator that `app.watch` returns. It takes a result only while a call of `next` waits, so a slow loop gets the
 * newest result. It is not a generator, because `return` must end a `next` that is waiting.
 */
import type { QueryMessage } from '../link/contract.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import type { HeadraceError } from '../std/errors/errors.ts'
import type { Result, Watcher } from './contract.ts'
import type { Subscription, Subscriptions } from './subscriptions.ts'

const retryMs = 500
const done = { done: true, value: undefined } as const

export interface ResultIteratorOptions {
  readonly subscriptions: Subscriptions
  readonly message: QueryMessage
  /** The iteration ends when any of these signals aborts. */
  readonly signals: readonly (AbortSignal | undefined)[]
  /** Receives the first error of each interruption. */
  readonly onInterrupt: (error: HeadraceError) => void
}

export function iterateResults<Value>({
  subscriptions,
  message,
  signals,
  onInterrupt,
}: ResultIteratorOptions): AsyncIterableIterator<Value> {
  const lifetime = new Lifetime()
  const waiting: PromiseWithResolvers<IteratorResult<Value>>[] = []
  let subscription: Subscription | null = null
  let digest: string | null = null
  let isInterrupted = false
  /** The error that the next call of `next` throws. */
  let failure: HeadraceError | null = null

  const finish = (): void => {
    lifetime.end()
    subscription?.cancel()
    for (const signal of signals) signal?.removeEventListener('abort', finish)
    for (const call of waiting.splice(0)) {
      if (failure === null) call.resolve(done)
      else call.reject(failure)
      failure = null
    }
  }
  const subscribe = (): void => {
    for (const signal of signals) signal?.addEventListener('abort', finish)
    subscription = subscriptions.add(message, watcher)
  }
  const watcher: Watcher = {
    get isWritable() {
      return waiting.length > 0
    },
    identify: () => message,
    send(result: Result) {
      if (result.digest !== digest) waiting.shift()?.resolve({ done: false, value: JSON.parse(result.body) as Value })
      digest = result.digest
      isInterrupted = false
    },
    end(error) {
      if (digest === null || (!error.retryable && error.status < 500)) {
        failure = error
        return finish()
      }
      if (!isInterrupted) onInterrupt(error)
      isInterrupted = true
      lifetime.after(retryMs, 'busy', subscribe)
    },
  }
  return {
    next() {
      const call = Promise.withResolvers<IteratorResult<Value>>()
      waiting.push(call)
      if (lifetime.isClosed || signals.some((signal) => signal?.aborted === true)) finish()
      else if (subscription === null) subscribe()
      else subscription.deliver()
      return call.promise
    },
    async return() {
      failure = null
      finish()
      return done
    },
    [Symbol.asyncIterator]() {
      return this
    },
  }
}
