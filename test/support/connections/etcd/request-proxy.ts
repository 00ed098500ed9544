/**
 * A TCP proxy in front of etcd that can intercept one request. A test can then drop the request's response, or deliver
 * the request after its sender has given up. The proxy can also delay responses.
 */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { onFinished } from '../../concurrent.ts'

export interface InterceptedRequest {
  /** Sends the intercepted request to etcd, and resolves when etcd has responded. The original sender does not receive the response. */
  deliver(): Promise<void>
  /** Closes the connection to the client that sent the request. */
  cut(): void
}

export interface RequestProxy {
  readonly url: string
  /** Intercepts the next request that contains `text`. */
  intercept(text: string): Promise<InterceptedRequest>
  /** Delays all further data from etcd by `ms` milliseconds. Never lower the delay, because the chunks must stay in order. */
  delay(ms: number): void
  /** Refuses new connections. Existing connections keep working. */
  refuseNew(): void
}

/** Starts a proxy to the etcd server on `port`. The proxy stops when the test finishes. */
export async function startRequestProxy(port: number): Promise<RequestProxy> {
  let wanted: { readonly text: string; readonly caught: PromiseWithResolvers<InterceptedRequest> } | null = null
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
    etcd.on('data', (chunk: Buffer) => {
      if (isCaught) return
      if (delayMs === 0) sender.write(chunk)
      else setTimeout(() => sender.write(chunk), delayMs).unref()
    })
    sender.on('data', (chunk: Buffer) => {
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
      wanted = { text, caught: Promise.withResolvers() }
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

/** Sends the request to etcd, and resolves when an HTTP/2 HEADERS frame with the END_STREAM flag arrives. */
function sendAndAwaitResponse(etcd: Socket, request: Buffer): Promise<void> {
  return new Promise((resolve) => {
    let bytes = Buffer.alloc(0)
    etcd.write(request)
    etcd.on('data', (chunk: Buffer) => {
      bytes = Buffer.concat([bytes, chunk])
      for (let at = 0; at + 9 <= bytes.length; at += 9 + bytes.readUIntBE(at, 3))
        if (bytes[at + 3] === 1 && bytes.readUInt8(at + 4) % 2 === 1) resolve()
    })
  })
}
