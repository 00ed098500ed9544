// needs: postgres, rabbitmq
/** A queue on every engine: order per key, a retry in place, a dead letter. */
import assert from 'node:assert/strict'
import { setTimeout as pause } from 'node:timers/promises'
import { postgresQueue } from 'headrace/postgres'
import { createQueue, partitionOf, Unprocessable } from 'headrace/queue'
import { rabbitmqQueue } from 'headrace/rabbitmq'
import { sqliteQueue } from 'headrace/sqlite'

const { POSTGRES_URL = '', RABBITMQ_URL = '' } = process.env

// Stored messages lie in the partitions of their keys.
assert.deepEqual(
  ['ann', 'bob', 'cy'].map((key) => partitionOf(key, 64)),
  [50, 14, 16],
)

for (const engine of [sqliteQueue({ file: 'queue.sqlite' }), postgresQueue({ url: POSTGRES_URL }), rabbitmqQueue({ url: RABBITMQ_URL })]) {
  const queue = createQueue({ engine })
  await queue.declare('orders', { partitions: 2 })
  for (const step of [1, 2, 3]) await queue.producer.publish('orders', { step }, { key: 'ann', id: `order-${step}` })
  await queue.producer.publish('orders', { step: 0 }, { key: 'bob', id: 'bad' })

  const seen: number[] = []
  await queue.consumer.run<{ step: number }>('orders', ({ value: { step } }) => {
    if (step === 0) throw new Unprocessable('no such step')
    seen.push(step)
    if (seen.length === 2) throw new Error('once more')
  })
  const orders = await queue.topic('orders')
  const deadline = Date.now() + 60_000
  while ((seen.length < 4 || (await orders.deadLetters()).length === 0) && Date.now() < deadline) await pause(20)
  assert.deepEqual(seen, [1, 2, 2, 3])
  assert.deepEqual(
    (await orders.deadLetters()).map(({ message }) => message.id),
    ['bad'],
  )
  await queue.close()
}
