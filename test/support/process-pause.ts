/** Pauses of the process, and answers that come meanwhile. */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'

/** The whole process does nothing for a time, as when its machine is busy or its code computes. */
export function blockEventLoop(ms: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms)
}

/** An answer that lies in a socket until the process reads: `send` lets it come, `read` waits for it. */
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
