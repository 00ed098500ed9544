/**
 * Detects that a connection to another machine has stopped responding, for example because a firewall has dropped its
 * state. TCP takes about 15 minutes to detect this, and never detects it behind a proxy.
 */
import type { Socket } from 'node:net'
import { Lifetime } from '../std/async/lifetime.ts'

/** The interval between pings, and how long pings may go without any reply, in milliseconds. */
const pingEveryMs = 200
const silentMsMax = 5_000

/**
 * Pings the peer, and destroys the socket if no data arrives. `sendPing` returns false if no reply is expected, which
 * means that no call is waiting and no ping was sent.
 */
export function startKeepalive(socket: Socket, sendPing: () => boolean): void {
  /** Count missed pings instead of measuring elapsed time, because this process itself may have been paused. */
  let missedPings = 0
  const lifetime = new Lifetime()
  lifetime.every(pingEveryMs, 'idle', () => {
    // A local socket cannot lose data, so it needs no keepalive.
    if (!socket.connecting && socket.remoteAddress === undefined) lifetime.end()
    else if (missedPings * pingEveryMs >= silentMsMax) socket.destroy()
    else missedPings = sendPing() ? missedPings + 1 : 0
  })
  socket.on('data', () => (missedPings = 0))
  socket.on('close', () => lifetime.end())
}
