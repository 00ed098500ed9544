import { describe, expect, it, onTestFinished } from 'vitest'
import { createNotesApp, startForTest } from '../../../test/support/apps.ts'
import { BlockedKeys, listBlockedKeys } from './blocked-keys.ts'
import { keyFindings } from '../../operate/doctor/blocked-key-diagnostics.ts'

/** Creates blocked keys that are due for a retry in the given order. `sizes` maps each key to its number of parked commands. */
function due(sizes: Record<string, number>): BlockedKeys {
  const keys = new BlockedKeys({ keyParkedMax: 10_000, retryMaxMs: 5_000 }, [], () => {})
  onTestFinished(() => keys.stop())
  for (const [key, parked] of Object.entries(sizes)) keys.block(key, 0, parked)
  return keys
}

describe('keys that are due for a retry', () => {
  it('are taken one batch at a time, and a key with remaining commands moves to the back', () => {
    const keys = due({ a: 9, b: 9, c: 9 })
    expect(keys.takeDue(2).keys).toEqual(['a', 'b'])
    keys.continueOrFree('a')
    expect(keys.takeDue(2).keys).toEqual(['c', 'a'])
    expect(keys.hasDueKeys).toBe(false)
  })

  it.each([
    [{ a: 10_000 }, 100],
    [{ a: 10_000, b: 10_000, c: 10_000 }, 34],
    [{ a: 10_000, b: 1, c: 9 }, 90],
    [{ a: 60, b: 60, c: 20 }, 40],
  ])('share a batch, with a per-key limit that fills the batch and reads few extra commands: %j', (sizes, keyLimit) => {
    expect(due(sizes).takeDue(100).keyLimit).toBe(keyLimit)
  })

  it('are all applied, each key in order, when there are more keys than fit into a batch', async () => {
    let fails = true
    const n = createNotesApp({ batchCommandsMax: 2, retries: 0, onDeadLetter: 'block', does: () => (fails ? 'throw' : 'accept') })
    await startForTest(n.app)
    const keys = [...'abcde']
    for (const key of keys) await n.app.submit(n.run, { key, value: 0 })
    for (const value of [1, 2]) await Promise.all(keys.map((key) => n.app.enqueue(n.run, { key, value })))
    fails = false
    await Promise.all((await n.app.deadLetters.list()).map(({ position }) => n.app.deadLetters.redrive(position)))
    await expect.poll(async () => (await n.app.status()).counts, { interval: 5 }).toMatchObject({ waiting: 0, blockedKeys: 0 })
    for (const key of keys) expect(n.effects().flatMap((effect) => (effect.key === key ? [effect.value] : []))).toEqual([0, 1, 2])
  })
})

it('lists blocked keys by name, and omits a key that has no parked commands and is about to be unblocked', () => {
  const keys = due({ c: 1, b: 0 })
  keys.block('a', null)
  expect(listBlockedKeys(keys.all())).toEqual([
    { key: 'a', retryAt: null, parked: 0 },
    { key: 'c', retryAt: 0, parked: 1 },
  ])
})

it('groups the errors of a limited number of keys for the doctor, counts the rest, and misses no dead letter', () => {
  const cause = { id: 'x', command: 'add', position: 1, acceptedAt: Date.now(), code: 'handler-failed', message: 'no' }
  const blocked = Array.from({ length: 5_001 }, (_, n) => ({ key: `k${n}`, retryAt: n < 5_000 ? 0 : null, parked: 1, cause }))
  const findings = keyFindings(blocked, { answer: { dead: 1, deadEvents: 0, events: 0, oldest: [] } })
  expect(findings.map(({ details }) => details?.['count'])).toEqual([1, 2_000, 3_000])
})
