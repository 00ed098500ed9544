/** Several signals as one. `AbortSignal.any` would keep what it made alive as long as its sources. */
import type { TransactionClock } from './clock.ts'

type Signals = readonly (AbortSignal | undefined)[]

/** Aborts with the first of the signals, and with its reason; `unlink` ends that. */
export function combineSignals(signals: Signals): { readonly controller: AbortController; unlink(): void } {
  const controller = new AbortController()
  const links = signals.flatMap((signal) => (signal === undefined ? [] : [{ signal, abort: () => controller.abort(signal.reason) }]))
  for (const { signal, abort } of links) {
    if (signal.aborted) abort()
    signal.addEventListener('abort', abort, { once: true })
  }
  return {
    controller,
    unlink: () => {
      for (const { signal, abort } of links) signal.removeEventListener('abort', abort)
    },
  }
}

/** Resolves after `ms`, or when one of the signals aborts. */
export async function pauseUnlessAborted(clock: TransactionClock, ms: number, signals: Signals): Promise<void> {
  const combined = combineSignals(signals)
  await clock.pause(ms, combined.controller.signal)
  combined.unlink()
}
