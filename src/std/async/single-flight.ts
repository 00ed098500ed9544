/**
 * Wraps `call` so that only one invocation runs at a time. Callers that arrive while it is running share its result. In
 * contrast, `Coalescer` makes such callers wait for a new invocation.
 */
export function singleFlight<T>(call: () => Promise<T>): () => Promise<T> {
  let running: Promise<T> | null = null
  return () => {
    running ??= call().finally(() => {
      running = null
    })
    return running
  }
}
