/** `docs/engines.md`: what each entry of the package exports, and the capabilities that its engines name. */
import type { OldCapabilities } from '../src/deprecated/queue/capabilities.ts'
import * as etcd from '../src/entries/etcd.ts'
import * as kafka from '../src/entries/kafka.ts'
import * as memcached from '../src/entries/memcached.ts'
import * as memory from '../src/entries/memory.ts'
import * as mysql from '../src/entries/mysql.ts'
import * as postgres from '../src/entries/postgres.ts'
import * as rabbitmq from '../src/entries/rabbitmq.ts'
import * as redis from '../src/entries/redis.ts'
import * as rocketmq from '../src/entries/rocketmq.ts'
import * as sqlite from '../src/entries/sqlite.ts'
import type { LogCapabilities } from '../src/log/contract.ts'
import type { QueueCapabilities } from '../src/queue/contract.ts'
import { postgresQueueCapabilities } from '../src/queue/postgres/engine.ts'
import { sqliteQueueCapabilities } from '../src/queue/sqlite/engine.ts'

type Flag = Exclude<keyof QueueCapabilities, keyof OldCapabilities> | keyof LogCapabilities

interface Engine {
  readonly title: string
  readonly exported: object
  readonly client: string | null
  readonly capabilities?: Partial<Record<Flag, boolean>>
}

const engines: Readonly<Record<string, Engine>> = {
  sqlite: { title: 'SQLite', exported: sqlite, client: null, capabilities: sqliteQueueCapabilities },
  postgres: { title: '[PostgreSQL](postgres.md)', exported: postgres, client: 'pg', capabilities: postgresQueueCapabilities },
  mysql: { title: '[MySQL, MariaDB](mysql.md)', exported: mysql, client: 'mysql2' },
  redis: { title: '[Redis, Valkey](redis.md)', exported: redis, client: 'ioredis' },
  memcached: { title: 'Memcached', exported: memcached, client: 'memcache-client' },
  etcd: { title: '[etcd](etcd.md)', exported: etcd, client: null },
  rabbitmq: { title: '[RabbitMQ](rabbitmq.md)', exported: rabbitmq, client: 'amqplib', capabilities: rabbitmq.rabbitmqQueueCapabilities },
  kafka: { title: '[Kafka](kafka.md)', exported: kafka, client: '@platformatic/kafka', capabilities: kafka.kafkaLogCapabilities },
  rocketmq: {
    title: '[RocketMQ](rocketmq.md)',
    exported: rocketmq,
    client: 'rocketmq-client-nodejs',
    capabilities: rocketmq.rocketmqLogCapabilities,
  },
  memory: { title: 'memory of one process', exported: memory, client: null },
}

/** By what follows the name of the engine in the name of a function. */
const roles: readonly (readonly [ending: string, role: string])[] = [
  ['', '[database](databases.md)'],
  ['Decisions', '[decisions](etcd.md#decisions-of-transactions)'],
  ['SagaLog', '[saga log](saga.md)'],
  ['Queue', '[queue](queue.md)'],
  ['Log', '[log](logs.md)'],
  ['Locks', '[locks](lock.md)'],
  ['Fence', '[fence](lock.md)'],
  ['Cache', '[cache](cache.md)'],
  ['CacheBus', '[bus of a cache](cache.md)'],
]

const flags: Readonly<Record<Flag, readonly [withIt: string, without: string]>> = {
  expires: ['A lease ends `ttlMs` after its last extension.', 'A lease ends with the connection of its holder.'],
  dedupes: ['An id that still waits in its partition is not appended twice.', 'A repeated publish is delivered twice.'],
  exactBounds: ['`messagesMax` is exact.', 'The bound is approximate, and a refusal may leave a gap.'],
  remembersTopics: ['Topics that others have declared can be opened and listed.', 'Each process declares the topics that it uses.'],
  pauses: ['A pause reaches every consumer of a group.', 'A consumer is paused in its own process only.'],
  positions: [
    'Home keeps the position in the commit that holds the outcomes.',
    'A message is acknowledged after that commit, and may come again.',
  ],
  receipts: ['An event is published once, even over a crash.', 'An event may be published again, under its id.'],
}

const code = (text: string): string => `\`${text}\``

export function enginesPage(table: (header: readonly string[], rows: readonly (readonly string[])[]) => string): string {
  const rows = Object.entries(engines).map(([name, { title, exported, client, capabilities = {} }]) => [
    title,
    code(`headrace/${name}`),
    client === null ? '' : code(client),
    roles.flatMap(([ending, role]) => (name + ending in exported ? [`${role}: ${code(name + ending)}`] : [])).join(', '),
    (Object.keys(flags) as Flag[]).flatMap((flag) => (capabilities[flag] === true ? [code(flag)] : [])).join(', '),
  ])
  return `# Engines

Import an engine from its entry, and install its client beside Headrace. An app loads only the clients that it uses.

${table(['Engine', 'Entry', 'Client', 'Serves as', 'Capabilities'], rows)}

A database also keeps the decisions of transactions, and PostgreSQL and MySQL keep the log of sagas by \`participantSagaLog\`. SQLite cannot prepare, so a transaction may write to one SQLite file at most. Kafka needs Node.js 22.22 or newer.

## Capabilities

Queues and logs have them as \`engine.capabilities\`.

${table(
  ['Capability', 'With it', 'Without it'],
  Object.entries(flags).map(([flag, texts]) => [code(flag), ...texts]),
)}
`
}
