/** Cache warm-up: loads keys before they are requested, with limited concurrency, and reports its progress. */
import { checkNames } from '../../std/options/bounds.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { pause } from '../../std/async/backoff.ts'
import { detach } from '../../std/async/detach.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { aborted, withAbort } from '../../std/async/timeout.ts'
import type { CacheCore } from './core.ts'

export interface WarmProgress {
  readonly done: number
  readonly failed: number
  /** The total number of keys, or null if the size of the key source is unknown. */
  readonly total: number | null
  readonly perSecond: number
}

export interface WarmOptions {
  /** The maximum number of concurrent loads. Default: 8. */
  readonly concurrency?: number | undefined
  /** The maximum number of keys to load per second, to limit the load on the database. Default: no limit. */
  readonly perSecondMax?: number | undefined
  readonly onProgress?: ((progress: WarmProgress) => void) | undefined
  readonly signal?: AbortSignal | undefined
}

export interface WarmReport extends WarmProgress {
  /** The first errors (at most 10), each with the key that failed to load. */
  readonly errors: readonly { readonly key: string; readonly error: unknown }[]
  readonly ms: number
}

const errorsMax = 10
const concurrencyMax = 1_000

/**
 * A key that fails to load is counted, and the warm-up continues. The warm-up stops if the signal aborts or the cache
 * is closed. If the key source or `onProgress` throws, the warm-up rejects with that error.
 */
export async function warm(
  get: (key: string, signal: AbortSignal) => Promise<unknown>,
  keys: Iterable<string> | AsyncIterable<string>,
  options: WarmOptions,
  core: Pick<CacheCore, 'now' | 'lifetime'>,
): Promise<WarmReport> {
  checkNames('warm()', options, ['concurrency', 'perSecondMax', 'onProgress', 'signal'])
  const { concurrency = 8, perSecondMax = Number.POSITIVE_INFINITY, onProgress, signal } = options
  if (!Number.isSafeInteger(concurrency) || concurrency < 1 || concurrency > concurrencyMax) {
    throw new HeadraceError('option-invalid', `concurrency must be a whole number from 1 to ${concurrencyMax}, not ${String(concurrency)}.`)
  }
  if (!(perSecondMax > 0)) throw new HeadraceError('option-invalid', `perSecondMax must be above 0, not ${String(perSecondMax)}.`)
  core.lifetime.throwIfClosed()
  const startedAt = core.now()
  const total = Array.isArray(keys) ? keys.length : keys instanceof Set || keys instanceof Map ? keys.size : null
  const errors: { key: string; error: unknown }[] = []
  let taken = 0
  let done = 0
  let failed = 0
  const progress = (): WarmProgress => ({
    done,
    failed,
    total,
    perSecond: Math.round((done + failed) / Math.max((core.now() - startedAt) / 1_000, 0.001)),
  })

  const source = Symbol.asyncIterator in keys ? keys[Symbol.asyncIterator]() : keys[Symbol.iterator]()
  const run = new Lifetime()
  const stop = (): void => run.end()
  const thrown: unknown[] = []
  let isReading = false
  const worker = async (): Promise<void> => {
    while (!run.isClosed) {
      const next = await withAbort(Promise.resolve(source.next()), run.signal)
      if (next === aborted) isReading = true
      if (next === aborted || next.done === true) return
      const dueMs = startedAt + (taken++ / perSecondMax) * 1_000 - core.now()
      if (dueMs > 1) await pause(dueMs, run.signal)
      if (run.isClosed) return
      try {
        await get(next.value, run.signal)
        done++
      } catch (error) {
        failed++
        if (errors.length < errorsMax) errors.push({ key: next.value, error })
      }
      onProgress?.(progress())
    }
  }
  const fail = (error: unknown): void => {
    thrown.push(error)
    stop()
  }
  const removeCloseListener = core.lifetime.onClose(stop)
  if (signal?.aborted === true) stop()
  signal?.addEventListener('abort', stop)
  await Promise.all(Array.from({ length: concurrency }, () => worker().catch(fail)))
  signal?.removeEventListener('abort', stop)
  removeCloseListener()
  if (run.isClosed) {
    const closing = (async () => source.return?.())().catch(fail)
    // A generator's `return()` waits for its pending `next()`, which may hang. So do not wait for it while a read is pending.
    if (isReading) detach(closing)
    else await closing
  }
  if (thrown.length > 0) throw thrown[0]
  return { ...progress(), errors, ms: core.now() - startedAt }
}
