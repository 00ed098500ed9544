/**
 * Provides a local address that always refuses connections. No program listens on the port, and none can start to,
 * because an outgoing connection of this process occupies the port. A test's traffic to this address therefore never
 * reaches another program on the machine.
 */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer } from 'node:net'

const server = createServer((socket) => socket.unref()).listen(0, '127.0.0.1')
await once(server, 'listening')
const holder = connect((server.address() as AddressInfo).port, '127.0.0.1').unref()
await Promise.all([once(holder, 'connect'), once(server, 'connection')])
server.close()

/** The address that refuses connections, in the form 127.0.0.1:40001. */
export const refusingAddress = `127.0.0.1:${holder.localPort}`
