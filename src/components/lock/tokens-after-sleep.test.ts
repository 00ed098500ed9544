/** Tests fencing tokens after the machine was suspended. During a suspension the wall clock advances, but the monotonic clock does not. */
import { join } from 'node:path'
import { expect, it, onTestFinished, vi } from 'vitest'
import { temporaryFolder } from '../../../test/support/apps.ts'
import { memoryLocks } from './memory/engine.ts'
import { sqliteLocks } from './sqlite/engine.ts'

const dayMs = 24 * 60 * 60 * 1_000

it.each([
  ['memory', () => memoryLocks()],
  ['sqlite', () => sqliteLocks({ file: join(temporaryFolder(), 'locks.sqlite') })],
])('%s tokens follow the wall clock after the machine was suspended, and increase within one millisecond', async (_name, open) => {
  const engine = open()
  onTestFinished(() => engine.close())
  vi.useFakeTimers({ toFake: ['Date'], now: Date.now() + dayMs })
  onTestFinished(() => void vi.useRealTimers())
  const tokens: unknown[] = []
  for (const id of ['host:1:a/1', 'host:1:a/2']) {
    const result = await engine.acquire({ key: 'k', id, permits: 1, limit: 1, ttlMs: 60_000, waitMs: 0, tokenFloor: 0 })
    tokens.push('token' in result && result.token)
    await engine.release('k', id)
  }
  expect(tokens).toEqual([Date.now() * 1_000, Date.now() * 1_000 + 1])
})
