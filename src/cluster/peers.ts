/**
 * The links between nodes. They use TLS over TCP, with a pre-shared key that is derived from a secret in home (see
 * `peer-challenge.ts`). A party that cannot read home can neither read nor send data on a link.
 */
import { createServer as createLocalServer, type Socket } from 'node:net'
import { connect, createServer } from 'node:tls'
import type { Link } from '../link/contract.ts'
import { LinkServer, type LinkServerOptions } from '../link/server.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { errorMessage } from '../std/errors/thrown-values.ts'

/** Both ends authenticate with the pre-shared key. No certificates are used. */
const ciphers = 'TLS_AES_128_GCM_SHA256:PSK'
const minVersion = 'TLSv1.3'
const handshakeTimeoutMs = 5_000
/** If the other node's machine disappears, only TCP's keepalive probes close the connection. */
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

export interface PeerCredentials {
  readonly identity: string
  readonly psk: Buffer
}

export interface PeerAccess {
  isOpen(): boolean
  keyFor(identity: string): Buffer | null
}

export function peerServer({ isOpen, keyFor }: PeerAccess): NonNullable<LinkServerOptions['createServer']> {
  return (accept) =>
    createServer({ ...serverOptions, pskCallback: (_socket, identity) => keyFor(identity) }, (socket) => {
      socket.setNoDelay(true)
      if (isOpen()) accept(socket)
      else socket.destroy()
      // Node.js reports a handshake timeout, but does not close the socket.
    }).on('tlsClientError', (_error, socket) => socket.destroy())
}

/**
 * While `isOpen` returns false, new connections are closed, so that those nodes search for the owner elsewhere. Throws
 * 'listen-failed'.
 */
export async function listenForPeers(
  link: Link,
  { host, port }: Address,
  { isOpen, keyFor, ...options }: Pick<LinkServerOptions, 'watch' | 'past'> & PeerAccess,
): Promise<LinkServer> {
  const listen = (at: Partial<Address>): Promise<LinkServer> =>
    LinkServer.open(link, { ...options, at, toNodes: true, createServer: peerServer({ isOpen, keyFor }) })
  try {
    return await listen({ host, port }).catch((error: NodeJS.ErrnoException) => {
      // The address belongs to another machine that forwards its traffic here, such as the host of this container. Listen on all
      // interfaces instead.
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

/** The identity with which an edge connects to the owner of a partition on another node. */
export const edgeIdentity = 'edge'

/** Lets the edges of this node connect to the same server as other nodes do, through a socket that needs no key. */
export async function listenForEdges(server: LinkServer, path: string, isOpen: () => boolean): Promise<void> {
  await server.acceptAt({
    at: { path },
    createServer: (accept) => createLocalServer((socket) => (isOpen() ? accept(socket) : socket.destroy())),
  })
}

export function connectToPeer({ host, port }: Address, credentials: PeerCredentials): Socket {
  const socket = connect({
    host,
    port,
    ciphers,
    minVersion,
    pskCallback: () => credentials,
    // Set explicitly, so that NODE_TLS_REJECT_UNAUTHORIZED cannot disable the verification of the server.
    rejectUnauthorized: true,
    // Node.js calls this function only if the server presented a certificate instead of using the pre-shared key.
    checkServerIdentity: () => new HeadraceError('link-broken', `The server at ${host}:${port} does not have home's key.`),
  })
  socket.setNoDelay(true)
  return socket
}
