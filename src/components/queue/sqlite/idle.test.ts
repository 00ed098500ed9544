import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, it, onTestFinished, vi } from 'vitest'
import { sharedPartition } from '../contract.ts'
import { sqliteQueue } from './engine.ts'
import { QueueStore } from './store.ts'

it('wakes an idle consumer for the messages of a dead consumer, but not when a lease is extended or requested', async () => {
  const folder = mkdtempSync(join(tmpdir(), 'headrace-idle-'))
  const engine = sqliteQueue({ file: join(folder, 'queue.sqlite'), pollMs: 60_000 })
  const hasNextSpy = vi.spyOn(QueueStore.prototype, 'hasNext')
  onTestFinished(async () => {
    hasNextSpy.mockRestore()
    await engine.close()
    rmSync(folder, { recursive: true })
  })
  const topic = await engine.declare({ name: 't', partitions: 1, groups: ['g'], messagesMax: 10 })
  const lease = (partition: number, ttlMs = 600_000) => topic.lease({ group: 'g', partition, ttlMs })
  const options = { messagesMax: 1, bytesMax: 1_000, waitMs: 600_000 }
  const [ordered, shared, expiring] = [await lease(0), await lease(sharedPartition), await lease(sharedPartition, 100)]
  await topic.append([{ partition: sharedPartition, key: '', id: 'a', headers: {}, body: '1', publishedAt: 1, availableAt: null }])
  await expiring?.take(options)
  void ordered?.take(options)
  const freed = shared?.take(options)
  await expect.poll(() => topic.consumers('g')).toBe(1)
  hasNextSpy.mockClear()
  await ordered?.extend()
  expect(await lease(0)).toBeNull()
  await shared?.extend()
  expect(await freed).toMatchObject([{ id: 'a', interrupted: true }])
  expect(hasNextSpy.mock.calls.filter(([{ partition }]) => partition === 0)).toEqual([])
})
