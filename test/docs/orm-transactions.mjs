/**
 * Publishes messages in transactions of Prisma, TypeORM, Sequelize and Knex, and prints the results. This script runs
 * in a copy of `examples/beside`.
 */
import { postgresQueue } from 'headrace/postgres'
import { createQueue } from 'headrace/queue'
import createKnex from 'knex'
import { Sequelize } from 'sequelize'
import { DataSource } from 'typeorm'
import { prisma } from './prisma.ts'

const url = process.env.DATABASE_URL
const typeorm = await new DataSource({ type: 'postgres', url }).initialize()
const sequelize = new Sequelize(url, { logging: false })
const knex = createKnex({ client: 'pg', connection: url })
const clients = {
  prisma: { begin: (work) => prisma.$transaction(work, { maxWait: 60_000, timeout: 60_000 }), slips: [prisma] },
  typeorm: { begin: (work) => typeorm.transaction(work), slips: [typeorm, typeorm.manager] },
  sequelize: { begin: (work) => sequelize.transaction(work), slips: [sequelize] },
  knex: { begin: (work) => knex.transaction(work), slips: [knex] },
}

const odd = process.env.ODD
const queue = createQueue({ engine: postgresQueue({ url, headraceSchema: 'orms' }) })
const codeOf = (call) => call.catch((error) => error.code)
const results = {}
// Test both a low and a high `messagesMax`, because the queue publishes with a different SQL statement when the limit is low.
for (const [name, { begin, slips }] of Object.entries(clients))
  for (const messagesMax of [100, 1_000_000]) {
    const topic = `${name}-${messagesMax}`
    const admin = await queue.declare(topic, { partitions: 1, messagesMax })
    const publish = (value, transaction) => queue.producer.publish(topic, value, { key: 'a', transaction })
    let ended
    await begin(async (transaction) => {
      ended = transaction
      await Promise.all([publish(odd, transaction), publish('second', transaction)])
    })
    await codeOf(begin((transaction) => publish('rolled back', transaction).then(() => Promise.reject(new Error('changed my mind')))))
    await knex.raw('alter schema orms rename to moved')
    const elsewhere = await codeOf(begin((transaction) => publish('moved', transaction)))
    await knex.raw('alter schema moved rename to orms')
    const refusals = new Set(await Promise.all([...slips, ended].map((slip) => codeOf(publish('slipped', slip)))))
    results[topic] = { kept: (await admin.peek({ partition: 0 })).map(({ body }) => JSON.parse(body)), refusals: [...refusals], elsewhere }
  }
console.log(JSON.stringify(results))
await Promise.all([queue.close(), prisma.$disconnect(), typeorm.destroy(), sequelize.close(), knex.destroy()])
