/**
 * Uses each part of Headrace separately, in a project that has installed the package but no client library for any
 * server. Prints one line per part.
 */
import { createCache } from 'headrace/cache'
import { createClient } from 'headrace/client'
import { createLocks } from 'headrace/lock'
import { createQueue } from 'headrace/queue'
import { sqlite, sqliteLocks, sqliteQueue, sqliteSagaLog } from 'headrace/sqlite'
import { createCoordinator, createOrchestrator, defineSaga } from 'headrace/transaction'
import { z } from 'zod'

const locks = createLocks(sqliteLocks({ file: 'locks.sqlite' }))
console.log('lock', await locks.using('a', async () => 'held'))
await locks.close()

const cache = createCache({ ttlMs: 60_000 })
await cache.get('a', () => 'first')
console.log('cache', await cache.get('a', () => 'second'))
await cache.close()

const queue = createQueue({ engine: sqliteQueue({ file: 'queue.sqlite' }) })
await queue.declare('mails')
await queue.producer.publish('mails', 'hello')
console.log('queue', await new Promise((resolve, reject) => void queue.consumer.run('mails', ({ value }) => resolve(value)).catch(reject)))
await queue.close()

const shop = sqlite('shop', { file: 'shop.sqlite', schema: 'create table item (id text primary key not null)' })
const coordinator = await createCoordinator({ deployment: 'parts', databases: [shop] })
const written = await coordinator.transaction({ databases: { shop } }, ({ databases }) => databases.shop.insertMany('item', [{ id: 'x' }]))
console.log('transaction', written)
await coordinator.close()

const trip = defineSaga('trip', { input: z.object({}), steps: (saga) => saga.step('book', { do: () => 'booked', undo() {} }) })
const orchestrator = createOrchestrator({ deployment: 'parts', log: sqliteSagaLog({ file: 'sagas.sqlite' }), runs: [trip] })
console.log('saga', (await (await orchestrator.start(trip, 'one', {})).wait()).status)
await orchestrator.close()

console.log('client', typeof createClient)
