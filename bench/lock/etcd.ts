/**
 * Measures acquiring and releasing a Headrace lock on etcd. The baseline sends the two transactions that any etcd lock
 * needs, over a plain HTTP/2 connection. A second comparison measures what etcd's permission checks cost.
 */
import { connect } from 'node:http2'
import { etcdLocks } from 'headrace/etcd'
import { createLocks } from 'headrace/lock'
import { addEtcdUser, etcdctl, type Server, startEtcd } from '../../test/support/dev-servers/servers.ts'
import { secondsPerTurn } from '../distance/settings.ts'
import { comparison, type ContenderFactory, perSecond, recordLatencies } from '../harness.ts'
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
async function bare(server: Server): Promise<BenchLocks> {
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

async function headrace({ url }: Server): Promise<BenchLocks> {
  const locks = createLocks(etcdLocks({ url }))
  return {
    async take(key) {
      const lease = await locks.acquire(key)
      return () => lease.release()
    },
    close: () => locks.close(),
  }
}

/**
 * Compares the etcd locks without contention: each caller acquires and releases its own keys. Each contender has a
 * single etcd member, which syncs its log to the disk that holds the repository.
 */
export function onEtcd(callers: number) {
  const opening =
    (open: (server: Server) => Promise<BenchLocks>): ContenderFactory =>
    async ({ directory }) => {
      const server = await startEtcd({ args: ['--wal-dir', `${directory}/wal`] })
      const locks = await open(server)
      return {
        async run({ quick }) {
          const turns = Math.ceil((quick ? 100 : callers === 1 ? 2_000 : 10_000) / callers)
          const latencies = recordLatencies()
          const one = async (caller: number): Promise<void> => {
            for (let turn = 0; turn < turns; turn++) {
              const start = performance.now()
              const release = await locks.take(`free:${caller}:${turn % 100}`)
              await release()
              latencies.record(performance.now() - start)
            }
          }
          const value = await perSecond(turns * callers, () => Promise.all(Array.from({ length: callers }, (_, caller) => one(caller))))
          return { value, ...latencies.percentiles() }
        },
        async close() {
          await locks.close()
          await server.stop()
        },
      }
    }
  return comparison({
    unit: 'acquire and release/s',
    contenders: { headrace: opening(headrace), bare: opening(bare) },
    figures: [
      { name: `etcd, ${callers} at once`, of: 'headrace' },
      { name: `etcd, ${callers} at once, time relative to the bare calls`, ratio: ['bare', 'headrace'], goal: { atMost: 1.3 } },
    ],
  })
}

/** Compares a user who may write only Headrace's prefix with root. Every lock has a new key, as locks on order ids do. */
export function onEtcdAsUser(callers: number) {
  const opening =
    (credentials: string): ContenderFactory =>
    async ({ directory }) => {
      const server = await startEtcd({ args: ['--wal-dir', `${directory}/wal`] })
      await addEtcdUser('app', (...args) => etcdctl(server, ...args))
      const locks = createLocks(etcdLocks({ url: server.url.replace('//', `//${credentials}@`) }))
      return {
        async run({ index, quick }) {
          const start = performance.now()
          const end = start + (quick ? 200 : secondsPerTurn(5) * 1_000)
          let count = 0
          const one = async (): Promise<void> => {
            while (performance.now() < end) await locks.using(`order:${index}:${count++}`, async () => {})
          }
          await Promise.all(Array.from({ length: callers }, one))
          return (count * 1_000) / (performance.now() - start)
        },
        async close() {
          await locks.close()
          await server.stop()
        },
      }
    }
  return comparison({
    unit: 'acquire and release/s',
    contenders: { user: opening('app:app'), root: opening('root:root') },
    figures: [
      { name: `etcd, new keys, ${callers} at once, as a user`, of: 'user' },
      { name: '… as root', of: 'root' },
      { name: '… the user relative to root', ratio: ['user', 'root'] },
    ],
  })
}
