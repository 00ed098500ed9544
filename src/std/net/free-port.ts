/**
 * Chooses a port for a server that will listen later, or that must get the same port again after a restart.
 *
 * Listening on port 0 and closing again is not enough. That yields an ephemeral port, which the operating system may
 * give to any other server or outgoing connection in the meantime. So the port is taken from below the ephemeral range,
 * and is reserved against all other callers on the machine. The reservation is a UDP socket on a second port that is
 * derived from the first. Only one process can bind that socket, and the system releases it when the process exits.
 */
import { randomInt } from 'node:crypto'
import { createSocket, type Socket } from 'node:dgram'
import { type EventEmitter, once } from 'node:events'
import { createServer } from 'node:net'

const host = '127.0.0.1'
/** By default, ephemeral ports begin at 32768 on Linux and at 49152 elsewhere. Kubernetes uses the ports from 30000. */
const portRange = { from: 20_000, below: 30_000 }
const attemptsMax = 100
/** Each reservation keeps a file descriptor open, so a process keeps only this many of its newest reservations. */
const reservationsMax = 200

const reservations: Socket[] = []

/** Returns the UDP port that stands for `port`. It is an ephemeral port, so that no service with a fixed port is blocked. */
const reservationPortOf = (port: number): number => (port + 32_768) % 65_536

/**
 * Returns a TCP port of 127.0.0.1 on which nothing listens. No other call, in any process, returns the same port until
 * this process has exited or has reserved 200 more ports.
 */
export async function freePort(): Promise<number> {
  for (let attempt = 0; attempt < attemptsMax; attempt++) {
    const port = randomInt(portRange.from, portRange.below)
    if (await reservePort(port)) return port
  }
  throw new Error(`Found no free port of ${host} from ${portRange.from} to ${portRange.below - 1}.`)
}

/** Returns false if the port is already reserved or in use. */
export async function reservePort(port: number): Promise<boolean> {
  const reservation = createSocket('udp4').unref()
  let isReserved = false
  try {
    // Without `exclusive`, the workers of a Node.js cluster would share one socket, and could all reserve the same port.
    if (!(await isBound(reservation.bind({ address: host, port: reservationPortOf(port), exclusive: true })))) return false
    // Probe only after reserving. Otherwise the probe could occupy a port just when the server that it is reserved for starts.
    const probe = createServer((socket) => socket.destroy())
    if (!(await isBound(probe.listen({ host, port, exclusive: true })))) return false
    await once(probe.close(), 'close')
    isReserved = true
  } finally {
    if (!isReserved) reservation.close()
  }
  if (reservations.push(reservation) > reservationsMax) reservations.shift()?.close()
  return true
}

async function isBound(socket: EventEmitter): Promise<boolean> {
  try {
    await once(socket, 'listening')
    return true
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException
    // Windows reports EACCES for the ports that it keeps for itself.
    if (code === 'EADDRINUSE' || code === 'EACCES') return false
    throw error
  }
}
