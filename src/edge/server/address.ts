/** Where a server listens, as its node tells operators and balancers. */
import type { Server } from 'node:net'
import { Server as TlsServer } from 'node:tls'

/** Null for a server that does not listen on a TCP port. */
export function urlOf(server: Server): string | null {
  const bound = server.address()
  if (bound === null || typeof bound === 'string') return null
  const { address, family, port } = bound
  const host = address === '::' ? '0.0.0.0' : family === 'IPv6' ? `[${address}]` : address
  return `${server instanceof TlsServer ? 'https' : 'http'}://${host}:${port}`
}

/** Calls `listener` whenever the server has begun to listen on a TCP port, whoever made it listen. */
export function onListening(server: Server, listener: (url: string) => void): void {
  const notify = (): void => {
    const url = urlOf(server)
    if (url !== null) listener(url)
  }
  server.on('listening', notify)
  notify()
}
