/** A relay in front of PostgreSQL that reads the protocol, and behaves like the proxies of hosting providers. It needs a server without passwords. */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { onTestFinished } from 'vitest'

export interface RelayOptions {
  /** Reports an invented process id, and translates it back in a cancel request, as Neon's proxy does. */
  readonly inventsIds?: boolean
  /** Gives the session of a client that has left to the next client. */
  readonly reusesSessions?: boolean
}

export interface Relay {
  readonly url: string
  /** How often a transaction ended while the reply to a later request was due. Supavisor before 2.10 drops that reply. */
  overlaps: number
}

interface Session {
  readonly server: Socket
  readonly handshake: Buffer[]
  client: Socket
  repliesDue: number
}

const cancelCode = 80877102

/** Calls `onMessage` for each whole message. The first message of a client has no type. */
function readMessages(socket: Socket, isClient: boolean, onMessage: (type: string, message: Buffer) => void): void {
  let buffered = Buffer.alloc(0)
  let typeBytes = isClient ? 0 : 1
  socket.on('data', (chunk: Buffer) => {
    buffered = Buffer.concat([buffered, chunk])
    while (buffered.length >= typeBytes + 4 && buffered.length >= typeBytes + buffered.readInt32BE(typeBytes)) {
      const message = buffered.subarray(0, typeBytes + buffered.readInt32BE(typeBytes))
      buffered = buffered.subarray(message.length)
      onMessage(message.toString('latin1', 0, typeBytes), message)
      typeBytes = 1
    }
  })
}

/** Starts a relay that stops at the end of the test. */
export async function startRelay(targetUrl: string, { inventsIds = false, reusesSessions = false }: RelayOptions): Promise<Relay> {
  const target = new URL(targetUrl)
  const sockets: Socket[] = []
  const idle: Session[] = []
  const realIds = new Map<number, number>()

  function openSession(client: Socket, startup: Buffer): Session {
    const server = connect({ host: target.hostname, port: Number(target.port), noDelay: true })
    const session: Session = { server, handshake: [], client, repliesDue: 1 }
    sockets.push(server.on('error', () => {}).on('close', () => session.client.end()))
    if (startup.readInt32BE(4) === cancelCode) startup.writeInt32BE(realIds.get(startup.readInt32BE(8)) ?? startup.readInt32BE(8), 8)
    server.write(startup)
    let isReady = false
    readMessages(server, false, (type, message) => {
      if (type === 'K' && inventsIds) {
        const invented = 2 ** 30 + realIds.size
        realIds.set(invented, message.readInt32BE(5))
        message.writeInt32BE(invented, 5)
      }
      if (!isReady) session.handshake.push(message)
      session.client.write(message)
      if (type !== 'Z') return
      isReady = true
      session.repliesDue -= 1
      if (session.repliesDue > 0 && message.toString('latin1', 5) === 'I') relay.overlaps += 1
    })
    return session
  }

  const listener = createServer({ noDelay: true }, (client) => {
    let session: Session | undefined
    sockets.push(client.on('error', () => {}))
    client.on('close', () => session && (reusesSessions ? idle.push(session) : session.server.destroy()))
    readMessages(client, true, (type, message) => {
      if (session === undefined) {
        session = idle.pop()
        if (session === undefined) session = openSession(client, message)
        else Object.assign(session, { client }).client.write(Buffer.concat(session.handshake))
        return
      }
      if (type === 'S' || type === 'Q') session.repliesDue += 1
      if (type !== 'X') session.server.write(message)
      else client.end()
    })
  })
  await once(listener.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => {
    listener.close()
    for (const socket of sockets) socket.destroy()
  })
  const relay = { url: Object.assign(new URL(target), { port: (listener.address() as AddressInfo).port }).href, overlaps: 0 }
  return relay
}
