/**
 * Saves the topic 'orders' on each engine, with an inbox and an outbox, while a consumer of the group 'billing' is
 * running. The id of each message describes its state for that group. The group 'mail' is paused and has consumed
 * nothing.
 */
import { mkdtempSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { DatabaseSync } from 'node:sqlite'
import amqp from 'amqplib'
import { createLocks } from 'headrace/lock'
import { memoryLocks } from 'headrace/memory'
import { mysql } from 'headrace/mysql'
import { postgres, postgresQueue } from 'headrace/postgres'
import { addToOutbox, createInbox, createQueue, inboxSchema, outboxSchema, partitionOf } from 'headrace/queue'
import { rabbitmqQueue } from 'headrace/rabbitmq'
import { sqlite, sqliteQueue } from 'headrace/sqlite'
import { createCoordinator } from 'headrace/transaction'

const keys = ['a', 'b', 'c', 'd', 'e', 'f']
const schemaOf = (engine) => `${inboxSchema[engine]}\n${outboxSchema[engine]}\ncreate table if not exists billed (id varchar(40));`
const never = new Promise(() => {})

export async function store({ release, folder, start, dumpOf }) {
  const scratch = mkdtempSync(join(tmpdir(), 'headrace-store-'))
  const keep = (name) => new DatabaseSync(join(scratch, name)).exec(`vacuum into '${join(folder, name)}'`)

  const shop = sqlite('shop', { file: join(scratch, 'shop.sqlite'), schema: schemaOf('sqlite') })
  let close = await fill(release, { engine: sqliteQueue({ file: join(scratch, 'queue.sqlite') }) }, shop)
  keep('queue.sqlite')
  keep('shop.sqlite')
  await close()

  const url = await start('postgres')
  close = await fill(release, { engine: postgresQueue({ url }) }, postgres('shop', { url, schema: schemaOf('postgres') }))
  writeFileSync(join(folder, 'postgres.sql'), dumpOf(url))
  await close()

  const [broker, mariadbUrl] = [await start('rabbitmq'), await start('mariadb')]
  const connection = await amqp.connect(broker)
  const channel = await connection.createChannel()
  await channel.prefetch(1_000)
  const declarations = recordDeclarations(channel)
  const more =
    release === '0.1.0' ? { locks: createLocks(memoryLocks()), companion: sqliteQueue({ file: join(scratch, 'companion.sqlite') }) } : {}
  close = await fill(
    release,
    { engine: rabbitmqQueue({ url: broker }), ...more },
    mysql('shop', { url: mariadbUrl, schema: schemaOf('mysql') }),
  )
  await close()
  if (more.companion) keep('companion.sqlite')
  writeFileSync(join(folder, 'mariadb.sql'), dumpOf(mariadbUrl))
  await sleep(1_000)
  const messages = []
  for (const [method, queue, options] of declarations.values()) {
    if (method !== 'assertQueue' || options.arguments['x-queue-type'] === 'stream') continue
    await channel.consume(queue, ({ content, properties }) => messages.push({ queue, body: content.toString(), properties }))
  }
  await sleep(1_000)
  writeFileSync(join(folder, 'rabbitmq.json'), JSON.stringify({ declarations: [...declarations.values()], messages }))
  await connection.close()
}

/** Records the client's declarations of queues, exchanges and bindings, because AMQP has no way to list them. */
function recordDeclarations(channel) {
  const declarations = new Map()
  const prototype = Object.getPrototypeOf(channel)
  for (const method of ['assertQueue', 'assertExchange', 'bindQueue']) {
    const call = prototype[method]
    prototype[method] = function (...args) {
      declarations.set(`${method} ${args[0]}`, [method, ...args])
      return call.apply(this, args)
    }
  }
  return declarations
}

/** Creates the topic 'open' with four messages, and acknowledges only the first and the third. */
async function leaveOpen(queue) {
  await queue.declare('open', { partitions: 1 })
  for (const id of ['1', '2', '3', '4']) await queue.producer.publish('open', id, { id, key: id })
  const { lease } = await (await queue.engine.open('open')).lease({ group: 'default', partition: 0, ttlMs: 10_000, epoch: 1 })
  await sleep(500)
  const [, second, third] = await lease.take({ messagesMax: 4, bytesMax: 1_000, waitMs: 1_000 })
  await lease.acknowledge(third.position, [second.position])
  await lease.release()
}

async function fill(release, options, database) {
  const participant = await database.connect()
  await participant.migrate()
  await participant.close()
  const coordinator = await createCoordinator({ deployment: 'shop', databases: [database] })
  const transact = (run) => coordinator.transaction({}, ({ databases }) => run(databases.shop))
  const bill = createInbox({ engine: database.engine, transact }).once(({ id }, each) => each.insertMany('billed', [{ id }]))
  const queue = createQueue({ ...options, onError: () => {} })
  const topic = await queue.declare('orders', { partitions: 3, groups: ['billing', 'mail'] })
  await topic.pause('mail')
  const publish = (id, key, more) => queue.producer.publish('orders', { id }, { id, key, headers: { type: 'order' }, ...more })
  const seen = new Set()
  const handle = async (delivery) => {
    const [state] = delivery.id.split('-')
    if (state === 'done' || state === 'leased') await bill(delivery)
    seen.add(delivery.id)
    if (state === 'dead' || state === 'retried' || (state === 'redriven' && delivery.redriven === 0)) throw new Error('no money')
    if (state !== 'done') await never
  }
  const handled = async (count) => {
    for (let attempts = 0; seen.size < count; attempts++, await sleep(100)) if (attempts > 300) throw new Error(`Only ${[...seen]} came.`)
    await sleep(500)
  }

  if (release === '0.1.0') await leaveOpen(queue)
  await publish('dead', 'x')
  await publish('redriven', 'y')
  const first = await queue.consumer.run('orders', handle, { group: 'billing', retries: 0 })
  await handled(2)
  await first.close()
  await publish('retried', 'r')
  await publish('leased', 'l')
  for (const key of keys) await publish(`done-${key}`, key)
  await queue.consumer.run('orders', handle, { group: 'billing', retryBaseMs: 3_600_000, retryMaxMs: 3_600_000, drainTimeoutMs: 0 })
  await handled(4 + keys.length)

  await topic.pause('billing')
  await topic.redrive({
    group: 'billing',
    letters: [(await topic.deadLetters({ group: 'billing' })).find(({ message }) => message.id === 'redriven').letter],
  })
  for (const key of keys) await publish(`waiting-${key}`, key)
  for (const n of [1, 2]) await publish(`keyless-${n}`, '')
  // Add a message that is delayed until the far future. This is impossible with a companion (the separate queue for delayed
  // messages in 0.1.0), because only the main queue can publish to the companion.
  if (options.companion === undefined) {
    const far = { key: 'z', id: 'far', headers: {}, body: '1', publishedAt: Date.now(), availableAt: Date.UTC(2200, 0) }
    await (await queue.engine.open('orders')).append([{ ...far, partition: partitionOf('z', 3) }])
  }
  if (release !== '0.1.0') await queue.schedule('yearly', { topic: 'orders', message: 1, key: 's', cron: '0 0 1 1 *' })
  await sleep(500)
  await transact((each) => addToOutbox(each, [{ topic: 'orders', message: { id: 'outbox' }, id: 'outbox', key: 'a' }]))
  await publish('delayed', 'd', { delay: 5_000 })
  await topic.resume('billing')
  return async () => {
    await queue.close()
    await coordinator.close()
  }
}
