/**
 * Notices that a connection to another machine has fallen silent, as when a
 * firewall has forgotten it. TCP needs a quarter of an hour for that, and behind a
 * proxy it never does.
 */
import type { Socket } from 'node:net'
import { Lifetime } from '../std/async/lifetime.ts'

/** Between two questions, and how long they may be without any answer, in milliseconds. */
const askEveryMs = 200
const silentMsMax = 5_000

/** Ends the connection when it is silent. `ask` is false when nobody waits for an answer, also not for that one. */
export function endWhenSilent(socket: Socket, ask: () => boolean): void {
  /** Counted, not timed: this process may have stood still. */
  let unanswered = 0
  const watch = new Lifetime()
  watch.every(askEveryMs, 'idle', () => {
    // Within one machine nothing is lost on the way.
    if (!socket.connecting && socket.remoteAddress === undefined) watch.end()
    else if (unanswered * askEveryMs >= silentMsMax) socket.destroy()
    else unanswered = ask() ? unanswered + 1 : 0
  })
  socket.on('data', () => (unanswered = 0))
  socket.on('close', () => watch.end())
}
