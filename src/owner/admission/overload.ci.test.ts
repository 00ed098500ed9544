/**
 * Tests what callers receive while commands arrive faster than they can be written. The tests use real apps. To
 * overload an app, they send five times as many commands during each batch as fit into the next batch.
 */
import { join } from 'node:path'
import { DatabaseSync } from '@photostructure/sqlite'
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import { z } from 'zod'
import {
  afterTest,
  nextEvent,
  type Notes,
  createNotesApp,
  startForTest,
  sendCommand,
  temporaryFolder,
  type TestReceipt,
} from '../../../test/support/apps.ts'
import { accept, type App, command, defineApp, type HeadraceError } from '../../index.ts'

const capacity = 20
const limits = { batchCommandsMax: capacity, memoryCommandsMax: 1_000 }
const small = Array.from({ length: 9 }, (_, index) => `small-${index}`)

// Use a fake clock, so that each test controls how long a batch takes, regardless of the speed of the machine.
beforeEach(() => {
  vi.useFakeTimers({ toFake: ['performance'] })
})
afterEach(() => {
  vi.useRealTimers()
})

/** Sends commands as single requests whose clients wait for the outcome, so an overloaded owner may refuse them. */
const send = (app: App, commands: number, tenant = 'greedy', name = 'note.batch', key = tenant): TestReceipt[] =>
  Array.from({ length: commands }, (_, value) => sendCommand(app, name, { key, value }, { tenant, prompt: true }))

/**
 * Resolves when the next batch has committed, before the owner collects the following batch. Advances the clock so that
 * the committed batch takes 30 ms.
 */
async function batch(): Promise<void> {
  await nextEvent('headrace:batch')
  vi.advanceTimersByTime(30)
}

/**
 * Sends five times the batch size during each batch, until a command is refused. No earlier caller is still waiting
 * when the test sends its next commands.
 */
async function overload(app: App, name?: string): Promise<void> {
  let refused = false
  while (!refused) {
    const after = batch()
    for (const { outcome } of send(app, capacity * 5, 'greedy', name))
      outcome.catch(() => {
        refused = true
      })
    await after
  }
}

async function resultsOf(receipts: readonly TestReceipt[]): Promise<string[]> {
  return Promise.all(
    receipts.map(({ outcome }) =>
      outcome.then(
        ({ status }) => status as string,
        (error: HeadraceError) => error.code,
      ),
    ),
  )
}

const committed = async (receipts: readonly TestReceipt[]): Promise<number> =>
  (await resultsOf(receipts)).filter((result) => result === 'committed').length

async function running(options: Parameters<typeof createNotesApp>[0] = limits): Promise<Notes> {
  const n = createNotesApp(options)
  await startForTest(n.app)
  return n
}

describe('a load above the write capacity', () => {
  it('is written completely if it is only a short burst', async () => {
    const { app } = await running()
    expect(await committed(send(app, capacity * 40))).toBe(capacity * 40)
  })

  it('is refused immediately if it persists, except for the commands that fit into one batch', async () => {
    const { app } = await running()
    await overload(app)
    const receipts = send(app, capacity * 5)
    expect(await committed(receipts)).toBe(capacity)
    const errors = await Promise.all(receipts.map(({ outcome }) => outcome.catch((error: unknown) => error)))
    expect(errors.at(-1)).toMatchObject({ code: 'queue-slow', status: 503, retryAfterMs: 1_000 })
  })

  it('causes refusals only for the one tenant of ten that exceeds its share, in any order of arrival', async () => {
    const { app } = await running()
    await overload(app)
    const ofGreedy: TestReceipt[] = []
    const ofSmall: TestReceipt[] = []
    for (const greedyFirst of [true, false]) {
      const after = batch()
      if (greedyFirst) ofGreedy.push(...send(app, capacity * 5))
      for (const tenant of small) ofSmall.push(...send(app, 2, tenant))
      if (!greedyFirst) ofGreedy.push(...send(app, capacity * 5))
      await after
    }
    expect(await committed(ofSmall)).toBe(2 * 2 * small.length)
    expect(await committed(ofGreedy)).toBe(2 * (capacity - 2 * small.length))
  })

  it('is accepted from a greedy tenant up to the capacity that the other tenants leave unused', async () => {
    const { app } = await running()
    await overload(app)
    const receipts = send(app, capacity * 5)
    expect(await committed([...send(app, 1, 'small'), ...receipts])).toBe(capacity)
    expect(await committed(receipts)).toBe(capacity - 1)
  })

  it('is also refused if the preceding burst did not fit in memory', async () => {
    const { app } = await running({ ...limits, memoryCommandsMax: capacity })
    await overload(app)
    expect(await committed(send(app, capacity * 5))).toBeLessThanOrEqual(capacity)
  })

  it('is not refused while it waits behind a larger backlog of acknowledged commands', async () => {
    const { app, batch: note } = await running()
    await overload(app)
    const after = batch()
    for (let value = 0; value < capacity * 10; value++) void app.enqueue(note, { key: 'later', value })
    await after
    expect(await committed(send(app, capacity * 3))).toBe(capacity * 3)
  })

  it.each(['fewer commands arrive', 'no commands arrive'])('is treated as a new burst after a short period in which %s', async (moment) => {
    const { app } = await running()
    await overload(app)
    const receipts: TestReceipt[] = []
    if (moment === 'no commands arrive') vi.advanceTimersByTime(200)
    else
      for (let batches = 0; batches < 6; batches++) {
        const after = batch()
        receipts.push(...send(app, capacity - 1))
        await after
      }
    receipts.push(...send(app, capacity * 5))
    expect(await committed(receipts)).toBe(receipts.length)
  })
})

describe('a backlog that builds up during a stall', () => {
  /** Sends twice the batch size during each of ten batches. Resolves with the distinct statuses and error codes of the responses. */
  async function backlog(app: App): Promise<string[]> {
    const receipts: TestReceipt[] = []
    for (let batches = 0; batches < 10; batches++) {
      const after = batch()
      receipts.push(...send(app, capacity * 2))
      await after
    }
    const results = await resultsOf(receipts)
    await new Promise(setImmediate)
    return [...new Set(results)]
  }

  /** Simulates a batch that takes `ms` milliseconds, as when its database server does not respond. */
  async function stand(n: Notes, ms: number, commands = 1): Promise<void> {
    const after = nextEvent('headrace:batch')
    send(n.app, commands)
    await after
    vi.advanceTimersByTime(ms)
    await new Promise(setImmediate)
  }

  /** Locks the SQLite file from a second connection, as another program would. Returns a function that releases the lock. */
  function lock(n: Notes): () => void {
    const other = new DatabaseSync(join(n.dataDir, 'sums.sqlite'))
    afterTest(() => other.close())
    other.exec('begin immediate')
    // Keep the fake clock running, because the wait for a lock ends only when its timeout expires.
    const clock = setInterval(() => vi.advanceTimersByTime(100), 1)
    afterTest(() => clearInterval(clock))
    return () => {
      clearInterval(clock)
      other.exec('rollback')
    }
  }

  async function lastingOverload(app: App): Promise<void> {
    for (const from = performance.now(); performance.now() - from < 2_500; ) await overload(app)
  }

  async function inUse(options: Parameters<typeof createNotesApp>[0] = limits): Promise<Notes> {
    const n = await running(options)
    for (let batches = 0; batches < 8; batches++) await stand(n, 30)
    return n
  }

  it('is written, and excess commands are refused again after three times the length of the stall', async () => {
    const n = await inUse()
    await stand(n, 2_000)
    vi.advanceTimersByTime(5_000)
    expect(await backlog(n.app)).toEqual(['committed'])
    vi.advanceTimersByTime(1_000)
    expect(await backlog(n.app)).toContain('queue-slow')
  })

  it('gets a grace period of at most 30 seconds', async () => {
    const n = await inUse()
    await stand(n, 600_000)
    vi.advanceTimersByTime(30_000)
    expect(await backlog(n.app)).toContain('queue-slow')
  })

  it('gets no grace period if every batch is slow', async () => {
    const n = await running()
    for (let batches = 0; batches < 4; batches++) await stand(n, 2_000)
    expect(await backlog(n.app)).toContain('queue-slow')
  })

  it('gets no grace period if the app was already overloaded', async () => {
    const { app } = await inUse()
    await lastingOverload(app)
    const after = nextEvent('headrace:batch')
    void resultsOf(send(app, capacity * 5))
    await after
    const receipts = send(app, capacity * 5)
    vi.advanceTimersByTime(2_000)
    expect(await committed(receipts)).toBe(capacity)
  })

  it('gets no grace period during an overload, even if all waiting commands fit into one batch', async () => {
    const n = await inUse()
    await lastingOverload(n.app)
    await stand(n, 2_000)
    expect(await backlog(n.app)).toContain('queue-slow')
  })

  it('gets no grace period if the batch was slow only because it was large', async () => {
    const n = await running()
    await stand(n, 100)
    await stand(n, 100 * capacity, capacity)
    expect(await backlog(n.app)).toContain('queue-slow')
  })

  it.each([
    ['the first batch', []],
    ['one slow batch', [30, 900]],
    ['a long pause', [30, 600_000]],
    ['a long pause and a few batches', [30, 600_000, 30, 30]],
  ])('is written if the stall occurs during or after %s', async (_, before) => {
    const n = await running()
    for (const ms of before) await stand(n, ms)
    vi.advanceTimersByTime(60_000)
    await stand(n, 2_000)
    expect(await backlog(n.app)).toEqual(['committed'])
  })

  it('gets a longer grace period after each further stall, up to a limit', async () => {
    const n = await inUse()
    await stand(n, 1_000)
    const from = performance.now()
    let isRefused = false
    for (let batches = 1; !isRefused && batches < 100; batches++) {
      const after = batch()
      for (const { outcome } of send(n.app, capacity + 5)) outcome.catch(() => (isRefused = true))
      await after
      if (batches % 4 === 0) vi.advanceTimersByTime(5_000)
    }
    expect(performance.now() - from).toBeGreaterThan(30_000)
    expect(performance.now() - from).toBeLessThan(70_000)
  })

  it('gets no grace period long after a write has failed', async () => {
    const n = await inUse({ ...limits, batchRetriesMax: 0 })
    const unlock = lock(n)
    expect(await resultsOf(send(n.app, 1))).toEqual(['sql-busy'])
    unlock()
    await new Promise(setImmediate)
    vi.advanceTimersByTime(600_000)
    await stand(n, 30)
    expect(await backlog(n.app)).toContain('queue-slow')
  })

  it('is refused with the storage error while the storage fails, and is written after it recovers', async () => {
    const n = await inUse({ ...limits, batchRetriesMax: 0 })
    const unlock = lock(n)
    const receipts: TestReceipt[] = []
    for (let batches = 0; batches < 12; batches++) {
      receipts.push(...send(n.app, capacity * 3))
      await nextEvent('headrace:retry')
    }
    expect(new Set(await resultsOf(receipts))).toEqual(new Set(['sql-busy']))
    unlock()
    await stand(n, 30)
    expect(await backlog(n.app)).toEqual(['committed'])
  })
})

describe('while commands are being shed,', () => {
  it('acknowledged commands are written, and so are commands that a previous owner may have accepted', async () => {
    const { app } = await running()
    await overload(app)
    const acknowledged = send(app, 5)
    void Promise.allSettled(acknowledged.map((receipt) => receipt.persisted()))
    const again = Array.from({ length: 5 }, (_, value) =>
      sendCommand(app, 'note.batch', { key: 'again', value }, { tenant: 'greedy', prompt: true, suspect: true }),
    )
    send(app, capacity * 5)
    for (const tenant of small) send(app, 3, tenant)
    expect(await committed([...acknowledged, ...again])).toBe(10)
  })

  it('the commands of each key stay in order', async () => {
    const { app, run, effects } = await running()
    await overload(app)
    for (let round = 0; round < 5; round++) {
      const after = batch()
      for (const tenant of ['greedy', ...small, 'greedy']) send(app, tenant === 'greedy' ? capacity : 2, tenant, 'note.batch', 'shared')
      await after
    }
    await app.submit(run, { key: 'last', value: 1 })
    const positions = effects().flatMap(({ key, position }) => (key === 'shared' ? [position] : []))
    expect(positions.length).toBe(5 * capacity)
    expect(positions).toEqual(positions.toSorted((a, b) => a - b))
  })

  it('low-priority commands are refused first, and no command overtakes another', async () => {
    const applied: string[] = []
    const commands = (['high', 'normal', 'low'] as const).map((priority) =>
      command(`ticket.${priority}`, {
        input: z.object({ value: z.int() }),
        key: () => 'all',
        priority,
        run: () => {
          applied.push(priority)
          return accept()
        },
      }),
    )
    const app = await startForTest(defineApp({ name: 'tickets', commands, dataDir: temporaryFolder(), ...limits }))
    await overload(app, 'ticket.normal')
    const sent = (['low', 'normal', 'high', 'low'] as const).map((priority, index) =>
      send(app, [capacity, 15, 8, 5][index] as number, 'anybody', `ticket.${priority}`),
    )
    expect(await Promise.all(sent.map(committed))).toEqual([0, 12, 8, 0])
    expect(applied.slice(-capacity)).toEqual([...Array<string>(12).fill('normal'), ...Array<string>(8).fill('high')])
  })
})
