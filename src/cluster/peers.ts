/**
 * The links between nodes: TCP with TLS, opened by a key that is made of what home
 * keeps (`peer-challenge.ts`). Who cannot read home can neither listen in nor send anything.
 */
import type { Socket } from 'node:net'
import { connect, createServer } from 'node:tls'
import type { Link } from '../link/contract.ts'
import { LinkServer, type LinkServerOptions } from '../link/server.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { errorMessage } from '../std/errors/thrown.ts'

/** Both ends have the key, and nobody has a certificate. */
const ciphers = 'TLS_AES_128_GCM_SHA256:PSK'
const minVersion = 'TLSv1.3'
/** Longest time for a node to show that it has the key, in milliseconds. */
const handshakeTimeoutMs = 5_000
/** After so long without a byte, TCP asks whether the other node is there, in milliseconds: one whose machine has vanished ends no connection. */
const keepAliveDelayMs = 30_000
const serverOptions = {
  ciphers,
  minVersion,
  handshakeTimeout: handshakeTimeoutMs,
  keepAlive: true,
  keepAliveInitialDelay: keepAliveDelayMs,
} as const

export interface Address {
  readonly host: string
  readonly port: number
}

/** Who connects, and with which key. */
export interface PeerCredentials {
  readonly identity: string
  readonly psk: Buffer
}

/** Listens for other nodes. `link` is null while they are to look elsewhere. Throws 'listen-failed'. */
export async function listenForPeers(
  link: Link,
  { host, port }: Address,
  {
    isOpen,
    keyFor,
    ...options
  }: Pick<LinkServerOptions, 'watch' | 'past'> & { readonly isOpen: () => boolean; readonly keyFor: (identity: string) => Buffer | null },
): Promise<LinkServer> {
  const listen = (at: Partial<Address>): Promise<LinkServer> =>
    LinkServer.open(link, {
      ...options,
      at,
      toNodes: true,
      make: (accept) =>
        createServer({ ...serverOptions, pskCallback: (_socket, identity) => keyFor(identity) }, (socket) => {
          socket.setNoDelay(true)
          if (isOpen()) accept(socket)
          else socket.destroy()
          // Node.js only tells of a handshake that is late.
        }).on('tlsClientError', (_error, socket) => socket.destroy()),
    })
  try {
    return await listen({ host, port }).catch((error: NodeJS.ErrnoException) => {
      // The address of another machine, such as the host of this container, which forwards what comes there.
      if (error.code === 'EADDRNOTAVAIL') return listen({ port })
      throw error
    })
  } catch (error) {
    throw new HeadraceError(
      'listen-failed',
      `This node cannot listen for other nodes at ${host}:${port}: ${errorMessage(error)}. Specify an address of this machine (linkHost) and a free port (linkPort).`,
      { cause: error },
    )
  }
}

export function connectToPeer({ host, port }: Address, credentials: PeerCredentials): Socket {
  const socket = connect({
    host,
    port,
    ciphers,
    minVersion,
    pskCallback: () => credentials,
    // Whatever NODE_TLS_REJECT_UNAUTHORIZED says.
    rejectUnauthorized: true,
    // Asked only when the other side has shown a certificate in place of the key.
    checkServerIdentity: () => new HeadraceError('link-broken', `The server at ${host}:${port} does not have home's key.`),
  })
  socket.setNoDelay(true)
  return socket
}
