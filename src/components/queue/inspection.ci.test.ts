/**
 * Tests what an operator can inspect and purge while no consumer runs. SQLite and PostgreSQL move a due delayed message
 * into its partition only during a fetch or an append.
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import path from 'node:path'
import pg from 'pg'
import { describe, expect, it, onTestFinished } from 'vitest'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import type { NewMessage, QueueEngine, QueueTopic } from './contract.ts'
import { postgresQueue } from './postgres/engine.ts'
import { purgeStepMessagesMax } from './purge.ts'
import { sqliteQueue } from './sqlite/engine.ts'

const missing = serverMissing('postgres')
const skipped = missing === null ? '' : ` (${missing})`
const tomorrow = Date.now() + 86_400_000
const all = { messagesMax: 100, bytesMax: 1_000, waitMs: 0 }

function message(id: string, availableAt: number | null = null, partition = 0): NewMessage {
  return { partition, key: '', id, headers: {}, body: '1', publishedAt: 7, availableAt }
}

function topicOf(engine: QueueEngine): Promise<QueueTopic> {
  onTestFinished(() => engine.close())
  return engine.declare({ name: 'mails', partitions: 1, groups: ['g'], messagesMax: 100_000 })
}

async function seen(topic: QueueTopic) {
  const [counts] = await topic.counts('g')
  const [next, later] = [await topic.peek('g', 0, 10), await topic.delayed('g', 10)]
  return { ...counts, next: next.map(({ id }) => id), later: later.map(({ id }) => id) }
}

function promises(open: () => Promise<QueueTopic>): void {
  it('lists due delayed messages as waiting, in the order in which a consumer will receive them', async () => {
    const topic = await open()
    await topic.append([message('a'), ...['c', 'b', 'later'].map((id) => message(id, tomorrow))])
    await topic.reschedule('b', 1)
    await topic.reschedule('c', 2)
    expect(await seen(topic)).toMatchObject({ depth: 3, delayed: 1, next: ['a', 'b', 'c'], later: ['later'] })
    expect(await topic.peek('g', 0, 2)).toHaveLength(2)
    await topic.cancel(['a'])
    expect(await seen(topic)).toMatchObject({ depth: 2, oldestPublishedAt: 7 })
    const peeked = await topic.peek('g', 0, 10)
    const lease = await topic.lease({ group: 'g', partition: 0, ttlMs: 60_000 })
    expect(await lease?.take(all)).toEqual(peeked)
  })

  it('purges more messages than fit into one purge step, including delayed messages that are due', async () => {
    const topic = await open()
    const many = Array.from({ length: purgeStepMessagesMax + 1 }, (_, n) => message(`m${n}`))
    await topic.append([...many, message('due', tomorrow), message('later', tomorrow)])
    await topic.reschedule('due', 1)
    expect(await topic.purge('g')).toBe(purgeStepMessagesMax + 2)
    await topic.append([message('new')])
    expect(await seen(topic)).toMatchObject({
      depth: 1,
      delayed: 1,
      acknowledged: purgeStepMessagesMax + 2,
      next: ['new'],
      later: ['later'],
    })
  })

  it('redelivers all unacknowledged messages after several consumers release their leases in turn', async () => {
    const topic = await open()
    await topic.append(['a', 'b'].map((id) => message(id, null, -1)))
    const join = () => topic.lease({ group: 'g', partition: -1, ttlMs: 60_000 })
    const leases = [await join(), await join()]
    for (const lease of leases) await lease?.take({ ...all, messagesMax: 1 })
    for (const lease of leases) await lease?.release()
    expect(await (await join())?.take(all)).toMatchObject([{ id: 'a' }, { id: 'b' }])
  })
}

describe('a queue on SQLite without consumers', () => {
  promises(() => {
    const directory = mkdtempSync(path.join(tmpdir(), 'headrace-looking-'))
    onTestFinished(() => rmSync(directory, { recursive: true }))
    return topicOf(sqliteQueue({ file: path.join(directory, 'queue.sqlite') }))
  })
})

describe.skipIf(missing !== null)(`a queue on PostgreSQL without consumers${skipped}`, () => {
  promises(async () => topicOf(postgresQueue({ url: await newDatabase('postgres') })))

  it('shows messages that a transaction committed after their publisher closed, without writing any row', async () => {
    const url = await newDatabase('postgres')
    const client = new pg.Client(url)
    await client.connect()
    onTestFinished(() => client.end())
    const publisher = postgresQueue({ url })
    const [published, topic] = [await topicOf(publisher), await topicOf(postgresQueue({ url }))]
    await client.query('begin')
    await published.appendWithin?.(client, [message('a'), message('later', tomorrow), message('b')])
    await publisher.close()
    expect(await seen(topic)).toMatchObject({ depth: 0, delayed: 0, oldestPublishedAt: null, next: [], later: [] })
    await client.query('commit')
    const versions = async () => (await client.query('select ctid, xmin, xmax from headrace_queue_message')).rows
    const before = await versions()
    expect(await seen(topic)).toMatchObject({ depth: 2, delayed: 1, oldestPublishedAt: 7, next: ['a', 'b'], later: ['later'] })
    expect(await versions()).toEqual(before)
  })
})
