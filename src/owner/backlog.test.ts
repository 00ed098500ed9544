import { cpSync } from 'node:fs'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import {
  waitForOutcome,
  codeOf,
  collectEvents,
  nextEvent,
  createNotesApp,
  type Notes,
  startForTest,
  stateOf,
  sendCommand,
  temporaryFolder,
} from '../../test/support/apps.ts'
import { accept, command, defineApp } from '../entries/index.ts'
import { createRandom } from '../std/random.ts'

const fast = { retryBaseMs: 1, retryMaxMs: 1 }
const tiny = { memoryCommandsMax: 16, batchCommandsMax: 4 }

const valuesOf = (n: Notes, key: string): number[] =>
  n
    .effects()
    .filter((effect) => effect.key === key)
    .map(({ value }) => value)

const upTo = (end: number): number[] => Array.from({ length: end }, (_, value) => value)

describe('an enqueued command', () => {
  it('is stored in home when enqueue resolves, and its outcome can be requested later', async () => {
    const n = createNotesApp({ ...fast, retries: 0, onDeadLetter: 'block', does: ({ value }) => (value < 0 ? 'throw' : 'accept') })
    await startForTest(n.app)
    const { position } = await n.app.submit(n.run, { key: 'a', value: -1 })
    const receipt = await n.app.enqueue(n.run, { key: 'a', value: 1 }, { id: 'x' })
    expect((await n.app.status()).counts).toMatchObject({ waiting: 1, waitingBytes: 21 })
    expect(await stateOf(n.app, 'note.run', 'x')).toEqual({ state: 'pending' })
    await n.app.deadLetters.drop(position)
    expect(await receipt.outcome()).toMatchObject({ id: 'x', status: 'committed' })
    expect(await receipt.outcome()).toMatchObject({ id: 'x', status: 'committed' })
    expect((await n.app.status()).counts).toMatchObject({ waiting: 0, waitingBytes: 0 })
    expect((await n.app.status()).inFlight).toBe(0)
  })

  it('is not persisted as a waiting command if it already has an outcome', async () => {
    const n = createNotesApp()
    await startForTest(n.app)
    const appends = collectEvents('headrace:append')
    const receipt = sendCommand(n.app, 'note.run', { key: 'a', value: 1 }, { id: 'x' })
    await n.app.submit(n.run, { key: 'a', value: 2 })
    await receipt.persisted()
    expect(appends).toEqual([])
    expect(await receipt.outcome).toMatchObject({ status: 'committed' })
  })

  it('is written to home in appends of at most batchBytesMax, and is applied in the order of its key', async () => {
    const n = createNotesApp({ ...tiny, batchBytesMax: 1_024 })
    await startForTest(n.app)
    const key = 'k'.repeat(100)
    const appends = collectEvents('headrace:append')
    const receipts = upTo(30).map((value) => sendCommand(n.app, 'note.run', { key, value }))
    // Request persistence in reverse order, so that the later commands request it first.
    await Promise.all(receipts.toReversed().map((receipt) => receipt.persisted()))
    await Promise.all(receipts.map(({ outcome }) => outcome))
    expect(appends.reduce((sum, { commands }) => sum + commands, 0)).toBe(30)
    expect(Math.max(...appends.map(({ commands }) => commands))).toBeLessThanOrEqual(8)
    expect(valuesOf(n, key)).toEqual(upTo(30))
    expect(await n.app.status()).toMatchObject({ inFlight: 0, counts: { waiting: 0 } })
  })

  it('is written to home in a single append with all other waiting commands', async () => {
    const n = createNotesApp()
    await startForTest(n.app)
    const release = await n.hold()
    const appends = collectEvents('headrace:append')
    const receipts = upTo(50).map((value) => n.app.enqueue(n.run, { key: 'a', value }))
    await release()
    await Promise.all(receipts)
    expect(appends.map(({ commands }) => commands)).toEqual([50])
  })

  it('can be awaited by its id by any number of callers, before and after it is applied', async () => {
    const n = createNotesApp()
    await startForTest(n.app)
    const release = await n.hold()
    const wait = (): Promise<unknown> => waitForOutcome(n.app, 'note.run', 'x', AbortSignal.timeout(10_000))
    const receipt = n.app.enqueue(n.run, { key: 'a', value: 1 }, { id: 'x' })
    const early = [wait(), wait()]
    await release()
    await receipt
    const results = await Promise.all([...early, wait()])
    expect(new Set(results.map((result) => JSON.stringify(result))).size).toBe(1)
    expect(results[0]).toMatchObject({ status: 'committed' })
    expect(await codeOf(waitForOutcome(n.app, 'note.run', 'never', AbortSignal.timeout(10_000)))).toBe('outcome-missing')
  })

  it('can be awaited by its id while it is parked, and one aborted wait does not affect another', async () => {
    let poisoned = true
    const n = createNotesApp({
      ...fast,
      retries: 0,
      onDeadLetter: 'block',
      does: ({ value }) => (value === 0 && poisoned ? 'throw' : 'accept'),
    })
    await startForTest(n.app)
    const { position } = await n.app.submit(n.run, { key: 'a', value: 0 })
    await n.app.enqueue(n.run, { key: 'a', value: 1 }, { id: 'x' })
    await n.app.submit(n.run, { key: 'b', value: 9 })
    const gone = new AbortController()
    const leaving = codeOf(waitForOutcome(n.app, 'note.run', 'x', gone.signal))
    const staying = waitForOutcome(n.app, 'note.run', 'x', AbortSignal.timeout(10_000))
    await n.app.submit(n.run, { key: 'b', value: 10 })
    gone.abort()
    expect(await leaving).toBe('wait-aborted')
    poisoned = false
    await n.app.deadLetters.redrive(position)
    expect(await staying).toMatchObject({ status: 'committed' })
    expect((await n.app.status()).inFlight).toBe(0)
  })
})

describe('a backlog that does not fit in memory', () => {
  it('is stored in home and applied exactly once in order per key, for both submit and enqueue', async () => {
    const n = createNotesApp(tiny)
    await startForTest(n.app)
    const release = await n.hold()
    const waiting = upTo(400).map(async (value) => {
      const input = { key: `k${value % 3}`, value }
      if (value % 2 === 0) return (await n.app.submit(value % 5 === 0 ? n.run : n.batch, input)).status
      return (await (await n.app.enqueue(n.run, input)).outcome()).status
    })
    const appended = nextEvent('headrace:append')
    await release()
    expect((await appended).commands).toBeGreaterThan(300)
    expect(new Set(await Promise.all(waiting))).toEqual(new Set(['committed']))
    for (const rest of [0, 1, 2]) expect(valuesOf(n, `k${rest}`)).toEqual(upTo(400).filter((value) => value % 3 === rest))
    expect((await n.app.status()).counts).toMatchObject({ waiting: 0, waitingBytes: 0 })
    expect((await n.app.status()).inFlight).toBe(0)
  })

  it('preserves the order of a key when commands both spill to home and are retried', async () => {
    const failures = new Map([
      [10, 2],
      [50, 1],
      [120, 3],
    ])
    const n = createNotesApp({
      ...tiny,
      ...fast,
      does: ({ value }) => {
        const left = failures.get(value) ?? 0
        failures.set(value, left - 1)
        return left > 0 ? 'throw' : 'accept'
      },
    })
    await startForTest(n.app)
    const random = createRandom(7)
    const outcomes: Promise<unknown>[] = []
    for (const value of upTo(200)) {
      outcomes.push(n.app.submit(random.chance(0.5) ? n.run : n.batch, { key: value % 4 === 0 ? 'b' : 'a', value }))
      if (random.chance(0.05)) await new Promise(setImmediate)
    }
    await Promise.all(outcomes)
    expect(valuesOf(n, 'a')).toEqual(upTo(200).filter((value) => value % 4 !== 0))
    expect(valuesOf(n, 'b')).toEqual(upTo(200).filter((value) => value % 4 === 0))
  })

  it.each([
    ['memory was full', tiny, 40],
    ['one of the commands got a 202 response', {}, 5],
  ])('preserves the order of a key if the owner dies after %s, and the callers resend', async (_, limits, count) => {
    const n = createNotesApp(limits)
    await startForTest(n.app)
    const release = await n.hold()
    for (const value of upTo(count)) sendCommand(n.app, 'note.run', { key: 'a', value }, { id: `${value}` })
    const receipt = n.app.enqueue(n.run, { key: 'a', value: count }, { id: `${count}` })
    const dataDir = temporaryFolder()
    const left = nextEvent('headrace:append', () => {
      cpSync(n.dataDir, dataDir, { recursive: true })
      return true
    })
    await release()
    await left
    await receipt
    const again = createNotesApp({ ...limits, dataDir })
    await startForTest(again.app)
    await Promise.all(upTo(count + 1).map((value) => sendCommand(again.app, 'note.run', { key: 'a', value }, { id: `${value}` }).outcome))
    expect(valuesOf(again, 'a')).toEqual(upTo(count + 1))
  })

  it('spills to home when it exceeds memoryBytesMax, even with few commands', async () => {
    const n = createNotesApp({ memoryBytesMax: 1024 })
    await startForTest(n.app)
    const release = await n.hold()
    const appends = collectEvents('headrace:append')
    const outcomes = upTo(20).map((value) => n.app.submit(n.run, { key: 'x'.repeat(200), value }))
    await release()
    await Promise.all(outcomes)
    expect(appends.reduce((sum, { commands }) => sum + commands, 0)).toBeGreaterThan(10)
    expect(valuesOf(n, 'x'.repeat(200))).toEqual(upTo(20))
  })
})

describe('stopping an app', () => {
  it('applies the commands that are only in memory, and keeps enqueued commands for the next start', async () => {
    const dataDir = temporaryFolder()
    const n = createNotesApp({ dataDir, ...fast, retries: 0, onDeadLetter: 'block', does: ({ value }) => (value < 0 ? 'throw' : 'accept') })
    await startForTest(n.app)
    const { position } = await n.app.submit(n.run, { key: 'b', value: -1 })
    const promised = await Promise.all(upTo(60).map((value) => n.app.enqueue(n.run, { key: 'b', value }, { id: `q${value}` })))
    const release = await n.hold()
    const unkept = upTo(5).map((value) => n.app.submit(n.run, { key: 'a', value }).then(({ status }) => status))
    const late = promised.map(({ outcome }) => codeOf(outcome()))
    await new Promise(setImmediate)
    const stopping = n.app.stop()
    expect(await codeOf(n.app.submit(n.run, { key: 'a', value: 999 }))).toBe('stopping')
    await release()
    await stopping
    expect(await Promise.all(unkept)).toEqual(new Array<string>(5).fill('committed'))
    expect(new Set(await Promise.all(late))).toEqual(new Set(['stopping']))
    expect(n.effects()).toHaveLength(5)

    const again = createNotesApp({ dataDir })
    await startForTest(again.app)
    await again.app.deadLetters.drop(position)
    expect(await waitForOutcome(again.app, 'note.run', 'q59', AbortSignal.timeout(10_000))).toMatchObject({ status: 'committed' })
    expect(valuesOf(again, 'b')).toEqual(upTo(60))
    expect((await again.app.status()).counts).toMatchObject({ waiting: 0 })
  })

  it('finishes within stopTimeoutMs if a handler hangs, and notifies the waiting callers', async () => {
    const n = createNotesApp({ stopTimeoutMs: 50 })
    await startForTest(n.app)
    const held = codeOf(n.app.submit(n.pass, { gate: 'never' }))
    await n.gates.reached('never')
    await n.app.stop()
    expect(await held).toBe('stopping')
    n.gates.open('never')
  })

  it('twice has the same effect as once, and is harmless before the start', async () => {
    const n = createNotesApp()
    await n.app.stop()
    const m = createNotesApp()
    await startForTest(m.app)
    await Promise.all([m.app.stop(), m.app.stop()])
    expect((await m.app.status()).state).toBe('stopped')
    expect(await codeOf(m.app.submit(m.run, { key: 'a', value: 1 }))).toBe('stopping')
  })

  it('during its startup leaves nothing open', async () => {
    const n = createNotesApp()
    const starting = codeOf(n.app.start())
    await n.app.stop()
    expect(['nothing', 'stopping']).toContain(await starting)
    // A second app can start in the same data directory, which proves that the directory's lock was released.
    const other = createNotesApp({ dataDir: n.dataDir })
    await startForTest(other.app)
  })
})

describe('a restart', () => {
  it('keeps a key blocked and its parked commands in order, until a redrive releases them', async () => {
    const dataDir = temporaryFolder()
    const n = createNotesApp({
      dataDir,
      ...fast,
      retries: 0,
      onDeadLetter: 'block',
      does: ({ value }) => (value === 0 ? 'throw' : 'accept'),
    })
    await startForTest(n.app)
    const { position } = await n.app.submit(n.run, { key: 'a', value: 0 })
    for (let value = 1; value <= 5; value++) await n.app.enqueue(n.run, { key: 'a', value })
    await n.app.submit(n.run, { key: 'b', value: 100 })
    await n.app.stop()

    const again = createNotesApp({ dataDir, ...fast, onDeadLetter: 'block' })
    await startForTest(again.app)
    expect(await again.app.deadLetters.blockedKeys()).toMatchObject([{ key: 'a', retryAt: null, parked: 5 }])
    const newer = again.app.submit(again.run, { key: 'a', value: 6 })
    await again.app.submit(again.run, { key: 'b', value: 101 })
    expect(valuesOf(again, 'a')).toEqual([])
    await again.app.deadLetters.redrive(position)
    await newer
    expect(valuesOf(again, 'a')).toEqual([0, 1, 2, 3, 4, 5, 6])
  })

  it('preserves a scheduled retry', async () => {
    const dataDir = temporaryFolder()
    const n = createNotesApp({
      dataDir,
      retryBaseMs: 60_000,
      retryMaxMs: 3_600_000,
      does: ({ value }) => (value === 0 ? 'throw' : 'accept'),
    })
    await startForTest(n.app)
    const callers = [0, 1].map((value) => codeOf(n.app.submit(n.run, { key: 'a', value })))
    await n.app.submit(n.run, { key: 'b', value: 100 })
    const [blocked] = await n.app.deadLetters.blockedKeys()
    expect(blocked).toMatchObject({ key: 'a', parked: 2 })
    expect(blocked?.retryAt).toBeGreaterThan(Date.now())
    await n.app.stop()
    // Both commands are stored in home, so the callers get 'outcome-unknown'. If the callers resent the commands with new ids,
    // each command would be applied twice.
    expect(await Promise.all(callers)).toEqual(['outcome-unknown', 'outcome-unknown'])

    const again = createNotesApp({ dataDir, retryBaseMs: 60_000, retryMaxMs: 3_600_000 })
    await startForTest(again.app)
    expect(await again.app.deadLetters.blockedKeys()).toEqual([blocked])
    // After the restart, newer commands of the blocked key must still wait behind the retry.
    void again.app.submit(again.run, { key: 'a', value: 2 }).catch(() => undefined)
    await again.app.submit(again.run, { key: 'b', value: 101 })
    expect(valuesOf(again, 'a')).toEqual([])
  })

  it("between two batches of a key's parked commands preserves their order", async () => {
    const dataDir = temporaryFolder()
    let closed = true
    const n = createNotesApp({
      dataDir,
      ...fast,
      stopTimeoutMs: 30,
      retries: 0,
      onDeadLetter: 'block',
      batchCommandsMax: 2,
      memoryCommandsMax: 16,
      does: ({ value }) => (value === 0 && closed ? 'throw' : 'accept'),
    })
    await startForTest(n.app)
    const { position } = await n.app.submit(n.run, { key: 'a', value: 0 })
    for (let value = 1; value <= 6; value++) await n.app.enqueue(n.run, { key: 'a', value })
    await n.app.submit(n.run, { key: 'b', value: 100 })
    closed = false
    const firstBatch = nextEvent('headrace:batch')
    await n.app.deadLetters.redrive(position)
    await firstBatch
    // Stop the app after the first batch, before the remaining commands are applied.
    await n.app.stop()
    expect(valuesOf(n, 'a').length).toBeLessThan(7)

    const again = createNotesApp({ dataDir, ...fast, batchCommandsMax: 2, memoryCommandsMax: 16 })
    await startForTest(again.app)
    expect(await again.app.submit(again.run, { key: 'a', value: 7 })).toMatchObject({ status: 'committed' })
    expect(valuesOf(again, 'a')).toEqual(upTo(8))
  })
})

describe('a stored command that is left for another version of the app', () => {
  const name = 'thing.put'
  const [old, later] = [z.object({ cents: z.int() }), z.object({ amount: z.object({ cents: z.int(), currency: z.string() }) })]

  /**
   * Blocks a key with a failing command, enqueues a second command behind it, and stops the app. Returns the data
   * directory and the position of the failed command.
   */
  async function left(): Promise<{ readonly dataDir: string; readonly position: number }> {
    const dataDir = temporaryFolder()
    const options = { input: old, key: () => 'k', retries: 0, onDeadLetter: 'block' as const }
    const put = command(name, { ...options, run: ({ input }) => (input.cents < 0 ? Promise.reject(new Error('no')) : accept()) })
    const first = await startForTest(defineApp({ name: 'shop', commands: [put], dataDir }))
    const { position } = await first.submit(put, { cents: -1 })
    await first.enqueue(put, { cents: 7 }, { id: 'left' })
    await first.stop()
    return { dataDir, position }
  }

  it("is validated by that version's schema, which may also accept the old input format", async () => {
    const { dataDir, position } = await left()
    const both = later.or(old.transform(({ cents }) => ({ amount: { cents, currency: 'EUR' } })))
    const put = command(name, { input: both, key: () => 'k', run: ({ input }) => accept(input.amount) })
    const newer = await startForTest(defineApp({ name: 'shop', commands: [put], dataDir }))
    await newer.deadLetters.drop(position)
    const { body } = await waitForOutcome(newer, name, 'left', AbortSignal.timeout(10_000))
    expect(JSON.parse(body)).toMatchObject({ status: 'committed', result: { cents: 7, currency: 'EUR' } })
  })

  it("becomes a dead letter with its original input if that version's schema refuses it", async () => {
    const { dataDir, position } = await left()
    const put = command(name, { input: later, key: () => 'k', run: () => accept() })
    const newer = await startForTest(defineApp({ name: 'shop', commands: [put], dataDir }))
    await newer.deadLetters.drop(position)
    const { body } = await waitForOutcome(newer, name, 'left', AbortSignal.timeout(10_000))
    expect(JSON.parse(body)).toMatchObject({ status: 'failed', code: 'input-invalid' })
    expect(await newer.deadLetters.list()).toMatchObject([{ input: '{"cents":7}' }])
  })
})
