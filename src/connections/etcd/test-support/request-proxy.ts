/** Passes connections on to etcd, and can catch one request: to lose its answer, or to deliver it when its sender has given up. It can be slow, too. */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { onFinished } from '../../../../test/support/concurrent.ts'
import { type Deferred, deferred } from '../../../std/async/deferred.ts'

export interface InterceptedRequest {
  /** Hands the request to etcd, and resolves when etcd has answered. The sender hears nothing. */
  deliver(): Promise<void>
  /** Cuts the connection of the sender. */
  cut(): void
}

export interface RequestProxy {
  readonly url: string
  /** Catches the next request that has this text in it. */
  intercept(text: string): Promise<InterceptedRequest>
  /** From now on, all that etcd sends takes this long. Only ever raise it: pieces must keep their order. */
  delay(ms: number): void
  /** The connections there are go on. */
  refuseNew(): void
}

/** Ends with the test. */
export async function startRequestProxy(port: number): Promise<RequestProxy> {
  let wanted: { readonly text: string; readonly caught: Deferred<InterceptedRequest> } | null = null
  let delayMs = 0
  let refuses = false
  const sockets: Socket[] = []
  const server = createServer((sender) => {
    if (refuses) {
      sender.destroy()
      return
    }
    const etcd = connect(port, '127.0.0.1')
    let isCaught = false
    for (const socket of [sender, etcd]) {
      sockets.push(socket.setNoDelay(true).on('error', () => {}))
      socket.on('close', () => isCaught || [sender.destroy(), etcd.destroy()])
    }
    etcd.on('data', (chunk) => {
      if (isCaught) return
      if (delayMs === 0) sender.write(chunk)
      else setTimeout(() => sender.write(chunk), delayMs).unref()
    })
    sender.on('data', (chunk) => {
      if (isCaught) return
      if (wanted === null || !chunk.includes(wanted.text)) return etcd.write(chunk)
      isCaught = true
      wanted.caught.resolve({ deliver: () => sendAndAwaitResponse(etcd, chunk), cut: () => sender.destroy() })
      wanted = null
    })
  }).listen(0, '127.0.0.1')
  await once(server, 'listening')
  onFinished(() => {
    for (const socket of sockets) socket.destroy()
    server.close()
  })
  return {
    url: `etcd://127.0.0.1:${(server.address() as AddressInfo).port}`,
    intercept(text) {
      wanted = { text, caught: deferred() }
      return wanted.caught.promise
    },
    delay(ms) {
      delayMs = ms
    },
    refuseNew() {
      refuses = true
    },
  }
}

/** Until a frame of HTTP/2 with headers ends a stream. */
function sendAndAwaitResponse(etcd: Socket, request: Buffer): Promise<void> {
  return new Promise((resolve) => {
    let bytes = Buffer.alloc(0)
    etcd.write(request)
    etcd.on('data', (chunk) => {
      bytes = Buffer.concat([bytes, chunk])
      for (let at = 0; at + 9 <= bytes.length; at += 9 + bytes.readUIntBE(at, 3))
        if (bytes[at + 3] === 1 && bytes.readUInt8(at + 4) % 2 === 1) resolve()
    })
  })
}
