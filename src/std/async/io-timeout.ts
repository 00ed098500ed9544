/**
 * A time limit for something that answers. When this process stood still as the time
 * ran out, perhaps with its whole machine, that time is given back once, up to `ms`;
 * and what has come meanwhile is read before the answer is late. Returns what ends
 * the limit.
 *
 * `onTimeout` gets the moment, on the clock of `performance.now()`, until which all that
 * had come is read: what one limit watches for several, and was due later, may have
 * its answer unread.
 *
 * Browsers load this with the client: there a timer is a number.
 */
export function ioTimeout(ms: number, onTimeout: (readUntil: number) => void): () => void {
  const dueAt = performance.now() + ms
  const waitForIo = (): void => {
    // Timers come before what has arrived: that is read until the next one.
    timer = setTimeout(onTimeout, 0, performance.now())
  }
  const onDue = (): void => {
    timer = setTimeout(waitForIo, Math.max(0, Math.min(performance.now() - dueAt, ms)))
  }
  let timer = setTimeout(onDue, Math.max(0, ms))
  return () => clearTimeout(timer)
}
