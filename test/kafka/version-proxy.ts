/** A proxy that makes a real broker offer only older request versions. Like an old broker, it hangs up on a newer request. */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { loadClient } from '../../src/connections/kafka/client.ts'

function onFrames(socket: Socket, handle: (frame: Buffer) => void): void {
  let pending = Buffer.alloc(0)
  socket.on('data', (chunk: Buffer) => {
    pending = Buffer.concat([pending, chunk])
    while (pending.length >= 4 && pending.length >= 4 + pending.readInt32BE()) {
      const frame = pending.subarray(0, 4 + pending.readInt32BE())
      pending = pending.subarray(frame.length)
      handle(frame)
    }
  })
}

/** `newest` of the result maps the name of a request to its newest version, and may be replaced. */
export async function startVersionProxy(brokerPort: number) {
  const { protocolAPIsById: names } = await loadClient()
  const newestAt = (frame: Buffer, at: number): number => proxy.newest[names[frame.readInt16BE(at)] ?? ''] ?? Number.POSITIVE_INFINITY
  const server = createServer({ noDelay: true }, (client) => {
    const broker = connect({ port: brokerPort, host: '127.0.0.1', noDelay: true })
    for (const socket of [client, broker]) socket.on('error', () => undefined).on('close', () => [client.destroy(), broker.destroy()])
    onFrames(client, (frame) => (frame.readInt16BE(6) > newestAt(frame, 4) ? client.destroy() : broker.write(frame)))
    onFrames(broker, (frame) => {
      // The first response is that of ApiVersions, with the key, the oldest and the newest version of each request.
      if (client.bytesWritten === 0)
        for (let at = 14; at < frame.length; at += 6) frame.writeInt16BE(Math.min(frame.readInt16BE(at + 4), newestAt(frame, at)), at + 4)
      client.write(frame)
    })
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const proxy = { port: (server.address() as AddressInfo).port, newest: {} as Record<string, number>, close: () => server.close() }
  return proxy
}
