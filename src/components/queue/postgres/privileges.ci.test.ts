import { randomUUID } from 'node:crypto'
import pg from 'pg'
import { describe, expect, it, onTestFinished } from 'vitest'
import { newDatabase } from '../../../../test/support/shared-servers.ts'
import { serverMissing } from '../../../../test/support/dev-servers/servers.ts'
import { createQueue, Unprocessable } from '../index.ts'
import { postgresQueue } from './engine.ts'

const missing = serverMissing('postgres')
const soon = { timeout: 20_000 }

describe.skipIf(missing !== null)(`a consumer on PostgreSQL${missing === null ? '' : ` (${missing})`}`, () => {
  it.for([
    ['delete', 'headrace_queue_message'],
    ['update', 'headrace_queue_message'],
    ['delete', 'headrace_queue_status'],
    ['insert', 'headrace_queue_dead'],
    ['insert', 'headrace_queue_member'],
  ])('reports a missing %s privilege on %s, and continues once the privilege is granted', async ([right, table]) => {
    const url = new URL(await newDatabase('postgres'))
    const owner = createQueue({ engine: postgresQueue({ url: url.href }) })
    onTestFinished(() => owner.close())
    const admin = await owner.declare('mails', { partitions: 1 })
    for (const isGood of [true, false]) await owner.producer.publish('mails', isGood, { track: true })
    const client = new pg.Client(url.href)
    await client.connect()
    onTestFinished(() => client.end())
    const role = `worker_${randomUUID().slice(0, 8)}`
    await client.query(`create role ${role} login password 'secret';
      grant select, insert, update, delete on all tables in schema public to ${role}; revoke ${right} on ${table} from ${role}`)
    Object.assign(url, { username: role, password: 'secret' })
    const errorMessages: string[] = []
    const worker = createQueue({
      engine: postgresQueue({ url: url.href, setUp: false }),
      onError: ({ message }) => errorMessages.push(message),
    })
    onTestFinished(() => worker.close())
    await worker.consumer.run('mails', ({ value }) => value || Promise.reject(new Unprocessable('no')), { retryBaseMs: 10, retryMaxMs: 50 })
    await expect.poll(() => errorMessages.join(), soon).toContain(table)
    await client.query(`grant ${right} on ${table} to ${role}`)
    await expect.poll(async () => (await admin.counts()).every(({ depth }) => depth === 0), soon).toBe(true)
  })
})
