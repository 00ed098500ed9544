/** Checks that idle consumers send few statements to PostgreSQL, and still notice new messages and lost leases. */
import pg from 'pg'
import { describe, expect, it, onTestFinished } from 'vitest'
import { newDatabase } from '../../../../test/support/shared-servers.ts'
import { pause } from '../../../std/async/backoff.ts'
import { serverMissing } from '../../../../test/support/dev-servers/servers.ts'
import { type NewMessage, type QueueLease, type QueueTopic, sharedPartition } from '../contract.ts'
import { createQueue } from '../index.ts'
import { type Interceptor, interceptedUrl } from '../../../../test/support/queue/protocol-proxy.ts'
import { postgresQueue } from './engine.ts'

const missing = serverMissing('postgres')
const pollOptions = { timeout: 30_000 }
const upTo = (length: number): number[] => Array.from({ length }, (_, n) => n)
const leaseOf = async (topic: QueueTopic, partition: number, ttlMs = 600_000): Promise<QueueLease> =>
  (await topic.lease({ group: 'g', partition, ttlMs })) as QueueLease
const take = (lease: QueueLease) => lease.take({ messagesMax: 1, bytesMax: 1_000, waitMs: 600_000 })

async function open(meddle: Interceptor = (piece) => piece) {
  const url = await newDatabase('postgres')
  const engine = postgresQueue({ url: await interceptedUrl(url, meddle), timeoutMs: 600_000 })
  const admin = new pg.Client(url)
  await admin.connect()
  onTestFinished(async () => {
    await admin.end()
    await engine.close()
  })
  const declare = (name: string, partitions = 1): Promise<QueueTopic> =>
    engine.declare({ name, partitions, groups: ['g'], messagesMax: 10 })
  return { engine, admin, declare }
}

describe.skipIf(missing !== null)(`idle consumers on PostgreSQL${missing === null ? '' : ` (${missing})`}`, () => {
  it('share their polls, including consumers that wait for a partition, and listen on one connection', async () => {
    let [statements, listens] = [0, 0]
    const { engine } = await open((piece, direction) => {
      if (direction === 'up' && piece.includes('headrace_queue_')) statements += 1
      if (piece.includes('listen headrace_queue')) listens += 1
      return piece
    })
    const queue = createQueue({ engine })
    onTestFinished(() => queue.close())
    for (const n of upTo(10)) {
      await queue.declare(`t${n}`, { partitions: 5 })
      await Promise.all(upTo(2).map(() => queue.consumer.run(`t${n}`, () => {})))
    }
    // Measure over six seconds. That is longer than the first fetch from a partition waits, and longer than the interval between
    // lease renewals.
    const seconds: number[] = []
    const inSixSeconds = async (): Promise<number> => {
      await pause(1_000)
      seconds.push(statements)
      return statements - (seconds.at(-7) ?? 0)
    }
    await expect.poll(inSixSeconds, pollOptions).toBeLessThan(45)
    expect(listens).toBe(1)
  }, 60_000)

  it('find all available messages by polling if notifications are lost', async () => {
    const { admin, declare } = await open((piece) =>
      Buffer.from(piece.toString('latin1').replace('listen headrace_queue', 'listen something_else'), 'latin1'),
    )
    /** Each case prepares a partition, and returns an action that makes a message available while the consumer waits. */
    const cases: Record<string, (topic: QueueTopic, message: NewMessage) => Promise<() => Promise<unknown>>> = {
      appended: async (topic, message) => () => topic.append([message]),
      delayed: async (topic, message) => () => topic.append([{ ...message, availableAt: Date.now() + 1_500 }]),
      committed: async (topic, message) => async () => {
        await admin.query('begin')
        await topic.appendWithin?.(admin, [message])
        await admin.query('commit')
      },
      async rescheduled(topic, message) {
        await topic.append([{ ...message, availableAt: Date.now() + 3_600_000 }])
        return () => topic.reschedule(message.id, 1)
      },
      async resumed(topic, message) {
        await topic.setPaused('g', true)
        await topic.append([message])
        return () => topic.setPaused('g', false)
      },
      async freed(topic, message) {
        await topic.append([message])
        const other = await leaseOf(topic, sharedPartition)
        await take(other)
        return () => other.release()
      },
    }
    const unfound = new Set<string>()
    const happenings: (() => Promise<unknown>)[] = []
    for (const [name, prepare] of Object.entries(cases))
      for (const partition of name === 'freed' ? [-3] : [0, -3]) {
        const id = `${name}${partition}`
        const topic = await declare(id)
        happenings.push(await prepare(topic, { partition, key: '', id, headers: {}, body: '1', publishedAt: 1, availableAt: null }))
        unfound.add(id)
        void take(await leaseOf(topic, Math.max(partition, sharedPartition))).then(([found]) => unfound.delete(found?.id ?? ''))
      }
    const waiting = 'select distinct topic from headrace_queue_part where waiting'
    await expect.poll(async () => (await admin.query(waiting)).rowCount, pollOptions).toBe(happenings.length)
    for (const happen of happenings) await happen()
    await expect.poll(() => [...unfound], pollOptions).toEqual([])
  }, 60_000)

  it('notice that their lease has been lost', async () => {
    const { admin, declare } = await open()
    const topic = await declare('t')
    const leases = [await leaseOf(topic, 0), await leaseOf(topic, sharedPartition)]
    const ends = Promise.all(leases.map((lease) => take(lease).catch((error: unknown) => error)))
    await expect.poll(async () => (await admin.query('select from headrace_queue_part where not waiting')).rowCount).toBe(0)
    await admin.query('update headrace_queue_place set epoch = epoch + 1; delete from headrace_queue_member')
    expect(await ends).toMatchObject([{ code: 'lease-lost' }, { code: 'lease-lost' }])
  })

  it('keep their leases while more partitions are locked than the engine has connections', async () => {
    const { admin, declare } = await open()
    const topic = await declare('t', 16)
    const leases = await Promise.all(upTo(16).map((partition) => leaseOf(topic, partition)))
    await admin.query("update headrace_queue_place set ends = '-infinity'")
    await admin.query('begin; select from headrace_queue_place where partition < 12 for update')
    const extending = leases.map((lease) => lease.extend())
    expect(await Promise.all(extending.slice(12))).toEqual([true, true, true, true])
    expect(await leases[15]?.extend()).toBe(true)
    const living = async (): Promise<unknown> => (await admin.query('select from headrace_queue_place where ends > now()')).rowCount
    expect(await living()).toBe(4)
    await admin.query('commit')
    expect(await Promise.all(extending)).not.toContain(false)
    expect(await living()).toBe(16)
  })

  it('keep their leases if the connection breaks during their combined renewal', async () => {
    let cuts = 0
    const { declare } = await open((piece) => (piece.includes('headrace_queue_') && cuts-- > 0 ? null : piece))
    const topic = await declare('t', 2)
    const leases = [await leaseOf(topic, 0), await leaseOf(topic, 1)]
    cuts = 1
    expect(await Promise.all(leases.map((lease) => lease.extend()))).toEqual([true, true])
  })
})
