/**
 * An address of this machine at which nobody listens, and nobody can begin to:
 * a connection of this process has that port. What a test sends there is
 * refused, and reaches nobody else, whatever runs beside the tests.
 */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer } from 'node:net'

const server = createServer((socket) => socket.unref()).listen(0, '127.0.0.1')
await once(server, 'listening')
const holder = connect((server.address() as AddressInfo).port, '127.0.0.1').unref()
await Promise.all([once(holder, 'connect'), once(server, 'connection')])
server.close()

/** As 127.0.0.1:40001. */
export const refusingAddress = `127.0.0.1:${holder.localPort}`
