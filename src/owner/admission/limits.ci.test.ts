import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import { z } from 'zod'
import {
  codeOf,
  errorOf,
  collectEvents,
  nextEvent,
  createNotesApp,
  type NotesOptions,
  startForTest,
  stateOf,
  temporaryFolder,
} from '../../../test/support/apps.ts'
import { accept, command, defineApp } from '../../entries/index.ts'

const blocking: NotesOptions = {
  retryBaseMs: 1,
  retryMaxMs: 1,
  retries: 0,
  onDeadLetter: 'block',
  does: ({ value }) => (value < 0 ? 'throw' : 'accept'),
}

describe('an app at its limits', () => {
  it('immediately refuses a command above inFlightMax, sets retryAfterMs, and stores nothing for that command', async () => {
    const n = createNotesApp({ inFlightMax: 5 })
    await startForTest(n.app)
    const release = await n.hold()
    const admissions = collectEvents('headrace:admission')
    const taken = [1, 2, 3, 4].map((value) => n.app.submit(n.run, { key: 'a', value }))
    const refused = await errorOf(n.app.submit(n.run, { key: 'a', value: 5 }, { id: 'x' }))
    expect(refused).toMatchObject({ code: 'overloaded', status: 429, retryable: true })
    expect(refused.retryAfterMs).toBeGreaterThanOrEqual(1_000)
    expect(admissions.map(({ answer }) => answer)).toEqual(['taken', 'taken', 'taken', 'taken', 'overloaded'])
    expect(await stateOf(n.app, 'note.run', 'x')).toEqual({ state: 'unknown' })
    // The refusal stored nothing, so the command is applied exactly once when it is resent with the same id.
    await release()
    await Promise.all(taken)
    expect(await n.app.submit(n.run, { key: 'a', value: 5 }, { id: 'x' })).toMatchObject({ status: 'committed' })
    expect(n.effects().map(({ value }) => value)).toEqual([1, 2, 3, 4, 5])
    expect((await n.app.status()).inFlight).toBe(0)
  })

  it('refuses commands above inFlightMax without validating them, while slow schemas are still running', async () => {
    const checked = Promise.withResolvers<boolean>()
    const ids = new Set<string>()
    const isKnown = (id: string): Promise<boolean> => {
      ids.add(id)
      return checked.promise
    }
    const slow = command('thing.check', { input: z.object({ id: z.string().refine(isKnown) }), key: ({ id }) => id, run: () => accept() })
    const app = await startForTest(defineApp({ name: 'a', commands: [slow], inFlightMax: 3, dataDir: temporaryFolder() }))
    const admissions = Array.from({ length: 10 }, (_, n) => codeOf(app.submit(slow, { id: String(n) })))
    expect(await Promise.all(admissions.slice(3))).toEqual(Array.from({ length: 7 }, () => 'overloaded'))
    expect((await app.status()).inFlight).toBe(3)
    expect(ids.size).toBe(3)
    checked.resolve(true)
    expect(await Promise.all(admissions.slice(0, 3))).toEqual(['nothing', 'nothing', 'nothing'])
    expect((await app.status()).inFlight).toBe(0)
  })

  it('refuses commands above waitingCommandsMax', async () => {
    const n = createNotesApp({ ...blocking, waitingCommandsMax: 3 })
    await startForTest(n.app)
    const { position } = await n.app.submit(n.run, { key: 'a', value: -1 })
    for (let value = 1; value <= 3; value++) await n.app.enqueue(n.run, { key: 'a', value })
    const refused = await errorOf(n.app.submit(n.run, { key: 'b', value: 4 }))
    expect(refused).toMatchObject({ code: 'queue-full', status: 503, retryAfterMs: expect.any(Number) })
    const free = nextEvent('headrace:batch', ({ commands }) => commands === 3)
    await n.app.deadLetters.drop(position)
    await free
    expect(await n.app.submit(n.run, { key: 'a', value: 4 })).toMatchObject({ status: 'committed' })
    expect(n.effects().map(({ value }) => value)).toEqual([1, 2, 3, 4])
  })

  it('refuses commands above waitingBytesMax, and frees the bytes of applied, failed, redriven and dropped commands', async () => {
    let poisoned = true
    const n = createNotesApp({ ...blocking, waitingBytesMax: 1024, does: ({ value }) => (value < 0 && poisoned ? 'throw' : 'accept') })
    await startForTest(n.app)
    const key = 'x'.repeat(100)
    const raise = async (position: number, healed: boolean): Promise<void> => {
      poisoned = !healed
      await (healed ? n.app.deadLetters.redrive(position) : n.app.deadLetters.drop(position))
    }
    for (const healed of [false, true, true]) {
      poisoned = true
      const { position } = await n.app.submit(n.run, { key, value: -1 })
      await raise(position, healed)
      await n.app.submit(n.run, { key, value: 1000 })
    }
    expect((await n.app.status()).counts).toMatchObject({ waiting: 0, waitingBytes: 0 })
    poisoned = true
    const { position } = await n.app.submit(n.run, { key, value: -1 })
    const capacity = Math.floor(1024 / JSON.stringify({ key, value: 1 }).length)
    for (let value = 1; value <= capacity; value++) await n.app.enqueue(n.run, { key, value })
    expect(await codeOf(n.app.enqueue(n.run, { key, value: 9 }))).toBe('queue-full')
    const free = nextEvent('headrace:batch', ({ commands }) => commands === capacity)
    await raise(position, false)
    await free
    expect(await n.app.submit(n.run, { key, value: 9 })).toMatchObject({ status: 'committed' })
    expect((await n.app.status()).counts).toMatchObject({ waiting: 0, waitingBytes: 0 })
  })

  it('refuses a command if its expected wait exceeds expectedWaitMsMax', async () => {
    const n = createNotesApp({ expectedWaitMsMax: 1, batchCommandsMax: 1, memoryCommandsMax: 16 })
    await startForTest(n.app)
    // Run one slow batch, because the owner estimates the expected wait from the duration of earlier batches.
    const held = n.app.submit(n.pass, { gate: 'slow' })
    await n.gates.reached('slow')
    await new Promise((resolve) => setTimeout(resolve, 30))
    n.gates.open('slow')
    await held
    const release = await n.hold()
    const codes = await Promise.all(
      Array.from({ length: 3 }, (_, value) => codeOf(Promise.race([n.app.submit(n.run, { key: 'a', value }), new Promise(setImmediate)]))),
    )
    expect(codes.at(-1)).toBe('queue-slow')
    expect((await n.app.status()).expectedWaitMs).toBeGreaterThan(1)
    await release()
  })

  it('does not include the commands of a blocked key in the expected wait', async () => {
    const n = createNotesApp(blocking)
    await startForTest(n.app)
    await n.app.submit(n.run, { key: 'a', value: -1 })
    for (let value = 1; value <= 20; value++) await n.app.enqueue(n.run, { key: 'a', value })
    await n.app.submit(n.run, { key: 'b', value: 1 })
    expect(await n.app.status()).toMatchObject({ expectedWaitMs: 0, counts: { parked: 20 } })
  })
})

describe('stored outcomes', () => {
  // Use a fake clock, so that the results do not depend on the speed of the machine.
  beforeEach(() => {
    vi.useFakeTimers({ toFake: ['performance', 'setInterval', 'clearInterval'] })
  })
  afterEach(() => {
    vi.useRealTimers()
  })

  /** Advances the fake clock, and lets the app run its periodic deletion of expired outcomes. */
  const pass = async (ms: number): Promise<void> => {
    await vi.advanceTimersByTimeAsync(ms)
    for (let turn = 0; turn < 20; turn++) await new Promise(setImmediate)
  }

  it('are never deleted early: at outcomesMax, new commands are refused until old outcomes expire', async () => {
    const n = createNotesApp({ outcomesMax: 1_000, outcomeRetentionMs: 1_000 })
    await startForTest(n.app)
    const upTo1000 = Array.from({ length: 1_000 }, (_, value) =>
      n.app.submit(n.batch, { key: `k${value % 50}`, value }, { id: `id${value}` }),
    )
    await Promise.all(upTo1000)
    await pass(900)
    expect(await errorOf(n.app.submit(n.batch, { key: 'a', value: 1 }))).toMatchObject({ code: 'queue-full', status: 503 })
    expect(await stateOf(n.app, 'note.batch', 'id0')).toMatchObject({ state: 'done' })
    while ((await codeOf(n.app.submit(n.batch, { key: 'a', value: 1 }))) === 'queue-full') await pass(100)
    expect(await stateOf(n.app, 'note.batch', 'id0')).toEqual({ state: 'unknown' })
  })

  it('are deleted after their retention period, and not before', async () => {
    const n = createNotesApp({ outcomeRetentionMs: 1_000 })
    await startForTest(n.app)
    await n.app.submit(n.run, { key: 'a', value: 1 }, { id: 'old' })
    await pass(900)
    expect(await stateOf(n.app, 'note.run', 'old')).toMatchObject({ state: 'done' })
    while ((await stateOf(n.app, 'note.run', 'old')).state === 'done') await pass(100)
    expect(await n.app.submit(n.run, { key: 'a', value: 2 }, { id: 'old' })).toMatchObject({ status: 'committed' })
  })
})
