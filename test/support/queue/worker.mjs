/**
 * A process that consumes a topic and writes each message to a database. The queue tests kill, pause and resume this
 * process.
 *
 *   argv  { engine, queue, data, topic, partitions, ttlMs, fault }
 *   out   { ready }, { begun: id, epoch }    before the message's transaction
 *         { inside: id }                     after the writes, before the commit
 *         { done: id } or { failed: id, error }
 *
 * The header `stall` delays a message's transaction by that many milliseconds. With `fault: 'no-inbox'`, the worker
 * writes without using the inbox.
 *
 * Output lines are written synchronously, so the parent receives everything that the worker printed before it was
 * killed or paused. This file imports the built package.
 */
import { writeSync } from 'node:fs'
import { postgres, postgresQueue } from 'headrace/postgres'
import { createInbox, createQueue } from 'headrace/queue'
import { rabbitmqQueue } from 'headrace/rabbitmq'
import { sqliteQueue, sqliteTransactions } from 'headrace/sqlite'
import { createCoordinator } from 'headrace/transaction'

const { engine, queue, data, topic, partitions, ttlMs, fault } = JSON.parse(process.argv[2])
const print = (line) => writeSync(1, `${JSON.stringify(line)}\n`)

async function transactions() {
  if (engine === 'sqlite') return sqliteTransactions({ file: data }).transact
  const handle = postgres('data', { url: data })
  const coordinator = await createCoordinator({ deployment: `w${process.pid}`, databases: [handle] })
  return (run) => coordinator.transaction({ databases: { data: handle } }, ({ databases }) => run(databases.data))
}

const transact = await transactions()
const work = async ({ id, key }, database) => {
  await database.insertMany('history', [{ id, key_text: key }])
  await database.upsertMany('ledger', 'id', [{ id, n: 1 }], { add: ['n'] })
  print({ inside: id })
}
const handle =
  fault === 'no-inbox'
    ? (delivery) => transact((database) => work(delivery, database))
    : createInbox({ engine: engine === 'sqlite' ? engine : 'postgres', transact }).once(work)

const engines = {
  sqlite: () => ({ engine: sqliteQueue({ file: queue }) }),
  postgres: () => ({ engine: postgresQueue({ url: queue }) }),
  // The broker reassigns the partitions of a paused process when it misses the heartbeats of that process.
  rabbitmq: () => ({ engine: rabbitmqQueue({ url: queue, heartbeatSeconds: 1 }) }),
}
const messages = createQueue({ ...engines[engine](), onError: () => {} })
await messages.declare(topic, { partitions })
await messages.consumer.run(
  topic,
  async (delivery) => {
    const { id, epoch, headers } = delivery
    print({ begun: id, epoch })
    if (headers.stall !== undefined) await new Promise((resolve) => setTimeout(resolve, Number(headers.stall)))
    try {
      await handle(delivery)
    } catch (error) {
      print({ failed: id, error: error.code ?? String(error) })
      throw error
    }
    print({ done: id })
  },
  { leaseTtlMs: ttlMs, shareEveryMs: 50, retryBaseMs: 20, retryMaxMs: 200, retries: 100 },
)
print({ ready: true })
// Exit when the parent process exits, which closes stdin.
process.stdin.on('end', () => process.exit()).resume()
