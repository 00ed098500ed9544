import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import {
  codeOf,
  errorOf,
  hangsInSave,
  collectEvents,
  nextEvent,
  type NoteContext,
  createNotesApp,
  type Notes,
  startForTest,
  stateOf,
  sendCommand,
  temporaryFolder,
  type TestReceipt,
} from '../../../test/support/apps.ts'
import { useSteppedClock } from '../../../test/support/stepped-clock.ts'
import { repeatCount } from '../../../test/support/tiers.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { accept, command, defineApp } from '../../entries/index.ts'
import { listen } from '../../std/diagnostics.ts'
import { createRandom } from '../../std/random.ts'

/** Retry options with a minimal delay, so that no test has to wait for a retry. */
const fast = { retryBaseMs: 1, retryMaxMs: 1 }

/** Returns a handler behaviour that fails for each value in `times` the given number of times, and then succeeds. */
function failing(times: Readonly<Record<number, number>>): (note: NoteContext) => 'throw' | 'accept' {
  const left = new Map(Object.entries(times).map(([value, count]) => [Number(value), count]))
  return ({ value }) => {
    const count = left.get(value) ?? 0
    left.set(value, count - 1)
    return count > 0 ? 'throw' : 'accept'
  }
}

const valuesOf = (n: Notes, key?: string): number[] =>
  n
    .effects()
    .filter((effect) => key === undefined || effect.key === key)
    .map(({ value }) => value)

for (const form of ['batch', 'run'] as const) {
  describe(`a failing command in the ${form} form`, () => {
    it('is isolated from its batch, and every other command commits exactly once', async () => {
      const n = createNotesApp({ ...fast, retries: 0, does: ({ value }) => (value === 37 ? 'throw' : 'accept') })
      await startForTest(n.app)
      const release = await n.hold()
      const batches = collectEvents('headrace:batch')
      const outcomes = Array.from({ length: 64 }, (_, value) => n.app.submit(n[form], { key: `k${value % 8}`, value }))
      await release()
      const statuses = (await Promise.all(outcomes)).map(({ status }) => status)
      expect(statuses.filter((status) => status === 'failed')).toHaveLength(1)
      expect(statuses[37]).toBe('failed')
      expect(valuesOf(n).sort((a, b) => a - b)).toEqual(Array.from({ length: 64 }, (_, value) => value).filter((value) => value !== 37))
      // An error in decide() identifies the failing command, and a failed run() is rolled back alone. Neither form needs more
      // than one extra batch.
      expect(batches.length).toBeLessThanOrEqual(3)
    })

    it('is retried as often as configured, and then becomes a dead letter with its error', async () => {
      let attempts = 0
      const n = createNotesApp({
        ...fast,
        retries: 2,
        does: ({ value }) => {
          if (value !== 13) return 'accept'
          attempts += 1
          return 'throw'
        },
      })
      await startForTest(n.app)
      const dead = collectEvents('headrace:dead-letter')
      const outcome = await n.app.submit(n[form], { key: 'a', value: 13 }, { id: 'bad' })
      expect(outcome).toEqual({
        id: 'bad',
        command: `note.${form}`,
        status: 'failed',
        position: expect.any(Number),
        code: 'handler-failed',
        detail: expect.not.stringContaining('13 is poisoned'),
      })
      expect(attempts).toBe(3)
      expect(await n.app.deadLetters.list()).toEqual([
        {
          position: outcome.position,
          key: 'a',
          id: `note.${form}/default/bad`,
          command: `note.${form}`,
          tenant: 'default',
          caller: '',
          input: '{"key":"a","value":13}',
          digest: expect.any(String),
          acceptedAt: expect.any(Number),
          attempts: 3,
          kills: 0,
          code: 'handler-failed',
          message: 'note 13 is poisoned',
          stack: expect.stringContaining('test/support/apps.ts:'),
          diedAt: expect.any(Number),
          blocks: false,
        },
      ])
      expect(dead).toMatchObject([{ command: `note.${form}`, key: 'a', position: outcome.position, code: 'handler-failed' }])
      expect(valuesOf(n)).toEqual([])
    })

    it('that recovers is applied once, before the later commands of its key, and delays no other key', async () => {
      const n = createNotesApp({ ...fast, retries: 3, does: failing({ 1: 2 }) })
      await startForTest(n.app)
      const release = await n.hold()
      const followers = Array.from({ length: 40 }, (_, index) =>
        n.app.submit(n[index % 3 === 0 ? 'run' : form], { key: index % 2 === 0 ? 'slow' : 'other', value: index + 100 }),
      )
      const slow = n.app.submit(n[form], { key: 'slow', value: 1 })
      const later = Array.from({ length: 40 }, (_, index) =>
        n.app.submit(n[form], { key: index % 2 === 0 ? 'slow' : 'other', value: index + 200 }),
      )
      await release()
      await Promise.all([...followers, slow, ...later])
      const even = (from: number): number[] => Array.from({ length: 20 }, (_, index) => from + 2 * index)
      expect(valuesOf(n, 'slow')).toEqual([...even(100), 1, ...even(200)])
      expect(valuesOf(n, 'other')).toEqual([...even(101), ...even(201)])
      // The commands of the other key did not wait for the retry.
      const all = n.effects()
      expect(all.findIndex(({ value }) => value === 239)).toBeLessThan(all.findIndex(({ value }) => value === 1))
    })
  })
}

describe.each([
  // If `save` throws, the batch is split only once. Savepoints then roll back the failing halves within one transaction.
  { how: 'throws', bad: 0.5, splits: [32] },
  { how: 'hangs', bad: hangsInSave, splits: [32, 16, 8, 4, 2] },
])('a command whose save $how', ({ bad, splits }) => {
  it('is found by bisecting the batch, and the other commands commit once', async () => {
    useSteppedClock(20)
    const n = createNotesApp({ ...fast, retries: 0 })
    await startForTest(n.app)
    const release = await n.hold()
    const retries = collectEvents('headrace:retry')
    const outcomes = Array.from({ length: 32 }, (_, value) =>
      n.app.submit(n.batch, { key: `k${value}`, value: value === 21 ? bad : value }),
    )
    await release()
    const statuses = (await Promise.all(outcomes)).map(({ status }) => status)
    expect(statuses.map((status, value) => (status === 'failed' ? value : -1)).filter((value) => value >= 0)).toEqual([21])
    expect(valuesOf(n).sort((a, b) => a - b)).toEqual(Array.from({ length: 32 }, (_, value) => value).filter((value) => value !== 21))
    expect(retries.map(({ way, commands }) => [way, commands])).toEqual(splits.map((commands) => ['split', commands]))
  })

  it.each([
    { first: 3, applied: [3, 4], dead: 9 },
    // Command 1 starts to fail only after the failure of the later command 9 has been handled. If the batch is split, command 1
    // is in the half before command 9.
    { first: 1, applied: [], dead: 1 },
  ])('lets no later failure of a key overtake the earlier commands of that key ($first)', async ({ first, applied, dead }) => {
    useSteppedClock(20)
    const retries = collectEvents('headrace:retry')
    const isLate = (): boolean => retries.some(({ way }) => way === (bad === hangsInSave ? 'split' : 'alone'))
    const does = ({ value }: NoteContext) => (value === 9 || (value === 1 && isLate()) ? 'throw' : 'accept')
    const n = createNotesApp({ ...fast, retries: 0, onDeadLetter: 'block', does })
    await startForTest(n.app)
    const release = await n.hold()
    const send = (key: string, value: number) => n.app.enqueue(n.batch, { key, value })
    const sent = [send('x', bad), send('k', first), send('y', 2), send('k', 4), send('k', 9)]
    await release()
    await Promise.all(sent)
    await expect.poll(async () => (await n.app.deadLetters.list()).length).toBe(2)
    await expect.poll(() => valuesOf(n, 'k')).toEqual(applied)
    expect(await n.app.deadLetters.list()).toMatchObject([{ key: 'x' }, { input: JSON.stringify({ key: 'k', value: dead }) }])
  })
})

describe('a dead letter', () => {
  it('lets the later commands of its key proceed if onDeadLetter is skip', async () => {
    const n = createNotesApp({ ...fast, retries: 0, onDeadLetter: 'skip', does: ({ value }) => (value === 1 ? 'throw' : 'accept') })
    await startForTest(n.app)
    const release = await n.hold()
    const outcomes = [1, 2, 3].map((value) => n.app.submit(n.run, { key: 'a', value }))
    await release()
    expect((await Promise.all(outcomes)).map(({ status }) => status)).toEqual(['failed', 'committed', 'committed'])
    expect(valuesOf(n)).toEqual([2, 3])
    expect(await n.app.deadLetters.blockedKeys()).toEqual([])
  })

  it('blocks the later commands of its key, and no other key, if onDeadLetter is block', async () => {
    const n = createNotesApp({ ...fast, retries: 0, onDeadLetter: 'block', does: ({ value }) => (value === 1 ? 'throw' : 'accept') })
    await startForTest(n.app)
    const release = await n.hold()
    const first = n.app.submit(n.run, { key: 'a', value: 1 })
    const held = [2, 3].map((value) => n.app.enqueue(n.run, { key: 'a', value }))
    const other = n.app.submit(n.run, { key: 'b', value: 4 })
    await release()
    expect(await first).toMatchObject({ status: 'failed' })
    expect(await other).toMatchObject({ status: 'committed' })
    await Promise.all(held)
    expect(valuesOf(n)).toEqual([4])
    expect(await n.app.deadLetters.blockedKeys()).toEqual([{ key: 'a', retryAt: null, parked: 2 }])
    expect((await n.app.status()).counts).toMatchObject({ waiting: 2, parked: 2, dead: 1, blockedKeys: 1 })
  })

  for (const form of ['batch', 'run'] as const) {
    it(`is applied before the commands that it blocked when it is redriven, in the ${form} form`, async () => {
      let poisoned = true
      const n = createNotesApp({
        ...fast,
        retries: 0,
        onDeadLetter: 'block',
        does: ({ value }) => (value === 1 && poisoned ? 'throw' : 'accept'),
      })
      await startForTest(n.app)
      const release = await n.hold()
      const first = n.app.submit(n[form], { key: 'a', value: 1 }, { id: 'first' })
      const held = Array.from({ length: 20 }, (_, index) => n.app.submit(n[form], { key: 'a', value: index + 2 }))
      await release()
      const { position } = await first
      // The handler still throws, so the redriven command becomes a dead letter again and keeps blocking its key.
      const diedAgain = nextEvent('headrace:dead-letter')
      await n.app.deadLetters.redrive(position)
      await diedAgain
      expect(valuesOf(n)).toEqual([])
      poisoned = false
      await n.app.deadLetters.redrive(position)
      await Promise.all(held)
      expect(valuesOf(n)).toEqual(Array.from({ length: 21 }, (_, index) => index + 1))
      expect(await n.app.submit(n[form], { key: 'a', value: 1 }, { id: 'first' })).toMatchObject({ status: 'committed', position })
      expect(await n.app.deadLetters.list()).toEqual([])
      expect(await n.app.deadLetters.blockedKeys()).toEqual([])
      expect((await n.app.status()).counts).toMatchObject({ waiting: 0, parked: 0, dead: 0, blockedKeys: 0 })
    })
  }

  it('unblocks its key when it is dropped, and its outcome stays failed', async () => {
    const n = createNotesApp({ ...fast, retries: 0, onDeadLetter: 'block', does: ({ value }) => (value === 1 ? 'throw' : 'accept') })
    await startForTest(n.app)
    const release = await n.hold()
    const first = n.app.submit(n.run, { key: 'a', value: 1 }, { id: 'first' })
    const held = [2, 3, 4].map((value) => n.app.submit(n.run, { key: 'a', value }))
    await release()
    const { position } = await first
    await n.app.deadLetters.drop(position)
    await Promise.all(held)
    expect(valuesOf(n)).toEqual([2, 3, 4])
    expect(await n.app.submit(n.run, { key: 'a', value: 1 }, { id: 'first' })).toMatchObject({ status: 'failed', position })
    expect(await n.app.deadLetters.list()).toEqual([])
  })

  it('that is redriven waits while another dead letter blocks its key', async () => {
    const dataDir = temporaryFolder()
    const before = createNotesApp({ dataDir, retries: 0, does: () => 'throw' })
    await startForTest(before.app)
    const old = await before.app.submit(before.run, { key: 'a', value: 1 })
    await before.app.stop()
    const n = createNotesApp({ dataDir, retries: 0, onDeadLetter: 'block', does: failing({ 2: 1 }) })
    await startForTest(n.app)
    const blocking = await n.app.submit(n.run, { key: 'a', value: 2 })
    const behind = n.app.submit(n.run, { key: 'a', value: 3 })
    await n.app.deadLetters.redrive(old.position)
    for (const value of [4, 5]) await n.app.submit(n.run, { key: 'b', value })
    expect(await n.app.deadLetters.blockedKeys()).toEqual([{ key: 'a', retryAt: null, parked: 2 }])
    await n.app.deadLetters.redrive(blocking.position)
    await behind
    expect(valuesOf(n, 'a')).toEqual([1, 2, 3])
  })

  it('that does not exist is reported as dead-letter-unknown', async () => {
    const n = createNotesApp()
    await startForTest(n.app)
    for (const request of [n.app.deadLetters.get(7), n.app.deadLetters.redrive(7), n.app.deadLetters.drop(7)])
      expect(await codeOf(request)).toBe('dead-letter-unknown')
  })

  it('that blocks its key lets keyParkedMax commands wait, and further commands are refused immediately', async () => {
    const n = createNotesApp({
      ...fast,
      retries: 0,
      onDeadLetter: 'block',
      keyParkedMax: 5,
      does: ({ value }) => (value === 1 ? 'throw' : 'accept'),
    })
    await startForTest(n.app)
    await n.app.submit(n.run, { key: 'a', value: 1 })
    for (let value = 2; value <= 6; value++) {
      await n.app.enqueue(n.run, { key: 'a', value })
      // A command that is stored on disk is not parked yet. Run another batch, which parks the command behind its key.
      await n.app.submit(n.run, { key: 'b', value })
    }
    const refused = await errorOf(n.app.submit(n.run, { key: 'a', value: 7 }, { id: 'seventh' }))
    expect(refused.code).toBe('key-blocked')
    expect(refused.retryAfterMs).toBeGreaterThan(0)
    expect(await stateOf(n.app, 'note.run', 'seventh')).toEqual({ state: 'unknown' })
    expect(await n.app.submit(n.run, { key: 'b', value: 100 })).toMatchObject({ status: 'committed' })
    const [deadLetter] = await n.app.deadLetters.list()
    await n.app.deadLetters.drop(deadLetter?.position ?? 0)
    expect(await n.app.submit(n.run, { key: 'b', value: 101 })).toMatchObject({ status: 'committed' })
  })
})

describe('a command that fails permanently', () => {
  it('is not retried if every attempt would fail in the same way', async () => {
    let attempts = 0
    const bad = command('bad.statement', {
      input: z.object({}),
      key: () => 'k',
      databases: { db: sqlite('db', { schema: 'create table if not exists t (id text primary key not null)' }) },
      async run({ databases }) {
        attempts += 1
        await databases.db.sql`drop table t`
        return accept()
      },
    })
    const app = await startForTest(defineApp({ name: 'refusing', commands: [bad], dataDir: temporaryFolder(), ...fast }))
    expect(await app.submit(bad, {})).toMatchObject({ status: 'failed', code: 'statement-refused' })
    expect(attempts).toBe(1)
  })
})

it('a command whose save() fails backs off longer before each attempt, even with commands waiting behind it', async () => {
  useSteppedClock(10)
  const n = createNotesApp({ retries: 3, retryBaseMs: 200, retryMaxMs: 5_000 })
  await startForTest(n.app)
  const startedAt = performance.now()
  const outcomes = await Promise.all([0.5, 2, 3].map((value) => n.app.submit(n.batch, { key: 'a', value })))
  expect(outcomes.map(({ status }) => status)).toEqual(['failed', 'committed', 'committed'])
  // The retry delays are 200, 400 and 800 ms, and jitter can shorten each delay by up to half.
  expect(performance.now() - startedAt).toBeGreaterThan(700)
})

describe('a suspect from the batch of a crashed owner', () => {
  it('that fails is retried as often as any other command, and then becomes a dead letter', async () => {
    const attempts: number[] = []
    const does = ({ value }: NoteContext): 'throw' | 'accept' => {
      attempts.push(value)
      return value === 1 ? 'throw' : 'accept'
    }
    const n = createNotesApp({ ...fast, retries: 2, does })
    await startForTest(n.app)
    const bad = sendCommand(n.app, 'note.run', { key: 'a', value: 1 }, { suspect: true })
    const behind = sendCommand(n.app, 'note.run', { key: 'a', value: 2 })
    expect((await bad.outcome).status).toBe('failed')
    expect((await behind.outcome).status).toBe('committed')
    expect(attempts).toEqual([1, 1, 1, 2])
    expect(await n.app.deadLetters.list()).toMatchObject([{ id: `note.run/default/${bad.id}`, attempts: 3 }])
  })

  it('is not overtaken by a later command of its key, whenever that command arrives', async () => {
    const n = createNotesApp(fast)
    await startForTest(n.app)
    const pair: TestReceipt[] = []
    // Send the two commands at the moment when home persists another suspect, just before the next batch.
    const stop = listen('headrace:append', () => {
      stop()
      pair.push(
        sendCommand(n.app, 'note.run', { key: 'a', value: 1 }, { suspect: true }),
        sendCommand(n.app, 'note.run', { key: 'a', value: 2 }),
      )
    })
    await sendCommand(n.app, 'note.run', { key: 'b', value: 3 }, { suspect: true }).outcome
    for (const { outcome } of pair) await outcome
    expect(valuesOf(n, 'a')).toEqual([1, 2])
  })

  it('is not overtaken when a client resends both it and the next suspect of its key', async () => {
    const n = createNotesApp(fast)
    await startForTest(n.app)
    const send = (value: number, suspect: boolean) => sendCommand(n.app, 'note.run', { key: 'a', value }, { id: `id-${value}`, suspect })
    const suspects = [send(1, true), send(2, true)]
    await Promise.all([send(1, false).persisted(), send(2, false).persisted(), ...suspects.map(({ outcome }) => outcome)])
    expect(valuesOf(n, 'a')).toEqual([1, 2])
  })

  it.each([
    ['in memory', 8],
    ['in home', 40],
  ])('does not overtake the resent copy of an earlier suspect that waits behind other keys %s', async (_, others) => {
    const n = createNotesApp({ ...fast, batchCommandsMax: 2, memoryCommandsMax: 16 })
    await startForTest(n.app)
    const send = (value: number, suspect: boolean) => sendCommand(n.app, 'note.run', { key: 'a', value }, { id: `id-${value}`, suspect })
    const backlog = Array.from({ length: others }, (_, value) => sendCommand(n.app, 'note.run', { key: 'b', value }))
    await send(1, false).persisted()
    await Promise.all([send(1, true), send(2, true), ...backlog].map(({ outcome }) => outcome))
    expect(valuesOf(n, 'a')).toEqual([1, 2])
  })

  it('keeps its position if its resent copy and a later command of its key arrive before it', async () => {
    const n = createNotesApp(fast)
    await startForTest(n.app)
    const send = (value: number, suspect: boolean) => sendCommand(n.app, 'note.run', { key: 'a', value }, { id: `id-${value}`, suspect })
    await Promise.all([send(1, false), send(2, false), send(1, true)].map(({ outcome }) => outcome))
    expect(valuesOf(n, 'a')).toEqual([1, 2])
  })

  it('waits behind a dead letter that blocks its key, like any other command', async () => {
    const n = createNotesApp({ ...fast, retries: 0, onDeadLetter: 'block', does: ({ value }) => (value === 1 ? 'throw' : 'accept') })
    await startForTest(n.app)
    await n.app.submit(n.run, { key: 'a', value: 1 })
    const behind = sendCommand(n.app, 'note.run', { key: 'a', value: 2 }, { suspect: true })
    await behind.persisted()
    // A suspect runs only when no earlier command is left. So once this later suspect has finished, the first suspect would also
    // have run if its key were not blocked.
    await sendCommand(n.app, 'note.run', { key: 'b', value: 3 }, { suspect: true }).outcome
    expect(valuesOf(n)).toEqual([3])
    const [deadLetter] = await n.app.deadLetters.list()
    await n.app.deadLetters.drop(deadLetter?.position ?? 0)
    expect((await behind.outcome).status).toBe('committed')
  })
})

describe('retries preserve the order of each key', () => {
  const seeds = [1, 2, 3, 4, 5]
  it.each(seeds)('with seed %i, whichever commands fail and however often', async (seed) => {
    const random = createRandom(seed)
    const times: Record<number, number> = {}
    const total = repeatCount({ some: 100, all: 300 })
    for (let value = 0; value < total; value++) if (random.chance(0.08)) times[value] = random.between(1, 3)
    const n = createNotesApp({
      retryBaseMs: 1,
      retryMaxMs: 2,
      retries: 3,
      batchCommandsMax: random.pick([1, 3, 7, 512]),
      memoryCommandsMax: 512,
      does: failing(times),
    })
    await startForTest(n.app)
    const sent = new Map<string, number[]>()
    const outcomes: Promise<{ readonly status: string }>[] = []
    for (let value = 0; value < total; value++) {
      const key = `k${random.int(4)}`
      sent.set(key, [...(sent.get(key) ?? []), value])
      outcomes.push(n.app.submit(random.chance(0.5) ? n.run : n.batch, { key, value }))
      if (random.chance(0.1)) await new Promise(setImmediate)
    }
    expect((await Promise.all(outcomes)).filter(({ status }) => status !== 'committed')).toEqual([])
    for (const [key, values] of sent) expect(valuesOf(n, key)).toEqual(values)
    expect((await n.app.status()).counts).toMatchObject({ waiting: 0, parked: 0, blockedKeys: 0 })
  })
})
