/**
 * The queue engines, for tests that run on each engine. `createStore` creates an empty store, and returns a function
 * that connects to that store.
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { onTestFinished } from 'vitest'
import type { QueueEngine } from '../../src/components/queue/contract.ts'
import { postgresQueue } from '../../src/components/queue/postgres/engine.ts'
import { rabbitmqQueue } from '../../src/components/queue/rabbitmq/engine.ts'
import { sqliteQueue } from '../../src/components/queue/sqlite/engine.ts'
import { serverMissing } from './dev-servers/servers.ts'
import { newDatabase, newVirtualHost } from './shared-servers.ts'

const engineCase = (name: string, missing: string | null, createStore: () => Promise<() => QueueEngine>) => ({
  title: missing === null ? name : `${name} (${missing})`,
  isMissing: missing !== null,
  createStore,
})

export const queueEngines = [
  engineCase('SQLite', null, async () => {
    const folder = mkdtempSync(join(tmpdir(), 'headrace-queue-'))
    onTestFinished(() => rmSync(folder, { recursive: true }))
    return () => sqliteQueue({ file: join(folder, 'queue.sqlite') })
  }),
  engineCase('PostgreSQL', serverMissing('postgres'), async () => {
    const url = await newDatabase('postgres')
    return () => postgresQueue({ url })
  }),
  engineCase('RabbitMQ', serverMissing('rabbitmq'), async () => {
    const url = await newVirtualHost()
    return () => rabbitmqQueue({ url })
  }),
]
