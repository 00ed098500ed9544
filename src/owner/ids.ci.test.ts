import { join } from 'node:path'
import { describe, expect, it, onTestFinished } from 'vitest'
import { z } from 'zod'
import {
  waitForOutcome,
  codeOf,
  collectEvents,
  createNotesApp,
  startForTest,
  stateOf,
  sendCommand,
  temporaryFolder,
} from '../../test/support/apps.ts'
import { openDatabase } from '../connections/sqlite/file.ts'
import { sqlite } from '../entries/sqlite.ts'
import { accept, command, defineApp } from '../entries/index.ts'

const fast = { retryBaseMs: 1, retryMaxMs: 1 }

describe('a repeated id', () => {
  for (const form of ['batch', 'run'] as const) {
    it(`of an in-flight command gets the same outcome, and the command is applied once (${form})`, async () => {
      const n = createNotesApp()
      await startForTest(n.app)
      const release = await n.hold()
      const admissions = collectEvents('headrace:admission')
      const all = Array.from({ length: 10 }, () => n.app.submit(n[form], { key: 'a', value: 1 }, { id: 'same' }))
      await new Promise(setImmediate)
      await release()
      const outcomes = await Promise.all(all)
      expect(new Set(outcomes.map((outcome) => JSON.stringify(outcome))).size).toBe(1)
      expect(n.effects()).toHaveLength(1)
      expect(admissions.map(({ answer }) => answer)).toEqual(new Array<string>(10).fill('taken'))
    })

    it(`of a failing command gets the same outcome, and creates only one dead letter (${form})`, async () => {
      const n = createNotesApp({ ...fast, retries: 0, does: () => 'throw' })
      await startForTest(n.app)
      const release = await n.hold()
      const all = Array.from({ length: 4 }, () => sendCommand(n.app, `note.${form}`, { key: 'a', value: 1 }, { id: 'same' }).outcome)
      await release()
      expect(new Set((await Promise.all(all)).map(({ body }) => body)).size).toBe(1)
      expect(await n.app.deadLetters.list()).toHaveLength(1)
    })

    it(`of a finished command gets the stored outcome byte for byte, and is not applied again (${form})`, async () => {
      let decided = 0
      const n = createNotesApp({
        does: ({ value }) => {
          decided += 1
          return value < 0 ? 'reject' : 'accept'
        },
      })
      await startForTest(n.app)
      for (const value of [1, -1]) {
        const input = { key: 'a', value }
        const id = `id ${value}`.replace(' ', '')
        const first = await sendCommand(n.app, `note.${form}`, input, { id }).outcome
        const again = await sendCommand(n.app, `note.${form}`, input, { id }).outcome
        expect(again).toEqual(first)
        expect(await stateOf(n.app, `note.${form}`, id)).toEqual({
          state: 'done',
          status: first.status,
          body: first.body,
        })
      }
      expect(decided).toBe(2)
      expect(n.effects()).toHaveLength(1)
    })

    it(`gets the stored outcome byte for byte after a restart (${form})`, async () => {
      const dataDir = temporaryFolder()
      const before = createNotesApp({ dataDir })
      await startForTest(before.app)
      const first = await sendCommand(before.app, `note.${form}`, { key: 'a', value: 1 }, { id: 'same' }).outcome
      await before.app.stop()
      const after = createNotesApp({ dataDir })
      await startForTest(after.app)
      const again = await sendCommand(after.app, `note.${form}`, { key: 'a', value: 1 }, { id: 'same' }).outcome
      expect(again.body).toBe(first.body)
      expect(after.effects()).toHaveLength(1)
    })
  }

  it('counts as a separate command if the tenant or the command name differs', async () => {
    const n = createNotesApp()
    await startForTest(n.app)
    const input = { key: 'a', value: 1 }
    await n.app.submit(n.run, input, { id: 'x', tenant: 'one' })
    await n.app.submit(n.run, input, { id: 'x', tenant: 'two' })
    await n.app.submit(n.batch, input, { id: 'x', tenant: 'one' })
    expect(n.effects()).toHaveLength(3)
  })
})

describe('an id that is reused with a different input', () => {
  const one = { key: 'a', value: 1 }
  // The second input also has a different key. That command is not queued behind the first command, so only the id lookup can
  // detect the conflict.
  const others = [
    { key: 'a', value: 2 },
    { key: 'b', value: 2 },
  ]

  it.each(others)('is refused while the first command is in flight (%j)', async (other) => {
    const n = createNotesApp()
    await startForTest(n.app)
    const release = await n.hold()
    const first = n.app.submit(n.run, one, { id: 'x' })
    const refused = codeOf(n.app.submit(n.run, other, { id: 'x' }))
    await release()
    expect(await refused).toBe('id-reused')
    expect(await first).toMatchObject({ status: 'committed' })
    expect(n.effects()).toMatchObject([{ value: 1 }])
  })

  it.each(others)('is refused after the first command has finished (%j)', async (other) => {
    const n = createNotesApp({})
    await startForTest(n.app)
    await n.app.submit(n.run, one, { id: 'x' })
    expect(await codeOf(n.app.submit(n.run, other, { id: 'x' }))).toBe('id-reused')
    expect(await codeOf(n.app.enqueue(n.run, other, { id: 'x' }))).toBe('id-reused')
    expect(n.effects()).toMatchObject([{ value: 1 }])
    expect(await n.app.submit(n.run, one, { id: 'x' })).toMatchObject({ status: 'committed' })
  })

  it.each(others)('is refused while the first command is parked in home, and the first command is still applied (%j)', async (other) => {
    let poisoned = true
    const n = createNotesApp({
      ...fast,
      retries: 0,
      onDeadLetter: 'block',
      does: ({ value }) => (value === 0 && poisoned ? 'throw' : 'accept'),
    })
    await startForTest(n.app)
    const { position } = await n.app.submit(n.run, { key: 'a', value: 0 })
    const receipt = await n.app.enqueue(n.run, one, { id: 'x' })
    // Run a batch for another key. After that batch, the command with the id 'x' is parked in home, and is no longer in the owner's memory.
    await n.app.submit(n.run, { key: 'c', value: 9 })
    const refused = codeOf(n.app.submit(n.run, other, { id: 'x' }))
    if (other.key !== 'a') expect(await refused).toBe('id-reused')
    poisoned = false
    await n.app.deadLetters.redrive(position)
    expect(await refused).toBe('id-reused')
    expect(await receipt.outcome()).toMatchObject({ status: 'committed' })
    expect(n.effects().map(({ key, value }) => [key, value])).toEqual([
      ['c', 9],
      ['a', 0],
      ['a', 1],
    ])
    expect(await n.app.submit(n.run, one, { id: 'x' })).toMatchObject({ status: 'committed' })
  })

  it.each(others)('is refused while the first command waits in the backlog on disk (%j)', async (other) => {
    const n = createNotesApp({ memoryCommandsMax: 16, batchCommandsMax: 16 })
    await startForTest(n.app)
    const release = await n.hold()
    const filling = Array.from({ length: 40 }, (_, value) => n.app.enqueue(n.run, { key: 'a', value: value + 100 }))
    const enqueued = n.app.enqueue(n.run, one, { id: 'x' })
    const refused = codeOf(n.app.submit(n.run, other, { id: 'x' }))
    await release()
    await Promise.all(filling)
    const receipt = await enqueued
    expect(await refused).toBe('id-reused')
    expect(await receipt.outcome()).toMatchObject({ status: 'committed' })
    expect(n.effects().filter(({ value }) => value === 1 || value === 2)).toMatchObject([{ value: 1 }])
  })

  it('does not affect a resend of the first command while the conflicting command is in flight', async () => {
    const n = createNotesApp()
    await startForTest(n.app)
    const first = await n.app.submit(n.run, one, { id: 'decided' })
    const release = await n.hold()
    const promised = n.app.enqueue(n.run, { key: 'q', value: 5 }, { id: 'queued' })
    const misused = [
      codeOf(n.app.submit(n.run, { key: 'z', value: 2 }, { id: 'decided' })),
      codeOf(n.app.submit(n.run, { key: 'z', value: 2 }, { id: 'queued' })),
    ]
    const again = sendCommand(n.app, 'note.run', one, { id: 'decided' })
    const waiting = waitForOutcome(n.app, 'note.run', 'decided', AbortSignal.timeout(10_000))
    const queuedAgain = n.app.submit(n.run, { key: 'q', value: 5 }, { id: 'queued' })
    await release()
    expect(JSON.parse((await again.outcome).body)).toEqual(first)
    await again.persisted()
    expect(await Promise.all(misused)).toEqual(['id-reused', 'id-reused'])
    expect(await waiting).toMatchObject({ status: 'committed' })
    expect(await queuedAgain).toEqual(await (await promised).outcome())
    expect(n.effects().map(({ value }) => value)).toEqual([1, 5])
    expect((await n.app.status()).inFlight).toBe(0)
  })

  it('does not delay stop() if it was refused before it could be persisted', async () => {
    const n = createNotesApp({ stopTimeoutMs: 60_000 })
    await startForTest(n.app)
    await n.app.submit(n.run, one, { id: 'x' })
    const release = await n.hold()
    const refused = codeOf(n.app.enqueue(n.run, { key: 'a', value: 2 }, { id: 'x' }))
    await release()
    expect(await refused).toBe('id-reused')
    await n.app.stop()
    expect((await n.app.status()).state).toBe('stopped')
  })
})

it.each(['skip', 'block'] as const)(
  'a repeated id gets its stored outcome even while no batch can begin on its database (%s)',
  async (onDeadLetter) => {
    const common = { input: z.object({}), key: () => 'ann', run: () => accept() }
    const pay = command('pay', { ...common, databases: { bank: sqlite('bank'), audit: sqlite('audit') }, onDeadLetter })
    const greet = command('greet', common)
    const dataDir = temporaryFolder()
    const app = await startForTest(defineApp({ name: 'bank', commands: [pay, greet], dataDir, ...fast }))
    const first = await app.submit(pay, {}, { id: 'same' })
    const other = openDatabase('bank', join(dataDir, 'bank.sqlite'), { synchronous: 'normal', busyTimeoutMs: 0 })
    onTestFinished(() => other.close())
    other.exec('create table report (cents integer)')
    expect(await Promise.all([app.submit(pay, {}, { id: 'same' }), app.submit(greet, {})])).toMatchObject([first, { status: 'committed' }])
    expect(await app.deadLetters.list()).toEqual([])
  },
)
