/**
 * A RabbitMQ consumer process for tests to kill. The process takes a batch, acknowledges the first three messages,
 * prints what it took, and then holds the remaining messages forever.
 *
 * This file imports the built package.
 */
import { writeSync } from 'node:fs'
import { rabbitmqQueue } from 'headrace/rabbitmq'

const { url, name, partitions, group, partition, count } = JSON.parse(process.argv[2])
const topic = await rabbitmqQueue({ url }).declare({ name, partitions, groups: [group], messagesMax: 1_000_000 })
const lease = await topic.lease({ group, partition, ttlMs: 60_000 })
const taken = []
while (taken.length < count) taken.push(...(await lease.take({ messagesMax: count, bytesMax: 2 ** 30, waitMs: 10_000 })))
await lease.acknowledge(taken[2].position)
writeSync(1, `${JSON.stringify({ taken: taken.map(({ body }) => Number(body)), position: taken[2].position })}\n`)
setInterval(() => {}, 1_000)
