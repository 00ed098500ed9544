/**
 * Generates `docs/engines/engines.md`, which lists the functions that each engine's entry point exports, and the
 * capabilities of each engine.
 */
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
import type { LogCapabilities } from '../src/components/log/contract.ts'
import type { QueueCapabilities } from '../src/components/queue/contract.ts'
import { postgresQueueCapabilities } from '../src/components/queue/postgres/engine.ts'
import { sqliteQueueCapabilities } from '../src/components/queue/sqlite/engine.ts'

type Flag = keyof QueueCapabilities | keyof LogCapabilities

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
  memory: { title: 'In-process memory', exported: memory, client: null },
}

/** Maps the suffix of a function name to the role of the function. For example, `redisLocks` has the suffix `Locks`. */
const roles: readonly (readonly [ending: string, role: string])[] = [
  ['', '[database](../start/databases.md)'],
  ['Decisions', '[transaction decisions](etcd.md#decisions-of-transactions)'],
  ['SagaLog', '[saga log](../components/saga.md)'],
  ['Queue', '[queue](../components/queue.md)'],
  ['Log', '[log](../integrate/command-log.md)'],
  ['Locks', '[locks](../components/lock.md)'],
  ['Fence', '[fence](../components/lock.md)'],
  ['Cache', '[cache](../components/cache.md)'],
  ['CacheBus', '[cache bus](../components/cache.md)'],
]

const flags: Readonly<Record<Flag, readonly [withIt: string, without: string]>> = {
  expires: ['A lease expires `ttlMs` after it was last extended.', "A lease ends when its holder's connection closes."],
  dedupes: [
    'A message is not appended if a message with the same id is still queued in its partition.',
    'A message that is published twice is delivered twice.',
  ],
  exactBounds: [
    'The `messagesMax` limit is exact.',
    'The limit is approximate. A later message may be accepted after an earlier message was refused, which leaves a gap.',
  ],
  remembersTopics: [
    'A process can open and list topics that other processes have declared.',
    'Each process declares the topics that it uses.',
  ],
  pauses: ['Pausing a group pauses all of its consumers.', 'A consumer is paused in its own process only.'],
  positions: [
    'Home stores the read position in the same commit as the outcomes.',
    'A message is acknowledged after its outcome is committed, and may be redelivered.',
  ],
  receipts: ['An event is published only once, even after a crash.', 'An event may be published again, with the same id.'],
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

An engine is the program that a database, lock, cache, queue or log runs on. Import an engine from its entry point, and install its client package alongside Headrace. For PostgreSQL, run \`npm install pg\` and import \`postgres\` from \`headrace/postgres\`.

${table(['Engine', 'Entry point', 'Client package', 'Roles and their functions', 'Capabilities'], rows)}

- A database can also store transaction decisions.
- PostgreSQL and MySQL can store the saga log through \`participantSagaLog\`.
- SQLite cannot prepare transactions, so a transaction may write to at most one SQLite file.

## Compatible engines

Some engines accept the clients of PostgreSQL or MySQL, but commit transactions differently. Headrace detects these engines at startup, unless a proxy or a setting hides their version.

- **[Citus](postgres.md#citus)** is safe only without distributed and reference tables. Otherwise a command can be applied twice after a crash. Headrace reports such tables as an error, but starts.
- **CockroachDB and YugabyteDB** are untested and unsupported. Headrace warns about them.
- **TiDB and Vitess (PlanetScale)** are refused, because they have no XA transactions.

## Capabilities

Queue and log engines report their capabilities in \`engine.capabilities\`.

${table(
  ['Capability', 'If supported', 'If not supported'],
  Object.entries(flags).map(([flag, texts]) => [code(flag), ...texts]),
)}
`
}
