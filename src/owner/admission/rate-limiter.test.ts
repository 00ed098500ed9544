import { describe, expect, it, vi } from 'vitest'
import { z } from 'zod'
import { codeOf, errorOf, startForTest, sendCommand, temporaryFolder } from '../../../test/support/apps.ts'
import { accept, command, defineApp, type Rates } from '../../entries/index.ts'
import { RateLimiter } from './rate-limiter.ts'

/** Creates a rate limiter with a clock that the test advances. */
function counts(app: Rates, ofBuy: Rates = {}) {
  let now = 5_000
  const rates = new RateLimiter(
    app,
    new Map([
      ['buy', { options: { rates: ofBuy } }],
      ['look', { options: {} }],
    ]),
    () => now,
  )
  return {
    /**
     * Checks one command against the rate limits. Counts the command and returns null if it is allowed, and returns the
     * error otherwise.
     */
    send(tenant: string, key = 'k', name = 'buy') {
      try {
        rates.check(name, { tenant, key })
      } catch (error) {
        return error
      }
      rates.count(name, { tenant, key })
      return null
    },
    pass(ms: number) {
      now += ms
    },
  }
}

describe('a rate limit', () => {
  it('allows the full amount as a burst, and then one command at regular intervals', () => {
    const { send, pass } = counts({ tenant: { commands: 3, seconds: 1 } })
    expect([send('a'), send('a'), send('a')]).toEqual([null, null, null])
    expect(send('a')).toMatchObject({ code: 'rate-limited', retryAfterMs: expect.closeTo(1_000 / 3) })
    pass(334)
    expect(send('a')).toBeNull()
    expect(send('a')).not.toBeNull()
    pass(10_000)
    expect([send('a'), send('a'), send('a')]).toEqual([null, null, null])
    expect(send('a')).not.toBeNull()
  })

  it('is counted per tenant, and per key across all tenants', () => {
    const { send } = counts({ tenant: { commands: 2, seconds: 60 }, key: { commands: 3, seconds: 60 } })
    expect([send('a'), send('a'), send('b')]).toEqual([null, null, null])
    expect(send('a', 'other')).toMatchObject({ details: { of: 'tenant', rateLimit: { policy: 'tenant', commands: 2, seconds: 60 } } })
    expect(send('b')).toMatchObject({ details: { of: 'key', rateLimit: { policy: 'key', commands: 3, seconds: 60 } } })
    expect(send('b', 'other')).toBeNull()
  })

  it("of a command counts only that command, while the app's limit counts all commands", () => {
    const { send } = counts({ tenant: { commands: 3, seconds: 60 } }, { tenant: { commands: 1, seconds: 60 } })
    expect(send('a')).toBeNull()
    expect(send('a')).toMatchObject({ details: { rateLimit: { policy: 'buy/tenant' } } })
    expect([send('a', 'k', 'look'), send('a', 'k', 'look')]).toEqual([null, null])
    expect(send('a', 'k', 'look')).toMatchObject({ details: { rateLimit: { policy: 'tenant' } } })
  })
})

const sendSms = (rates: Rates) =>
  command('sms.send', { input: z.object({ to: z.string() }), key: ({ to }) => to, rates, run: () => accept() })

describe('an app with rate limits', () => {
  it('counts admitted commands, but not commands that are refused for another reason', async () => {
    const sms = sendSms({ key: { commands: 2, seconds: 3_600 } })
    const app = await startForTest(
      defineApp({ name: 'sms', commands: [sms], rates: { tenant: { commands: 3, seconds: 3_600 } }, dataDir: temporaryFolder() }),
    )
    await app.submit(sms, { to: 'ann' })
    await app.submit(sms, { to: 'ann' })
    const refused = await errorOf(app.submit(sms, { to: 'ann' }))
    expect(refused).toMatchObject({ code: 'rate-limited', status: 429, retryable: true })
    expect(await codeOf(app.submit(sms, { to: 5 } as never))).toBe('input-invalid')
    await app.submit(sms, { to: 'bob' })
    expect(await codeOf(app.submit(sms, { to: 'cid' }))).toBe('rate-limited')
    expect(await codeOf(app.submit(sms, { to: 'cid' }, { tenant: 'other' }))).toBe('nothing')
  })

  it('counts a command only once, even if an edge or a node resends it', async () => {
    const sms = sendSms({ key: { commands: 3, seconds: 3_600 } })
    const app = await startForTest(defineApp({ name: 'sms', commands: [sms], dataDir: temporaryFolder() }))
    const send = (number: number, again: boolean): Promise<unknown> =>
      new Promise((resolve) => {
        const message = { command: 'sms.send', id: `${number}`, tenant: 'default', caller: '', input: '{"to":"ann"}' }
        const caller = { sent: [1, number] as const, settled: resolve, kept: () => {}, refused: resolve }
        app.link.take({ ...message, patient: false, prompt: false, again, suspect: false }, caller)
      })
    for (const again of [false, true, true]) expect(await send(1, again)).toMatchObject({ status: 'committed' })
    // This command is flagged as resent, but the owner receives it for the first time.
    expect(await send(2, true)).toMatchObject({ status: 'committed' })
    expect(await codeOf(app.submit(sms, { to: 'ann' }))).toBe('nothing')
    expect(await codeOf(app.submit(sms, { to: 'ann' }))).toBe('rate-limited')
  })

  it("admits two minutes' worth of a previous owner's backlog, without delaying later commands further", async () => {
    const sms = sendSms({ key: { commands: 2, seconds: 120 } })
    const app = await startForTest(defineApp({ name: 'sms', commands: [sms], dataDir: temporaryFolder() }))
    const backlog = Array.from({ length: 5 }, () => codeOf(sendCommand(app, 'sms.send', { to: 'ann' }, { again: true }).outcome))
    expect(await Promise.all(backlog)).toEqual([...Array(4).fill('nothing'), 'rate-limited'])
    const refused = await errorOf(app.submit(sms, { to: 'ann' }))
    expect(refused.code).toBe('rate-limited')
    expect(refused.retryAfterMs).toBeLessThanOrEqual(60_000)
  })

  it('admits the backlog of a previous owner even if a slow schema reorders the commands', async () => {
    const parts = { key: () => 'k', run: () => accept() }
    const commands = [
      command('slow', { ...parts, input: z.object({}).refine(async () => true) }),
      command('fast', { ...parts, input: z.object({}) }),
    ]
    const rates = { tenant: { commands: 1, seconds: 10 } }
    const app = await startForTest(defineApp({ name: 'sms', commands, rates, dataDir: temporaryFolder() }))
    const backlog = ['slow', 'slow', 'fast'].map(
      (name, number) =>
        new Promise((resolve) => {
          const message = { command: name, id: `${number}`, tenant: 'default', caller: '', input: '{}' }
          const caller = { sent: [1, number] as const, settled: resolve, kept: () => {}, refused: resolve }
          app.link.take({ ...message, patient: false, prompt: false, again: true, suspect: false }, caller)
        }),
    )
    expect(await Promise.all(backlog)).toMatchObject(Array(3).fill({ status: 'committed' }))
  })

  it.each([
    [
      { tenant: { commands: 0, seconds: 1 } },
      "commands in rates.tenant of command 'sms.send' must be a whole number from 1 to 1000000, not 0.",
    ],
    [{ key: { commands: 1, seconds: 0 } }, "seconds in rates.key of command 'sms.send' must be a whole number from 1 to 86400, not 0."],
    [{ key: { commands: 1 } }, "seconds in rates.key of command 'sms.send' must be a whole number from 1 to 86400, not undefined."],
    [{ tenant: 5 }, "rates.tenant of command 'sms.send' must be an object, such as { tenant: { commands: 100, seconds: 1 } }."],
    [
      { tenants: { commands: 1, seconds: 1 } },
      "rates of command 'sms.send' has no option 'tenants'; did you mean 'tenant'? Known: tenant, key.",
    ],
  ])('refuses %j', (rates, message) => {
    expect(() => sendSms(rates as never)).toThrow(message)
  })
})

it('does not scan its counters for every command, but still deletes expired counters', () => {
  let now = 0
  const rates = new RateLimiter({ key: { commands: 1, seconds: 1 } }, new Map([['c', { options: {} }]]), () => now)
  const walks = vi.spyOn(Map.prototype as unknown as { walk(): unknown }, Symbol.iterator as unknown as 'walk')
  for (; now < 5_000; now++) rates.count('c', { tenant: 't', key: `k${now}` })
  const walked = [...walks.mock.contexts] as Map<string, number>[]
  walks.mockRestore()
  expect(walked.length).toBeLessThan(50)
  expect(walked[0]?.size).toBeLessThan(2_500)
})
