import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { afterAll, describe, expect, it, vi } from 'vitest'
import { queueConformance } from '../../../../test/support/queue/conformance.ts'
import { sharedPartition } from '../contract.ts'
import { type DeadLease, crashableClients } from '../../../../test/support/queue/crash-harness.ts'
import { sqliteQueue, sqliteQueueCapabilities } from './engine.ts'

const directory = mkdtempSync(join(tmpdir(), 'headrace-test-queue-'))
const file = join(directory, 'queue.sqlite')
afterAll(() => rmSync(directory, { recursive: true }))

async function runOut(leases: readonly DeadLease[]): Promise<void> {
  const store = new DatabaseSync(file, { timeout: 10_000 })
  for (const table of ['place', 'member']) {
    const end = store.prepare(
      `update ${table} set ttl_us = 0 where topic = (select n from topic where name = ?) and name = ? and epoch = ?`,
    )
    for (const { topic, group, epoch } of leases) end.run(topic, group, epoch)
  }
  store.close()
}

queueConformance({ describe, it: it.concurrent, itAlone: it }, 'sqlite', {
  capabilities: sqliteQueueCapabilities,
  ...crashableClients(() => sqliteQueue({ file, timeoutMs: 60_000 }), runOut),
})

it("delivers a delayed message promptly if it becomes due between the consumer's poll and its sleep", async () => {
  const engine = sqliteQueue({ file: join(directory, 'due.sqlite') })
  const clock = vi.spyOn(Date, 'now')
  try {
    const topic = await engine.declare({ name: 'later', partitions: 1, groups: ['g'], messagesMax: 100 })
    const lease = await topic.lease({ group: 'g', partition: sharedPartition, ttlMs: 600_000 })
    const dueAt = Date.now() + 3_600_000
    const append = (id: string): Promise<unknown> =>
      topic.append([{ partition: sharedPartition, key: '', id, headers: {}, body: '1', publishedAt: 1, availableAt: dueAt }])
    // The message becomes due after the engine has read the clock `clockReads` times.
    for (let clockReads = 0; clockReads < 10; clockReads++) {
      const id = `after-${clockReads}`
      await append(id)
      for (let read = 0; read < clockReads; read++) clock.mockReturnValueOnce(dueAt - 1)
      clock.mockReturnValue(dueAt)
      const taken = await lease?.take({ messagesMax: 10, bytesMax: 1_000, waitMs: 3_600_000 })
      expect(taken?.map((message) => message.id)).toEqual([id])
      clock.mockReset()
    }
    // A paused consumer group must not poll in a busy loop while a delayed message is due.
    await append('paused')
    await topic.setPaused('g', true)
    clock.mockReturnValue(dueAt)
    expect(await lease?.take({ messagesMax: 10, bytesMax: 1_000, waitMs: 200 })).toEqual([])
    expect(clock.mock.calls.length).toBeLessThan(20)
  } finally {
    clock.mockRestore()
    await engine.close()
  }
})

it('does not fail the other calls of a group commit when SQLite rejects the arguments of one call', async () => {
  const engine = sqliteQueue({ file: join(directory, 'alone.sqlite') })
  const topic = await engine.declare({ name: 'jobs', partitions: 1, groups: ['g'], messagesMax: 100 })
  const append = (id: string): Promise<unknown> =>
    topic.append([{ partition: 0, key: 'k', id, headers: {}, body: '1', publishedAt: 1, availableAt: null }])
  const ends = await Promise.allSettled([append('a'), topic.redrive({ group: 'g', limit: 1.5 }), append('b')])
  expect(ends).toMatchObject([{ value: ['kept'] }, { reason: { code: 'sql-failed' } }, { value: ['kept'] }])
  expect((await topic.peek('g', 0, 10)).map(({ id }) => id)).toEqual(['a', 'b'])
  await engine.close()
})

it('returns no message from a take() that is called right after the group is paused', async () => {
  const engine = sqliteQueue({ file: join(directory, 'paused.sqlite') })
  const topic = await engine.declare({ name: 'jobs', partitions: 1, groups: ['g'], messagesMax: 100 })
  await topic.append([{ partition: 0, key: 'k', id: 'a', headers: {}, body: '1', publishedAt: 1, availableAt: null }])
  const lease = await topic.lease({ group: 'g', partition: 0, ttlMs: 600_000 })
  const [, taken] = await Promise.all([topic.setPaused('g', true), lease?.take({ messagesMax: 1, bytesMax: 1_000, waitMs: 0 })])
  expect(taken).toEqual([])
  await engine.close()
})
