/** Determines the URL on which a server listens. The node reports this URL to operators and load balancers. */
import type { Server } from 'node:net'
import { Server as TlsServer } from 'node:tls'

/** Returns null if the server is not listening on a TCP port. */
export function urlOf(server: Server): string | null {
  const bound = server.address()
  if (bound === null || typeof bound === 'string') return null
  const { address, family, port } = bound
  const host = address === '::' ? '0.0.0.0' : family === 'IPv6' ? `[${address}]` : address
  return `${server instanceof TlsServer ? 'https' : 'http'}://${host}:${port}`
}

/** Calls `listener` whenever any code makes the server listen on a TCP port, and immediately if it is already listening. */
export function onListening(server: Server, listener: (url: string) => void): void {
  const notify = (): void => {
    const url = urlOf(server)
    if (url !== null) listener(url)
  }
  server.on('listening', notify)
  notify()
}
