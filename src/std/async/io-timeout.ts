/**
 * Starts a timeout for an I/O response, and returns a function that cancels the timeout.
 *
 * If the timer fires late because this process or its whole machine was paused, the timeout is extended once by that
 * delay, but by at most `ms`. Data that has arrived in the meantime is read before `onTimeout` is called.
 *
 * `onTimeout` receives the `performance.now()` time up to which all incoming data has been read. This matters if one
 * timer watches several calls: a call with a later deadline may have a response that has not been read yet.
 *
 * Browsers load this file as part of the client, so it must also work where a timer is a number.
 */
export function ioTimeout(ms: number, onTimeout: (readUntil: number) => void): () => void {
  const dueAt = performance.now() + ms
  const waitForIo = (): void => {
    // The event loop runs timers before it reads sockets. One more timer lets it read the data that has already arrived.
    timer = setTimeout(onTimeout, 0, performance.now())
  }
  const onDue = (): void => {
    timer = setTimeout(waitForIo, Math.max(0, Math.min(performance.now() - dueAt, ms)))
  }
  let timer = setTimeout(onDue, Math.max(0, ms))
  return () => clearTimeout(timer)
}
