import { join } from 'node:path'
import { expect, it } from 'vitest'
import { afterTest, temporaryFolder } from '../../../test/support/apps.ts'
import { sqliteQueue } from '../../entries/sqlite.ts'
import type { NewMessage } from '../../components/queue/contract.ts'
import { CommandPartition } from './command-partition.ts'

const message = (id: string): NewMessage => ({
  partition: 0,
  key: 'k',
  id,
  headers: {},
  body: '{}',
  publishedAt: 0,
  availableAt: null,
})

it('reacquires a partition after losing its lease, even if the queue still records that lease', async () => {
  const engine = sqliteQueue({ file: join(temporaryFolder(), 'queue.sqlite') })
  afterTest(() => engine.close())
  const topic = await engine.declare({ name: 'notes.commands', partitions: 1, groups: ['apply'], messagesMax: 100 })
  const lost = new AbortController()
  const { lease } = topic
  topic.lease = async (options) => {
    const first = await lease.call(topic, options)
    topic.lease = lease
    return first && Object.defineProperty(first, 'lost', { value: lost.signal })
  }
  const admitted: string[] = []
  const partition = new CommandPartition({
    app: 'notes',
    topic,
    partition: 0,
    ttlMs: 60_000,
    retryBaseMs: 1,
    retryMaxMs: 10,
    freeCapacity: () => 100,
    mayLease: () => true,
    admit: ({ id }, delivery) => {
      admitted.push(id)
      delivery.end()
      return null
    },
    probe: async () => {},
    onLeasedElsewhere: () => {},
    lastDepth: () => ({ requestedAt: 0, depth: 0 }),
  })
  afterTest(() => partition.close())
  await topic.append([message('before')])
  await expect.poll(() => admitted).toEqual(['before'])
  lost.abort()
  await topic.append([message('after')])
  await expect.poll(() => admitted).toContain('after')
})

it('considers a partition settled once the queue reports it empty, even without capacity to fetch a message', async () => {
  const engine = sqliteQueue({ file: join(temporaryFolder(), 'queue.sqlite') })
  afterTest(() => engine.close())
  const topic = await engine.declare({ name: 'notes.commands', partitions: 1, groups: ['apply'], messagesMax: 100 })
  let [depth, polls] = [1, 0]
  const partition = new CommandPartition({
    ...{ app: 'notes', topic, partition: 0, ttlMs: 60_000, retryBaseMs: 1, retryMaxMs: 10 },
    freeCapacity: () => 0,
    mayLease: () => true,
    admit: () => null,
    probe: async () => {},
    onLeasedElsewhere: () => {},
    lastDepth() {
      polls += 1
      return { requestedAt: performance.now(), depth }
    },
  })
  afterTest(() => partition.close())
  await expect.poll(() => polls).toBeGreaterThan(2)
  expect(partition.settledSince(0)).toBeNull()
  depth = 0
  await expect.poll(() => partition.settledSince(0)).toBe(0)
})
