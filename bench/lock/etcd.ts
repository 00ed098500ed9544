/** The baseline on etcd. It sends the two transactions that any etcd lock needs, over a plain HTTP/2 connection. */
import { connect } from 'node:http2'
import { etcdctl, type Server } from '../../test/support/dev-servers/servers.ts'
import type { BenchLocks } from './contenders.ts'

/** Encodes a length-delimited protobuf field. Its content must be shorter than 16384 bytes. */
function field(number: number, ...parts: readonly (string | Buffer)[]): Buffer {
  const bytes = Buffer.concat(parts.map((part) => Buffer.from(part)))
  const length = bytes.length < 128 ? [bytes.length] : [(bytes.length % 128) + 128, bytes.length >> 7]
  return Buffer.concat([Buffer.from([number * 8 + 2, ...length]), bytes])
}

function varint(number: number, value: bigint): Buffer {
  const bytes = [number * 8]
  let rest = value
  for (; rest > 127n; rest >>= 7n) bytes.push(Number(rest & 127n) + 128)
  return Buffer.from([...bytes, Number(rest)])
}

/**
 * Returns a minimal lock on etcd. Acquiring creates the key under a lease if the key does not exist. Releasing deletes
 * the key if it still has this holder's value.
 */
export async function bareEtcd(server: Server): Promise<BenchLocks> {
  const lease = BigInt(`0x${(await etcdctl(server, 'lease', 'grant', '3600')).split(' ')[1]}`)
  const session = connect(`http://127.0.0.1:${server.port}`)
  const transaction = (...parts: readonly Buffer[]): Promise<void> =>
    new Promise((resolve, reject) => {
      const frame = Buffer.concat([Buffer.alloc(5), ...parts])
      frame.writeUInt32BE(frame.length - 5, 1)
      const pieces: Buffer[] = []
      session
        .request({ ':method': 'POST', ':path': '/etcdserverpb.KV/Txn', 'content-type': 'application/grpc', 'te': 'trailers' })
        .on('data', (piece: Buffer) => pieces.push(piece))
        .on('error', reject)
        .on('end', () => {
          // Field 2 of the response, `succeeded`, follows the gRPC frame prefix and the response header.
          const response = Buffer.concat(pieces)
          if (response[7 + (response[6] ?? 0)] === 2 * 8) resolve()
          else reject(new Error('a bare transaction has failed'))
        })
        .end(frame)
    })
  return {
    async take(name) {
      const key = `bare/${name}`
      const isAbsent = field(1, varint(2, 1n), field(3, key), varint(5, 0n))
      await transaction(isAbsent, field(2, field(2, field(1, key), field(2, 'holder'), varint(3, lease))))
      return () => transaction(field(1, varint(2, 3n), field(3, key), field(7, 'holder')), field(2, field(3, field(1, key))))
    },
    close: async () => session.destroy(),
  }
}
