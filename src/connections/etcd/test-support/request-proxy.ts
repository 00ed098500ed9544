/** Passes connections on to etcd, and can catch one request: to lose its answer, or to deliver it when its sender has given up. It can be slow, too. */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { onFinished } from '../../../../test/support/concurrent.ts'
import { type Deferred, deferred } from '../../../std/async/deferred.ts'

export interface Caught {
  /** Hands the request to etcd, and resolves when etcd has answered. The sender hears nothing. */
  deliver(): Promise<void>
  /** Cuts the connection of the sender. */
  cut(): void
}

export interface Relay {
  readonly url: string
  /** Catches the next request that has this text in it. */
  catch(text: string): Promise<Caught>
  /** From now on, all that etcd sends takes this long. Only ever raise it: pieces must keep their order. */
  delay(ms: number): void
  /** The connections there are go on. */
  refuseNew(): void
}

/** Ends with the test. */
export async function relayTo(port: number): Promise<Relay> {
  let wanted: { readonly text: string; readonly caught: Deferred<Caught> } | null = null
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
    etcd.on('data', (piece) => {
      if (isCaught) return
      if (delayMs === 0) sender.write(piece)
      else setTimeout(() => sender.write(piece), delayMs).unref()
    })
    sender.on('data', (piece) => {
      if (isCaught) return
      if (wanted === null || !piece.includes(wanted.text)) return etcd.write(piece)
      isCaught = true
      wanted.caught.resolve({ deliver: () => answered(etcd, piece), cut: () => sender.destroy() })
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
    catch(text) {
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
function answered(etcd: Socket, request: Buffer): Promise<void> {
  return new Promise((resolve) => {
    let bytes = Buffer.alloc(0)
    etcd.write(request)
    etcd.on('data', (piece) => {
      bytes = Buffer.concat([bytes, piece])
      for (let at = 0; at + 9 <= bytes.length; at += 9 + bytes.readUIntBE(at, 3))
        if (bytes[at + 3] === 1 && bytes.readUInt8(at + 4) % 2 === 1) resolve()
    })
  })
}
