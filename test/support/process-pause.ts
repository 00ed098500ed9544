/** Pauses of the process, and answers that come meanwhile. */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'

/** The whole process does nothing for a time, as when its machine is busy or its code computes. */
export function standStill(ms: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms)
}

/** An answer that lies in a socket until the process reads: `send` lets it come, `read` waits for it. */
export async function answerInSocket(): Promise<{ read(): Promise<string>; send(): void; close(): void }> {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const asking = connect((server.address() as AddressInfo).port, '127.0.0.1')
  const [[answering]] = (await Promise.all([once(server, 'connection'), once(asking, 'connect')])) as [[Socket], unknown]
  return {
    read: () => once(asking, 'data').then(String),
    send: () => void answering.write('here'),
    close() {
      asking.destroy()
      server.close()
    },
  }
}
