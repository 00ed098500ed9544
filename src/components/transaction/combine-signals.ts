/**
 * Combines several abort signals into one. `AbortSignal.any` is not used, because it keeps the combined signal in
 * memory for as long as the source signals exist.
 */
import type { TransactionClock } from './clock.ts'

type Signals = readonly (AbortSignal | undefined)[]

/** The controller aborts with the reason of the first signal that aborts. `unlink` removes the listeners. */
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

export async function pauseUnlessAborted(clock: TransactionClock, ms: number, signals: Signals): Promise<void> {
  const combined = combineSignals(signals)
  await clock.pause(ms, combined.controller.signal)
  combined.unlink()
}
