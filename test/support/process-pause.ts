/** Test helpers that pause the process, and that make a response arrive during the pause. */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'

/** Blocks the event loop for `ms` milliseconds, as an overloaded machine or a long computation would. */
export function blockEventLoop(ms: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms)
}

/**
 * Opens a loopback connection in which a response stays buffered until the process reads it. `send` writes the
 * response, and `read` waits for it.
 */
export async function bufferedResponse(): Promise<{ read(): Promise<string>; send(): void; close(): void }> {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const client = connect((server.address() as AddressInfo).port, '127.0.0.1')
  const [[peer]] = (await Promise.all([once(server, 'connection'), once(client, 'connect')])) as [[Socket], unknown]
  return {
    read: () => once(client, 'data').then(String),
    send: () => void peer.write('here'),
    close() {
      client.destroy()
      server.close()
    },
  }
}
