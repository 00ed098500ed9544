/** Makes a call that runs once at a time: who asks while it runs gets the same answer. (`Coalescer` would let them wait for a newer one.) */
export function singleFlight<T>(call: () => Promise<T>): () => Promise<T> {
  let running: Promise<T> | null = null
  return () => {
    running ??= call().finally(() => {
      running = null
    })
    return running
  }
}
