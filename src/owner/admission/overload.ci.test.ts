/** Tests what the callers of a real app receive while commands arrive faster than they can be written. */
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import {
  afterTest,
  collectEvents,
  nextEvent,
  type Notes,
  createNotesApp,
  startForTest,
  sendCommand,
  stateOf,
  temporaryFolder,
  type TestReceipt,
} from '../../../test/support/apps.ts'
import type { HeadraceError } from '../../entries/index.ts'
import { sqliteQueue } from '../../components/queue/sqlite/engine.ts'

const capacity = 20

// Use a fake clock, so that each test controls how long a batch takes, regardless of the speed of the machine.
beforeEach(() => void vi.useFakeTimers({ toFake: ['performance'] }))
afterEach(() => void vi.useRealTimers())

/** Sends commands as single requests whose clients wait for the outcome. */
const send = ({ app }: Notes, commands: number, tenant = 'default', key = tenant): TestReceipt[] =>
  Array.from({ length: commands }, (_, value) => sendCommand(app, 'note.batch', { key, value }, { tenant, prompt: true }))

/** Returns how many commands got each status or error code. */
async function resultsOf(receipts: readonly TestReceipt[]): Promise<Record<string, number>> {
  const counts: Record<string, number> = {}
  for (const { outcome } of receipts) {
    const result = await outcome.then(
      ({ status }) => status as string,
      (error: HeadraceError) => error.code,
    )
    counts[result] = (counts[result] ?? 0) + 1
  }
  return counts
}

/** Starts an app that writes 100 commands a second. */
async function running(options: Parameters<typeof createNotesApp>[0] = {}): Promise<Notes> {
  const does = (): 'accept' => {
    vi.advanceTimersByTime(10)
    return 'accept'
  }
  const n = createNotesApp({ batchCommandsMax: capacity, memoryCommandsMax: 2 * capacity, does, ...options })
  await startForTest(n.app)
  return n
}

describe('a crowd', () => {
  it('is served completely and in order by an app that has just started', async () => {
    const n = await running()
    expect(await resultsOf(send(n, 600))).toEqual({ committed: 600 })
    expect(n.effects().map(({ value }) => value)).toEqual(Array.from({ length: 600 }, (_, value) => value))
  })

  it('is served as far as it fits into five seconds, and the rest is refused before any batch', async () => {
    const n = await running()
    await resultsOf(send(n, 3 * capacity))
    const [crowd, small] = [send(n, 600), send(n, 2, 'small')]
    expect(await resultsOf(crowd.slice(526))).toEqual({ 'queue-slow': 74 })
    expect(n.effects()).toHaveLength(3 * capacity)
    expect(await resultsOf([...crowd.slice(0, 526), ...small])).toEqual({ committed: 528 })
  })

  it('delays a caller with another key by at most two batches', async () => {
    const n = await running()
    const crowd = send(n, 200)
    await nextEvent('headrace:batch')
    await resultsOf(send(n, 1, 'default', 'other'))
    expect(n.effects().length).toBeLessThanOrEqual(3 * capacity)
    await resultsOf(crowd)
  })

  it('is reported as pending, and is served before the app stops', async () => {
    const n = await running()
    const release = await n.hold()
    const crowd = send(n, 200)
    expect(await stateOf(n.app, 'note.batch', crowd[199]?.id as string)).toEqual({ state: 'pending' })
    const stopped = n.app.stop()
    await release()
    await stopped
    expect(await resultsOf(crowd)).toEqual({ committed: 200 })
  })

  it('gets back the rate of a request whose caller has left', async () => {
    const n = await running({ rates: { key: { commands: 30, seconds: 3_600 } } })
    const crowd = send(n, capacity, 'crowd')
    const message = { command: 'note.batch', tenant: 'default', caller: '', input: '{"key":"default","value":1}' }
    const flags = { patient: false, prompt: true, again: false, suspect: false }
    const caller = { settled: () => {}, kept: () => {}, refused: () => {} }
    for (let id = 0; id < 30; id++) n.app.link.take({ ...message, ...flags, id: String(id) }, caller).leave?.()
    expect(await resultsOf([...crowd, ...send(n, 31)])).toEqual({ 'committed': capacity + 30, 'rate-limited': 1 })
  })

  it('gets the storage error together while the storage fails, and is served after it recovers', async () => {
    const n = await running({ batchRetriesMax: 0 })
    const other = new DatabaseSync(join(n.dataDir, 'sums.sqlite'))
    afterTest(() => other.close())
    other.exec('begin immediate')
    // Keep the fake clock running, because the wait for a lock ends only when its timeout expires.
    const clock = setInterval(() => vi.advanceTimersByTime(100), 1)
    afterTest(() => clearInterval(clock))
    const failures = collectEvents('headrace:retry')
    const crowd = send(n, 100 * capacity)
    vi.advanceTimersByTime(5_001)
    expect(await resultsOf(crowd)).toEqual({ 'sql-busy': 100 * capacity })
    // Only the commands that were accepted before the first failure are attempted.
    expect(failures.map(({ commands }) => commands)).toEqual([capacity, capacity / 2])
    clearInterval(clock)
    other.exec('rollback')
    expect(await resultsOf(send(n, 200))).toEqual({ committed: 200 })
  })
})

it('with a command queue, a small command does not overtake a large bulk line of its key that waits for capacity', async () => {
  // A resend is refused only after the queue has been empty for a while.
  vi.useRealTimers()
  const { app } = createNotesApp({ waitingBytesMax: 4_096 })
  afterTest(() => app.stop())
  await app.start({ queue: sqliteQueue({ file: join(temporaryFolder(), 'queue.sqlite') }) })
  const sendFirst = () => sendCommand(app, 'note.run', { key: 'a', value: 0 }, { id: 'first' })
  await sendFirst().outcome
  sendCommand(app, 'note.run', { key: 'a', value: 1, padding: 'x'.repeat(4_096) }, { patient: true }).outcome.catch(() => {})
  const later = [false, true].map((again) => sendCommand(app, 'note.run', { key: 'a', value: 2 }, { again }))
  expect(await resultsOf(later)).toEqual({ 'queue-full': 2 })
  expect(await resultsOf([sendFirst(), sendCommand(app, 'note.run', { key: 'b', value: 3 })])).toEqual({ committed: 2 })
})
