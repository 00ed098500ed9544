/**
 * If `localhost` has two addresses and both refuse the connection, Node.js throws an AggregateError without a message.
 * Every engine must still report the cause.
 */
import dns from 'node:dns'
import { afterAll, beforeAll, expect, it, vi } from 'vitest'
import { createCache } from '../../src/components/cache/index.ts'
import { memcachedCache } from '../../src/entries/memcached.ts'
import { mysql } from '../../src/entries/mysql.ts'
import { postgres, postgresLocks, postgresQueue } from '../../src/entries/postgres.ts'
import { rabbitmqQueue } from '../../src/entries/rabbitmq.ts'
import { redisLocks } from '../../src/entries/redis.ts'
import { createLocks, type LockEngine } from '../../src/components/lock/index.ts'
import type { QueueEngine } from '../../src/components/queue/contract.ts'
import { createQueue } from '../../src/components/queue/index.ts'
import { createHttpClient } from '../../src/components/transaction/index.ts'
import { afterTest, errorOf } from '../support/apps.ts'
import { refusingAddress } from '../support/refusing-address.ts'
import { useSteppedClock } from '../support/stepped-clock.ts'

const host = refusingAddress.replace('127.0.0.1', 'localhost')

/**
 * The mocked DNS result for `localhost`, because not every machine resolves that name to two addresses. Both addresses
 * lead to `refusingAddress`, and the sockets are real.
 */
const addresses = [
  { address: '::ffff:127.0.0.1', family: 6 },
  { address: '127.0.0.1', family: 4 },
]

beforeAll(() => {
  const { lookup } = dns
  vi.spyOn(dns, 'lookup').mockImplementation(((name: string, options: dns.LookupAllOptions, done: (...result: unknown[]) => void) =>
    name === 'localhost' && options.all ? process.nextTick(done, null, addresses) : lookup(name, options, done)) as typeof lookup)
})
afterAll(() => void vi.restoreAllMocks())

function closing<T extends { close(): unknown }>(thing: T): T {
  afterTest(() => thing.close())
  return thing
}

const declare = (engine: QueueEngine): Promise<unknown> => closing(createQueue({ engine, onError() {} })).declare('a')
const acquire = (engine: LockEngine): Promise<unknown> => closing(createLocks(engine)).acquire('a', { waitMs: 0 })
const read = async (handle: ReturnType<typeof mysql | typeof postgres>): Promise<unknown> => closing(await handle.connect()).migrate()

it.each<[string, () => Promise<unknown>]>([
  ['a queue on RabbitMQ', () => declare(rabbitmqQueue({ url: `amqp://${host}`, timeoutMs: 500 }))],
  ['a queue on PostgreSQL', () => declare(postgresQueue({ url: `postgres://a@${host}/a` }))],
  ['locks on Redis', () => acquire(redisLocks({ url: `redis://${host}` }))],
  ['locks on PostgreSQL', () => acquire(postgresLocks({ url: `postgres://a@${host}/a` }))],
  ['a database on PostgreSQL', () => read(postgres('a', { url: `postgres://a@${host}/a` }))],
  ['a database on MySQL', () => read(mysql('a', { url: `mysql://a@${host}/a` }))],
  [
    'a cache on Memcached',
    () => closing(createCache({ store: memcachedCache({ url: `memcached://${host}` }), l1TtlMsWithoutBus: 1 })).invalidate('a'),
  ],
  [
    'a service over HTTP',
    () =>
      closing(createHttpClient({ allow: [`http://${host}`] })).call({
        url: `http://${host}`,
        gid: 'a:a',
        branch: 'a',
        operation: 'do',
        attempt: 1,
        idempotencyKey: 'a',
        retriesMax: 0,
      }),
  ],
])('%s reports that the connection was refused', async (_name, call) => {
  useSteppedClock()
  expect((await errorOf(call())).message).toContain('ECONNREFUSED')
})
