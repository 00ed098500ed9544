/** Tests that a mistake in `send` or `cancel` fails the sending command with a message that names it, and the limits on size. */
import { describe, expect, test } from 'vitest'
import { z } from 'zod'
import { afterTest, collectEvents } from '../../../test/support/apps.ts'
import { type AcceptOptions, accept, command, defineApp, followUp } from '../../entries/index.ts'
import { createTestApp } from '../../tools/testing/test-app.ts'

const now = Date.UTC(2030, 0, 1)
const input = z.object({ n: z.number() })
const key = ({ n }: { n: number }) => n
const target = command('target', { input, key, internal: true, run: ({ dueAt }) => accept(dueAt) })
const slow = command('slow', { input: input.refine(async ({ n }) => n >= 0, 'is negative'), key, run: () => accept() })
const admins = command('admins', { input, key, caller: z.object({ admin: z.literal(true) }), run: () => accept() })
const unlisted = command('unlisted', { input, key, run: () => accept() })

async function start(limits: { sendBytesMax?: number } = {}) {
  let optionsOf = (_n: number): unknown => ({})
  const send = command('send', { input, key, run: ({ input: { n } }) => accept(null, optionsOf(n) as AcceptOptions) })
  const definition = {
    name: 'app',
    commands: [send, target, slow, admins],
    events: { topics: { news: {} } },
    handlerTimeoutMs: 20_000,
  }
  const app = await createTestApp(defineApp({ ...definition, ...limits }), { now: () => now })
  afterTest(() => app.stop())
  const submit = (options: (n: number) => unknown, n = 0) => {
    optionsOf = options
    return app.submit(send, { n })
  }
  return { app, submit }
}

const sending = (options: object, value: unknown = { n: 1 }) => ({ send: [followUp(target, value as never, options)] })

test('a mistake makes the sending command a dead letter at once, and the message names the mistake', async () => {
  const { app, submit } = await start()
  const mistakes: [() => unknown, string][] = [
    [() => sending({}, { n: 'one' }), "sends 'target' at index 0, which would be refused: The input of command 'target' is not valid at n"],
    [() => sending({}, { n: 1n }), 'cannot be stored as JSON'],
    [() => sending({}, { n: 1, text: 'x'.repeat(300_000) }), 'inputBytesMax'],
    [() => sending({}, { n: 0.5 }), "key() of command 'target' returned 0.5"],
    [() => ({ send: [followUp(target, undefined as never)] }), 'needs an input'],
    [() => ({ send: [followUp(slow, { n: 1 }), followUp(slow, { n: -1 })] }), 'at index 1, which would be refused'],
    [() => ({ send: [followUp(admins, { n: 1 })] }), 'requires an authenticated caller'],
    [() => ({ send: [followUp(unlisted, { n: 1 })] }), "not in the app's list of commands"],
    [() => ({ send: [followUp('target' as never, { n: 1 })] }), 'Use followUp(command, input)'],
    [() => ({ send: [target] }), 'Use followUp(command, input)'],
    [() => ({ send: followUp(target, { n: 1 }) }), 'must send a list'],
    [() => ({ send: () => void followUp(target, { n: 1 }) }), 'must send a list'],
    [() => ({ cancel: 'hold' }), 'must cancel a list'],
    [() => ({ cancel: [7] }), 'cancels a name of type number'],
    [() => sending({ name: 'x'.repeat(10_000) }), 'a name of 10000 bytes'],
    [() => sending({ name: 'a\0' }), 'without a zero character'],
    [() => sending({ name: '' }), 'a name of 0 bytes'],
    [() => sending({ afterMs: 1e6 * 365 * 86_400_000 }), 'more than 100 years away'],
    [() => sending({ at: Number.POSITIVE_INFINITY }), 'more than 100 years away'],
    [() => sending({ afterMs: Number.NaN }), 'an afterMs of NaN'],
    [() => sending({ afterMs: '5000' }), 'an afterMs of type string'],
    [() => sending({ at: new Date('never') }), 'an at that is not a time'],
    [() => sending({ at: '2030-05-01T20:00' }), 'a string with an offset'],
    [() => sending({ at: now / 1_000 }), 'looks like seconds'],
    [() => sending({ at: now, afterMs: 1 }), 'both afterMs and at'],
    [() => sending({ delayMs: 1 }), "'delayMs'"],
  ]
  for (const [options, message] of mistakes) {
    const { status, position } = await submit(options)
    expect(status, message).toBe('failed')
    expect(await app.deadLetters.get(position)).toMatchObject({ attempts: 1, message: expect.stringContaining(message) })
  }
  expect((await app.status()).counts.followUps).toBe(0)
})

test('a time may be given in any usual form, and a time in the past means no delay', async () => {
  const { app, submit } = await start()
  const at = now + 3_600_000
  const later = [at, new Date(at), '2030-01-01T01:00:00.000Z', '2030-01-01T03:00+02:00', '2030-01-01 02:00:00+01', '2029-12-31t20:00-0500']
  const times = [{ afterMs: -5 }, { at: new Date(now - 1_000) }, { afterMs: 3_599_999.5 }, ...later.map((each) => ({ at: each }))]
  await submit(() => ({ send: times.map((options) => followUp(target, { n: 1 }, options)) }))
  const dueTimes = () => app.outcomes.slice(1).map((outcome) => outcome.status === 'committed' && outcome.result)
  await app.advance(0)
  expect(dueTimes()).toEqual([now, now - 1_000])
  await app.advance(3_600_000)
  expect(dueTimes().slice(2)).toEqual(Array(later.length + 1).fill(at))
})

test('with the real clock, advance reaches the last link of a chain that ends exactly at its end', async () => {
  const bill = command('bill', {
    input,
    key,
    run: ({ input }) => accept(null, { send: () => [followUp(bill, input, { afterMs: 60_000 })] }),
  })
  const app = await createTestApp(defineApp({ name: 'app', commands: [bill] }))
  afterTest(() => app.stop())
  await app.submit(bill, { n: 1 })
  await app.advance(50 * 60_000)
  expect(app.outcomes).toHaveLength(51)
})

describe('sendBytesMax', () => {
  const followUps = (count: number) => Array.from({ length: count }, (_, n) => followUp(target, { n }, { afterMs: 1 }))
  const events = (count: number) => Array.from({ length: count }, (_, n) => ({ topic: 'news', message: n }))

  test('lets one command send tens of thousands of follow-ups, and thousands of events', async () => {
    const { app, submit } = await start()
    expect((await submit(() => ({ send: followUps(30_000), emit: events(2_000) }))).status).toBe('committed')
    expect([(await app.followUps.list()).total, app.events.length]).toEqual([30_000, 2_000])
  })

  test('bounds the follow-ups, the names and the events of one command together', async () => {
    const { submit } = await start({ sendBytesMax: 10_000 })
    const tooLarge = [
      { send: followUps(40) },
      { emit: events(100) },
      { send: followUps(20), emit: events(50) },
      { cancel: Array(30).fill('x'.repeat(500)) },
    ]
    for (const options of tooLarge) expect(await submit(() => options)).toMatchObject({ status: 'failed', code: 'send-too-large' })
  })

  test('splits a batch whose commands fit only one at a time', async () => {
    const { app, submit } = await start({ sendBytesMax: 10_000 })
    const batches = collectEvents('headrace:batch')
    const outcomes = await Promise.all([1, 2, 3, 4].map((n) => submit(() => ({ send: followUps(20) }), n)))
    expect(outcomes.map(({ status }) => status)).toEqual(Array(4).fill('committed'))
    expect([(await app.followUps.list()).total, batches.length]).toEqual([80, 4])
  })
})
