/** Tests the status lookup of a command id. The owner reports an id as unknown only if the command was really never accepted. */
import { join } from 'node:path'
import { describe, expect, it, vi } from 'vitest'
import { z } from 'zod'
import {
  afterTest,
  waitForOutcome,
  codeOf,
  createNotesApp,
  startForTest,
  stateOf,
  sendCommand,
  temporaryFolder,
} from '../../../test/support/apps.ts'
import { accept, type App, command, defineApp } from '../../entries/index.ts'
import { openApp } from '../../cluster/open-app.ts'
import { sqliteQueue } from '../../components/queue/sqlite/engine.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { SqliteHome } from '../../home/sqlite/home.ts'
import { IdStatus } from './id-status.ts'

const soon = (): AbortSignal => AbortSignal.timeout(10_000)

/**
 * Asserts that a command is pending, calls `goOn` to let it continue, and asserts that a waiting caller then receives
 * the committed outcome.
 */
async function waits(app: App, name: string, id: string, goOn: () => unknown): Promise<void> {
  expect(await stateOf(app, name, id)).toEqual({ state: 'pending' })
  const outcome = waitForOutcome(app, name, id, soon())
  // A caller is already waiting for one outcome. That waiter must not make an id that was never sent appear as pending.
  expect(await stateOf(app, name, 'never')).toEqual({ state: 'unknown' })
  await goOn()
  expect(await outcome).toMatchObject({ status: 'committed' })
}

describe('a command is reported as pending', () => {
  it('while it is being applied', async () => {
    const n = createNotesApp()
    await startForTest(n.app)
    sendCommand(n.app, 'gate.pass', { gate: 'x' }, { id: 'x' })
    await n.gates.reached('x')
    await waits(n.app, 'gate.pass', 'x', () => n.gates.open('x'))
  })

  it('while it is a line of a bulk request that waits for capacity', async () => {
    const n = createNotesApp({ inFlightMax: 1 })
    await startForTest(n.app)
    const release = await n.hold()
    sendCommand(n.app, 'note.run', { key: 'a', value: 1 }, { id: 'x', patient: true })
    // A caller that waits for an outcome also counts toward `inFlightMax`, so only read the status while the app is full.
    expect(await stateOf(n.app, 'note.run', 'x')).toEqual({ state: 'pending' })
    await release()
    expect(await waitForOutcome(n.app, 'note.run', 'x', soon())).toMatchObject({ status: 'committed' })
  })

  it('while a slow schema validates it', async () => {
    const checked = Promise.withResolvers<boolean>()
    const input = z.object({ id: z.string().refine(() => checked.promise) })
    const slow = command('thing.check', { input, key: ({ id }) => id, run: () => accept() })
    const app = await startForTest(defineApp({ name: 'a', commands: [slow], dataDir: temporaryFolder() }))
    sendCommand(app, 'thing.check', { id: 'a' }, { id: 'x' })
    await waits(app, 'thing.check', 'x', () => checked.resolve(true))
  })
})

it('a caller that waits for the outcome of a refused command gets outcome-missing', async () => {
  const n = createNotesApp({ inFlightMax: 1, expectedWaitMsMax: 1 })
  await startForTest(n.app)
  const release = await n.hold()
  const line = codeOf(sendCommand(n.app, 'note.run', { key: 'a', value: 1 }, { id: 'x', patient: true }).outcome)
  const waiting = codeOf(waitForOutcome(n.app, 'note.run', 'x', soon()))
  await release()
  expect(await line).toBe('overloaded')
  expect(await waiting).toBe('outcome-missing')
})

it('a caller that waits for the outcome of a command that fails validation gets outcome-missing', async () => {
  const checked = Promise.withResolvers<boolean>()
  const input = z.object({ id: z.string().refine(() => checked.promise) })
  const slow = command('thing.check', { input, key: ({ id }) => id, run: () => accept() })
  const app = await startForTest(defineApp({ name: 'a', commands: [slow], dataDir: temporaryFolder() }))
  const sent = codeOf(sendCommand(app, 'thing.check', { id: 'a' }, { id: 'x' }).outcome)
  const waiting = codeOf(waitForOutcome(app, 'thing.check', 'x', soon()))
  await expect.poll(async () => (await app.status()).inFlight).toBe(2)
  expect(await stateOf(app, 'thing.check', 'x')).toEqual({ state: 'pending' })
  checked.resolve(false)
  expect(await sent).toBe('input-invalid')
  expect(await waiting).toBe('outcome-missing')
})

describe('a resent command that exceeds the rate limit of its key', () => {
  const rates = { key: { commands: 2, seconds: 3_600 } }

  it('gets the stored outcome only if its input is the same', async () => {
    const n = createNotesApp({ rates })
    await startForTest(n.app)
    for (const id of ['x', 'y']) await n.app.submit(n.run, { key: 'a', value: 1 }, { id })
    const again = (value: number) => sendCommand(n.app, 'note.run', { value, key: 'a' }, { id: 'x', again: true }).outcome
    expect(await again(1)).toMatchObject({ status: 'committed' })
    expect(await codeOf(again(2))).toBe('id-reused')
  })

  it('is confirmed as persisted in home', { timeout: 30_000 }, async () => {
    const n = createNotesApp({ rates, retries: 0, onDeadLetter: 'block', does: () => 'throw' })
    await startForTest(n.app)
    await n.app.submit(n.run, { key: 'a', value: 1 })
    await n.app.enqueue(n.run, { key: 'a', value: 2 }, { id: 'x' })
    const again = (value: number) => sendCommand(n.app, 'note.run', { key: 'a', value }, { id: 'x', again: true })
    const same = again(2)
    await expect.poll(async () => (await n.app.status()).inFlight).toBe(1)
    await same.persisted()
    expect(await codeOf(again(3).outcome)).toBe('id-reused')
  })
})

it('an id is pending while the command queue may contain it, and a waiting caller then gets outcome-missing', async () => {
  const { app } = createNotesApp({ queuePartitions: 1 })
  afterTest(() => app.stop())
  await app.start({ queue: sqliteQueue({ file: join(temporaryFolder(), 'queue.sqlite') }) })
  const pending = codeOf(waitForOutcome(app, 'note.run', 'never', soon()))
  expect(await stateOf(app, 'note.run', 'never')).toEqual({ state: 'pending' })
  expect(await pending).toBe('outcome-missing')
})

it('callers that ask for their outcomes at once share one read of home', async () => {
  const { app, run } = createNotesApp()
  await startForTest(app)
  await app.submit(run, { key: 'a', value: 1 }, { id: '0' })
  const reads = vi.spyOn(SqliteHome.prototype, 'outcomes')
  afterTest(() => reads.mockRestore())
  const states = await Promise.all(Array.from({ length: 400 }, (_, id) => stateOf(app, 'note.run', String(id))))
  expect(states.map(({ state }) => state)).toEqual(['done', ...Array<string>(399).fill('unknown')])
  expect(reads).toHaveBeenCalledTimes(1)
})

it('the id of a dead letter is reported as pending during its redrive', async () => {
  const redriven = [{ position: 1, key: 'k', known: undefined, blocked: true }]
  const acknowledged = Promise.withResolvers<void>()
  let [moved, isAcknowledged] = [false, false]
  const ids = new IdStatus({
    commands: new Map([['thing.put', { options: {} } as never]]),
    // Behave like a database server: other sessions see a commit before the owner receives the confirmation.
    home: {
      waitingAmong: async (ids) => new Map(isAcknowledged ? ids.map((id) => [id, { id, known: 'waiting', digest: '' }]) : []),
      outcomes: async () => new Map(moved ? [] : [['thing.put/default/x', {} as never]]),
      async redrive() {
        moved = true
        await acknowledged.promise
        isAcknowledged = true
        return redriven
      },
    },
    backlog: { isAwaited: () => false, commandLists: [], callers: { hiddenAmong: () => new Set(), closed: null } } as never,
    validationQueue: { has: () => false },
    mayBeQueued: () => false,
    resendWindowMs: 0,
    checkOwnership: undefined,
    stopped: soon(),
  })
  const redriving = ids.redrive([1])
  const pending = ids.state({ command: 'thing.put', tenant: 'default', id: 'x' })
  await new Promise(setImmediate)
  acknowledged.resolve()
  expect(await pending).toEqual({ state: 'pending' })
  expect(await redriving).toBe(redriven)
})

describe('an owner that does not know an id while home is unavailable', () => {
  const address = { command: 'thing.put', tenant: 'default', id: 'x' }

  function owner(resendWindowMs: number) {
    const callers = { isHidden: () => false, hiddenAmong: () => new Set(), closed: null as Error | null }
    const checkOwnership = vi.fn((): Promise<void> => Promise.reject(new HeadraceError('engine-unavailable')))
    const ids = new IdStatus({
      commands: new Map([['thing.put', { options: {} } as never]]),
      home: { waitingAmong: async () => new Map(), outcomes: async () => new Map(), redrive: async () => [] },
      backlog: { isAwaited: () => false, commandLists: [], callers } as never,
      validationQueue: { has: () => false },
      mayBeQueued: () => false,
      resendWindowMs,
      checkOwnership,
      stopped: soon(),
    })
    return { ids, callers, checkOwnership, untilCheckedAgain: () => expect.poll(() => checkOwnership.mock.calls.length).toBeGreaterThan(1) }
  }

  it.each([
    ['a status query', (ids: IdStatus) => ids.state(address)],
    ['a final refusal', (ids: IdStatus) => ids.resolveResend({ message: address } as never, new HeadraceError('input-invalid'))],
  ])('delays %s, and fails it with home-taken when another owner has taken over', async (_, request) => {
    const { ids, callers, untilCheckedAgain } = owner(0)
    const pending = codeOf(request(ids))
    await untilCheckedAgain()
    callers.closed = new HeadraceError('home-taken')
    expect(await pending).toBe('home-taken')
  })

  it('reports the id as pending if the command could still have been resent when the lookup began', async () => {
    vi.useFakeTimers({ toFake: ['performance'] })
    afterTest(() => void vi.useRealTimers())
    const { ids, checkOwnership, untilCheckedAgain } = owner(5_000)
    const pending = ids.state(address)
    await untilCheckedAgain()
    vi.advanceTimersByTime(5_000)
    checkOwnership.mockResolvedValue()
    expect(await pending).toEqual({ state: 'pending' })
  })
})

describe('an owner that replaces a previous owner', () => {
  const put = command('thing.put', { input: z.object({}), key: () => 'k', run: () => accept() })

  async function follower() {
    const none = (): Promise<never> => Promise.reject(new Error('not asked for here'))
    const owner = await openApp({
      definition: defineApp({ name: 'a', commands: [put] }).definition,
      dataDir: temporaryFolder(),
      leaveQueue: false,
      previousOwner: { suspects: [], killed: true },
      watch: null,
      identify: none,
      openLoader: async () => ({ load: none }),
      services: {},
      nodeIdentity: { name: 'a', life: 'a' },
      version: '0',
    })
    afterTest(() => owner.stop())
    return owner
  }

  const address = { command: 'thing.put', tenant: 'default', id: 'x' }

  it('reports an id as pending while the edges may still resend its command', async () => {
    const owner = await follower()
    expect(await owner.outcome(address)).toEqual({ state: 'pending' })
    const outcome = owner.awaitOutcome(address, soon())
    const message = { ...address, caller: '', input: '{}', patient: false, prompt: false, again: true, suspect: false }
    owner.take(message, { settled: () => {}, kept: () => {}, refused: () => {} })
    expect(await outcome).toMatchObject({ status: 'committed' })
  })

  it('reports an id as unknown once no command can be resent any more', async () => {
    vi.useFakeTimers({ toFake: ['performance', 'setTimeout', 'clearTimeout'] })
    afterTest(() => vi.useRealTimers())
    const owner = await follower()
    const waiting = [codeOf(owner.awaitOutcome(address, soon())), codeOf(owner.awaitOutcome(address, soon()))]
    expect(await owner.outcome(address)).toEqual({ state: 'pending' })
    await vi.advanceTimersByTimeAsync(30_000)
    expect(await owner.outcome(address)).toEqual({ state: 'unknown' })
    expect(await Promise.all(waiting)).toEqual(['outcome-missing', 'outcome-missing'])
  })
})
