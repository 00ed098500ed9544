/**
 * Tests that a resent command gets the response of the original command, even if a validation or a limit would refuse
 * it as a new command.
 */
import { join } from 'node:path'
import { describe, expect, it, vi } from 'vitest'
import { z } from 'zod'
import {
  afterTest,
  codeOf,
  Gates,
  collectEvents,
  type NotesOptions,
  createNotesApp,
  startForTest,
  stateOf,
  sendCommand,
  temporaryFolder,
} from '../../../test/support/apps.ts'
import { sqliteQueue } from '../../entries/sqlite.ts'
import { SqliteHome } from '../../home/sqlite/home.ts'
import { type AppOptions, accept, command, defineApp, HeadraceError, type Rates } from '../../entries/index.ts'
import { pause } from '../../std/async/backoff.ts'

type Check = 'input' | 'slow input' | 'throwing input' | 'caller' | 'key'

/** Creates an app whose validations all pass until the test sets `state.fails`. From then on, the validation named by `check` fails. */
function fickle(check: Check, options: AppOptions & { rates?: Rates } = {}) {
  const gates = new Gates()
  const state = { fails: false, applied: 0 }
  const passes = (name: Check): boolean => !state.fails || check !== name
  const isValid = (): boolean | Promise<boolean> => {
    if (!passes('throwing input')) throw new Error('broken')
    return check === 'slow input' ? Promise.resolve(!state.fails) : passes('input')
  }
  const put = command('thing.put', {
    input: z.object({ value: z.number(), gate: z.string().optional() }).refine(isValid),
    caller: z.unknown().refine(() => passes('caller')),
    key: () => (passes('key') ? 'k' : ''),
    async run({ input }) {
      if (input.gate !== undefined) await gates.pass(input.gate)
      return accept({ applied: ++state.applied })
    },
  })
  const app = defineApp({ name: 'a', commands: [put], dataDir: temporaryFolder(), ...options })
  const send = (id: string, value = 1, tenant = 'default') => app.submit(put, { value }, { id, tenant, caller: 'ann' })
  return { app, put, send, state, gates }
}

function spyOnReads() {
  const reads = vi.spyOn(SqliteHome.prototype, 'waitingAmong')
  afterTest(() => reads.mockRestore())
  return reads
}

describe('a resent command that no longer passes validation', () => {
  it.each([
    ['input', 'input-invalid'],
    ['slow input', 'input-invalid'],
    ['throwing input', 'handler-failed'],
    ['caller', 'caller-refused'],
    ['key', 'key-invalid'],
  ] as const)('gets its stored outcome, which is not returned for another input, id or tenant: %s', async (check, code) => {
    const { app, send, state } = fickle(check)
    await startForTest(app)
    const outcome = await send('x')
    state.fails = true
    const admissions = collectEvents('headrace:admission')
    expect(await send('x')).toEqual(outcome)
    expect(await Promise.all([send('x', 2), send('y'), send('x', 1, 'other')].map(codeOf))).toEqual([code, code, code])
    expect(admissions.map(({ answer }) => answer)).toEqual(['taken', code, code, code])
  })

  it('waits for the original command while the original is being applied', async () => {
    const { app, put, state, gates } = fickle('input')
    await startForTest(app)
    const send = () => app.submit(put, { value: 1, gate: 'g' }, { id: 'x' })
    const first = send()
    await gates.reached('g')
    state.fails = true
    const second = send()
    await new Promise(setImmediate)
    gates.open('g')
    expect(await second).toEqual(await first)
  })

  it('is refused as outcome-unknown when home cannot be read', async () => {
    const { app, send, state } = fickle('input')
    await startForTest(app)
    state.fails = true
    spyOnReads().mockRejectedValue(new HeadraceError('engine-unavailable'))
    expect(await codeOf(send('x'))).toBe('outcome-unknown')
  })

  it('is refused as outcome-unknown after three seconds when home does not respond', async () => {
    const { app, send, state } = fickle('input')
    await startForTest(app)
    state.fails = true
    spyOnReads().mockReturnValue(new Promise(() => {}))
    vi.useFakeTimers({ toFake: ['performance', 'setTimeout', 'clearTimeout'] })
    afterTest(() => void vi.useRealTimers())
    let code = ''
    const sent = codeOf(send('x')).then((receivedCode) => (code = receivedCode))
    await vi.advanceTimersByTimeAsync(2_900)
    expect(code).toBe('')
    await vi.advanceTimersByTimeAsync(200)
    expect(await sent).toBe('outcome-unknown')
  })

  it('does not become a dead letter of the queue when another program publishes it there', async () => {
    const file = join(temporaryFolder(), 'queue.sqlite')
    const { app, send, state } = fickle('input', { queuePartitions: 1 })
    afterTest(() => app.stop())
    await app.start({ queue: sqliteQueue({ file }) })
    const outcome = await send('x')
    state.fails = true
    const client = sqliteQueue({ file })
    afterTest(() => client.close())
    const topic = await client.declare({ name: 'a.commands', partitions: 1, groups: ['apply'], messagesMax: 2_000_000 })
    const message = (value: number) => ({
      ...{ partition: 0, key: 'k', id: `value-${value}`, headers: { type: 'thing.put', id: 'x' } },
      ...{ body: JSON.stringify({ value }), publishedAt: Date.now(), availableAt: null },
    })
    await topic.append([message(1), message(2)])
    const deadLetters = async () => (await topic.deadLetters({ group: 'apply', limit: 10 })).map(({ message: { id } }) => id)
    await expect.poll(deadLetters).toContain('value-2')
    expect(await deadLetters()).toEqual(['value-2'])
    expect(await send('x')).toEqual(outcome)
    expect(await codeOf(send('y'))).toBe('input-invalid')
  })
})

describe('a resent command that exceeds a limit', () => {
  const failing: NotesOptions = { retries: 0, does: ({ value }) => (value < 0 ? 'throw' : 'accept') }

  it.each<[string, NotesOptions]>([
    ['rate-limited', { rates: { key: { commands: 3, seconds: 3_600 } } }],
    ['key-blocked', { keyParkedMax: 1 }],
    ['queue-full', { waitingCommandsMax: 1 }],
  ])('gets its outcome, is confirmed as persisted, or waits for its outcome, instead of %s', async (code, limits) => {
    const n = createNotesApp({ ...failing, onDeadLetter: 'block', ...limits })
    await startForTest(n.app)
    const send = (id: string, value: number) => sendCommand(n.app, 'note.run', { key: 'a', value }, { id })
    const { body } = await send('done', 1).outcome
    const { position } = await n.app.submit(n.run, { key: 'a', value: -1 })
    await send('parked', 2).persisted()
    await expect.poll(async () => (await n.app.status()).counts.parked).toBe(1)
    expect(await codeOf(send('new', 3).outcome)).toBe(code)
    expect(await send('done', 1).outcome).toMatchObject({ body })
    await send('parked', 2).persisted()
    for (const id of ['done', 'parked']) expect(await codeOf(send(id, 9).outcome)).toBe('id-reused')
    const waiting = send('parked', 2).outcome
    await n.app.deadLetters.drop(position)
    expect(await waiting).toMatchObject({ status: 'committed' })
    expect(n.effects().map(({ id }) => id)).toEqual(['done', 'parked'])
  })

  it('has its input parsed once, and does not poll home while the original command is parked', async () => {
    const n = createNotesApp({ ...failing, onDeadLetter: 'block', keyParkedMax: 1 })
    await startForTest(n.app)
    const { position } = await n.app.submit(n.run, { key: 'a', value: -1 })
    await n.app.enqueue(n.run, { key: 'a', value: 2 }, { id: 'x' })
    await expect.poll(async () => (await n.app.status()).counts.parked).toBe(1)
    const reads = spyOnReads()
    const resend = sendCommand(n.app, 'note.run', { key: 'a', value: 2 }, { id: 'x' }).outcome
    const parses = vi.spyOn(JSON, 'parse')
    afterTest(() => parses.mockRestore())
    await expect.poll(() => reads.mock.calls.length).toBeGreaterThan(1)
    // No event signals that the reads have stopped, so wait for the duration of four polls.
    await pause(200)
    expect(reads).toHaveBeenCalledTimes(2)
    expect((await n.app.status()).inFlight).toBe(1)
    expect(parses.mock.calls.filter(([text]) => text === '{"key":"a","value":2}')).toHaveLength(1)
    await n.app.deadLetters.drop(position)
    expect(await resend).toMatchObject({ status: 'committed' })
  })

  it('gets its stored outcome when deadLettersMax is reached', async () => {
    const n = createNotesApp({ ...failing, deadLettersMax: 1 })
    await startForTest(n.app)
    const send = (id: string) => n.app.submit(n.run, { key: 'a', value: -1 }, { id })
    const outcome = await send('x')
    expect(await codeOf(send('y'))).toBe('queue-full')
    expect(await send('x')).toEqual(outcome)
  })

  it('gets the retryable refusal when home does not respond', async () => {
    const n = createNotesApp({ rates: { key: { commands: 1, seconds: 3_600 } } })
    await startForTest(n.app)
    const send = () => n.app.submit(n.run, { key: 'a', value: 1 }, { id: 'x' })
    await send()
    spyOnReads().mockReturnValue(new Promise(() => {}))
    expect(await codeOf(send())).toBe('rate-limited')
  })
})

it('a flood of invalid commands shares its reads of home, and is refused as overloaded above the lookup limit', async () => {
  const n = createNotesApp({ inFlightMax: 2_000 })
  await startForTest(n.app)
  const reads = spyOnReads()
  const codes: string[] = []
  const caller = { settled: () => {}, kept: () => {}, refused: ({ code }: HeadraceError) => void codes.push(code) }
  const message = { command: 'note.run', tenant: 'default', caller: '', patient: false, prompt: false, again: false, suspect: false }
  for (let id = 0; id <= 2_000; id++) n.app.link.take({ ...message, id: String(id), input: '{}' }, caller)
  expect(codes).toEqual(['overloaded'])
  expect(await n.app.submit(n.run, { key: 'a', value: 1 })).toMatchObject({ status: 'committed' })
  await expect.poll(() => codes.filter((code) => code === 'input-invalid').length).toBe(2_000)
  expect(reads).toHaveBeenCalledTimes(2)
})

describe('with a command queue', () => {
  /** Starts an app with a command queue. Resolves when the queue has delivered all messages that it contained at startup. */
  async function queued(check: Check, options: Parameters<typeof fickle>[1] = {}) {
    const file = join(temporaryFolder(), 'queue.sqlite')
    const fickleApp = fickle(check, { queuePartitions: 1, ...options })
    const { app } = fickleApp
    afterTest(() => app.stop())
    await app.start({ queue: sqliteQueue({ file }) })
    const client = sqliteQueue({ file })
    afterTest(() => client.close())
    const topic = await client.open('a.commands')
    await expect.poll(() => stateOf(app, 'thing.put', 'never')).toEqual({ state: 'unknown' })
    const message = (id: string, value: unknown) => ({
      ...{ partition: 0, key: 'k', id, headers: { type: 'thing.put' } },
      ...{ body: JSON.stringify({ value }), publishedAt: Date.now(), availableAt: null },
    })
    return { ...fickleApp, topic, message }
  }

  it('invalid messages share their id lookups, and do not delay a valid message', async () => {
    const { state, topic, message } = await queued('input')
    const home = Promise.withResolvers<Map<string, never>>()
    const reads = spyOnReads().mockReturnValueOnce(home.promise)
    await topic.append([...Array.from({ length: 20 }, (_, index) => message(`invalid-${index}`, 'text')), message('valid', 1)])
    await expect.poll(() => state.applied).toBe(1)
    home.reject(new HeadraceError('engine-unavailable'))
    await expect.poll(() => topic.deadLetters({ group: 'apply', limit: 100 })).toHaveLength(20)
    expect(reads.mock.calls.length).toBeLessThanOrEqual(3)
  })

  it('a resend of a command that is still in the queue is confirmed as persisted', async () => {
    const rates = { key: { commands: 21, seconds: 3_600 } }
    const { app, put, state, gates } = await queued('input', { rates, memoryCommandsMax: 16, batchCommandsMax: 2 })
    await app.enqueue(put, { value: 0, gate: 'g' })
    await gates.reached('g')
    afterTest(() => gates.open('g'))
    const enqueue = (id: number, value = id) => codeOf(app.enqueue(put, { value }, { id: `${id}` }))
    await Promise.all(Array.from({ length: 20 }, (_, id) => enqueue(id)))
    // Command 0 is in the owner's memory. Command 19 is still in the queue, because the memory limit is reached.
    expect(await Promise.all([enqueue(19), enqueue(19, 1), enqueue(20)])).toEqual(['nothing', 'rate-limited', 'rate-limited'])
    expect(await enqueue(0)).toBe('nothing')
    state.fails = true
    expect(await Promise.all([enqueue(0), enqueue(19)])).toEqual(['nothing', 'nothing'])
    const waiting = app.submit(put, { value: 19 }, { id: '19' })
    state.fails = false
    gates.open('g')
    expect(await waiting).toMatchObject({ status: 'committed' })
  })

  it('deferred messages make only their own ids pending, and other ids stay unknown', async () => {
    const { app, send, state, topic, message } = await queued('throwing input', { retryBaseMs: 20, retryMaxMs: 20 })
    state.fails = true
    await topic.append([message('held', 1), message('behind', 1)])
    await expect.poll(() => stateOf(app, 'thing.put', 'held')).toEqual({ state: 'pending' })
    expect(await stateOf(app, 'thing.put', 'behind')).toEqual({ state: 'pending' })
    expect(await stateOf(app, 'thing.put', 'never')).toEqual({ state: 'unknown' })
    expect(await codeOf(send('new', 'text' as never))).toBe('input-invalid')
    state.fails = false
    await expect.poll(() => stateOf(app, 'thing.put', 'behind')).toMatchObject({ state: 'done' })
  })
})

it('invalid bulk lines do not count toward the lookup limit, and that limit never refuses valid commands', async () => {
  const n = createNotesApp({ inFlightMax: 1_000 })
  await startForTest(n.app)
  const codes: string[] = []
  const refused = (error: HeadraceError): void => void codes.push(error.code)
  const message = { command: 'note.run', tenant: 'default', caller: '', input: '{}', prompt: false, again: false, suspect: false }
  for (let id = 0; id <= 2_000; id++)
    n.app.link.take({ ...message, id: String(id), patient: id < 1_000 }, { settled: () => {}, kept: () => {}, refused })
  expect(codes).toEqual(['overloaded'])
  expect(await n.app.submit(n.run, { key: 'a', value: 1 })).toMatchObject({ status: 'committed' })
})
