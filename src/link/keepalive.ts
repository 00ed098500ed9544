/**
 * Notices that a connection to another machine has fallen silent, as when a
 * firewall has forgotten it. TCP needs a quarter of an hour for that, and behind a
 * proxy it never does.
 */
import type { Socket } from 'node:net'
import { Lifetime } from '../std/async/lifetime.ts'

/** Between two questions, and how long they may be without any answer, in milliseconds. */
const pingEveryMs = 200
const silentMsMax = 5_000

/** Ends the connection when it is silent. `sendPing` is false when nobody waits for an answer, also not for that one. */
export function startKeepalive(socket: Socket, sendPing: () => boolean): void {
  /** Counted, not timed: this process may have stood still. */
  let missedPings = 0
  const lifetime = new Lifetime()
  lifetime.every(pingEveryMs, 'idle', () => {
    // Within one machine nothing is lost on the way.
    if (!socket.connecting && socket.remoteAddress === undefined) lifetime.end()
    else if (missedPings * pingEveryMs >= silentMsMax) socket.destroy()
    else missedPings = sendPing() ? missedPings + 1 : 0
  })
  socket.on('data', () => (missedPings = 0))
  socket.on('close', () => lifetime.end())
}
