/** Tests what an app can decide about its calls: the next attempt, the end of the attempts, and the limits. */
import { describe, expect, test } from 'vitest'
import { z } from 'zod'
import { afterTest } from '../../../test/support/apps.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { accept, command, defineApp, followUp, giveUp, reject, retryLater } from '../../entries/index.ts'
import { createTestApp } from '../../tools/testing/test-app.ts'
import { day, minute, ScriptApp, startTime } from '../../../test/support/owner/follow-ups/script-app.ts'

const call = (tag: string) => ({ to: 'performing', tag, key: tag })

describe('retryLater', () => {
  const usual = expect.toSatisfy((ms: number) => ms > 0 && ms <= 1_000)
  test('sets the time of the next attempt, and falls back to the usual delay', async () => {
    const cases: [Parameters<typeof retryLater>[1], unknown][] = [
      [{ afterMs: 20 * minute }, 20 * minute],
      [{ at: new Date(startTime + 5_000) }, 5_000],
      [{ retryAfter: ' 120 ' }, 2 * minute],
      [{ retryAfter: 'Tue, 15 Jan 2030 12:03:00 GMT' }, 3 * minute],
      [{ retryAfter: 'Tuesday, 15-Jan-30 12:03:00 GMT' }, 3 * minute],
      [{ retryAfter: 'Tue Jan 15 12:03:00 2030' }, 3 * minute],
      [{ retryAfter: '9'.repeat(400) }, 30 * day],
      ...[null, '', '0', '-5', 'soon 2031', 'Tue, 15 Jan 2030 11:00:00 GMT'].map((retryAfter): [object, unknown] => [
        { retryAfter },
        usual,
      ]),
      [{ afterMs: Number.NaN }, usual],
    ]
    const script = await ScriptApp.start()
    script.perform = ({ input }) => Promise.reject(retryLater('busy', cases[Number(input.tag)]?.[0] ?? {}))
    await script.submit({ tag: 'send', send: cases.map((_, index) => call(`${index}`)) })
    await script.clock.advance(0)
    const { followUps } = await script.app.followUps.list()
    expect(followUps.map(({ retryAt }) => (retryAt as number) - startTime)).toEqual(cases.map(([, ms]) => ms))
    expect(followUps[0]).toMatchObject({ attempts: 1, lastFailure: { message: 'busy' } })
  })

  test('refuses options that it would misread', () => {
    for (const options of [{ afterMs: '5' }, { afterMs: 5, retryAfter: '5' }, { at: '2030-01-01' }, { after: 5 }, 5_000])
      expect(() => retryLater('busy', options as never)).toThrow('retryLater()')
  })
})

test.each(['throws', 'returns'])('a perform that %s giveUp is not called again', async (way) => {
  const script = await ScriptApp.start()
  script.perform = () => {
    const error = giveUp(new Error('fetch failed', { cause: new Error('no such host') }))
    return way === 'returns' ? error : Promise.reject(error)
  }
  await script.submit({ tag: 'pay', send: [call('charge')] })
  await script.clock.advance(day)
  expect(await script.app.deadLetters.list()).toMatchObject([
    { code: 'perform-failed', message: 'fetch failed: no such host', attempts: 1 },
  ])
})

describe('onPerformFailed', () => {
  const version = { performOptions: { attempts: 2 }, handlesFailure: true }
  const down = () => Promise.reject(new Error('down'))
  const handled = { tag: 'charge', performed: 'perform-failed: down, 2 attempts' }

  test('runs once in place of the dead letter, with the last error, and can send the next step', async () => {
    const script = await ScriptApp.start('sqlite', version)
    script.perform = down
    await script.submit({ tag: 'pay', send: [{ ...call('charge'), send: [{ tag: 'next' }] }] })
    await script.clock.advance(day)
    expect(await script.rows()).toMatchObject([{ tag: 'pay' }, handled, { tag: 'next' }])
    expect((await script.app.status()).counts).toMatchObject({ dead: 0, followUps: 0, waiting: 0 })
  })

  test('is retried and redriven like run, without another call', async () => {
    const script = await ScriptApp.start('sqlite', version)
    let calls = 0
    script.perform = () => (++calls ? down() : null)
    script.throwing.add('charge')
    await script.submit({ tag: 'pay', send: [call('charge')] })
    await script.clock.advance(day)
    script.throwing.clear()
    await script.redriveAll()
    expect([calls, (await script.rows())[1]]).toMatchObject([2, handled])
  })

  test('never lets run see a failure, if the next version of the app has no such handler', async () => {
    const script = await ScriptApp.start('sqlite', version)
    script.perform = down
    script.throwing.add('charge')
    await script.submit({ tag: 'pay', send: [call('charge')] })
    await script.clock.advance(day)
    script.throwing.clear()
    await script.restart()
    await script.redriveAll()
    expect(await script.app.deadLetters.list()).toMatchObject([{ code: 'perform-failed', message: 'down', attempts: 2 }])
    script.perform = () => 'paid'
    await script.redriveAll()
    expect(await script.rows()).toMatchObject([{ tag: 'pay' }, { tag: 'charge', performed: '"paid"' }])
  })

  test('does not run if the service has succeeded, and only its result cannot be stored', async () => {
    const script = await ScriptApp.start('sqlite', version)
    script.perform = () => 1n
    await script.submit({ tag: 'pay', send: [call('charge')] })
    expect(await script.tagsAfter(day)).toEqual(['pay'])
    expect(await script.app.deadLetters.list()).toMatchObject([{ code: 'result-invalid' }])
  })
})

describe('the limits of perform', () => {
  test('a call that has timed out keeps its slot until it returns', async () => {
    const script = await ScriptApp.start('sqlite', { performOptions: { concurrency: 1, timeoutMs: 5 } })
    let calls = 0
    script.perform = () => (++calls === 1 ? script.gates.pass('slow') : null)
    await script.submit({ tag: 'pay', send: [call('a'), call('b')] })
    await script.clock.advance(minute)
    expect(calls).toBe(1)
    script.gates.open('slow')
    await expect.poll(async () => (await script.tagsAfter(0)).sort()).toEqual(['a', 'b', 'pay'])
  })

  test("a tenant's calls are limited, and its backlog does not delay another tenant, also after a restart", async () => {
    const version = { stopTimeoutMs: 1, performOptions: { concurrency: 4, tenantConcurrency: 2 } }
    const script = await ScriptApp.start('sqlite', version)
    const tenants: string[] = []
    script.perform = ({ tenant }) => new Promise(() => tenants.push(tenant))
    await script.submit({ tag: 'many', many: { count: 3_000, to: 'performing' } }, 'tables', { tenant: 'large' })
    await script.submit({ tag: 'one', send: [call('first')] }, 'tables', { tenant: 'small' })
    await expect.poll(() => tenants).toEqual(['large', 'large', 'small'])
    await script.restart(version)
    await expect.poll(() => tenants.slice(3)).toEqual(['large', 'large', 'small'])
  })

  test.each([0, 1])("an operator's retry does not wait behind the backlog of its tenant (delay: %i)", async (afterMs) => {
    const script = await ScriptApp.start('sqlite', { performOptions: { rate: { calls: 1, seconds: 1 } } })
    script.perform = ({ input, attempt }) => (input.tag === 'failing' && attempt === 1 ? retryLater('busy', { afterMs: day }) : null)
    await script.submit({ tag: 'many', send: [call('failing')], many: { count: 50, to: 'performing', afterMs } })
    await script.clock.advance(1)
    await script.app.followUps.retry({ number: (await script.app.followUps.list()).followUps[0]?.number as number })
    expect(await script.tagsAfter(3_000)).toContain('failing')
  })

  test('a restart does not exceed the rate', async () => {
    const version = { performOptions: { rate: { calls: 1, seconds: 60 } } }
    const script = await ScriptApp.start('sqlite', version)
    await script.submit({ tag: 'pay', send: [call('a'), call('b')] })
    await script.clock.advance(0)
    await script.restart(version)
    expect([await script.tagsAfter(59_000), await script.tagsAfter(2_000)]).toEqual([
      ['pay', 'a'],
      ['pay', 'a', 'b'],
    ])
  })

  test('the rate spaces calls and retries, and tenants take turns', async () => {
    const script = await ScriptApp.start('sqlite', { performOptions: { rate: { calls: 1, seconds: 10 } } })
    const calls: string[] = []
    script.perform = ({ tenant, attempt }) => {
      calls.push(`${tenant} at ${Math.round((script.clock.now() - startTime) / 1_000)}`)
      if (tenant === 'small' && attempt === 1) throw new Error('down')
    }
    await script.submit({ tag: 'many', many: { count: 50, to: 'performing' } }, 'tables', { tenant: 'large' })
    await script.submit({ tag: 'one', send: [call('first')] }, 'tables', { tenant: 'small' })
    await script.clock.advance(45_000)
    expect(calls.map((each) => each.split(' at ')[1])).toEqual(['0', '10', '20', '30', '40'])
    expect(calls.filter((each) => each.startsWith('small'))).toHaveLength(2)
  })
})

test.each(['tables', 'databases', 'decide'])(
  "with onRejected: 'dead-letter', only a rejected follow-up is a dead letter: %s",
  async (to) => {
    const script = await ScriptApp.start('sqlite', { onRejected: 'dead-letter' })
    expect(await script.submit({ tag: 'caller', rejects: true }, to)).toMatchObject({ status: 'rejected' })
    await script.submit({
      tag: 'debit',
      send: [
        { to, tag: 'credit', rejects: true },
        { to, tag: 'cancels', cancel: ['timer'] },
        { to, tag: 'cancelled', name: 'timer' },
      ],
    })
    expect(await script.tagsAfter(0)).toEqual(['debit', 'cancels'])
    expect(await script.app.deadLetters.list()).toMatchObject([
      { code: 'follow-up-rejected', message: expect.stringContaining('with no'), attempts: 1 },
    ])
  },
)

test('a rejection by decide makes no dead letter if the command that caused it is rolled back', async () => {
  const take = command('take', {
    input: z.string(),
    key: (who) => who,
    databases: { shop: sqlite('shop') },
    retries: 0,
    onRejected: 'dead-letter',
    load: () => ({ seats: 1 }),
    decide(state) {
      if (state.seats === 0) return reject('sold-out')
      state.seats -= 1
      return accept()
    },
    save(_state, accepted) {
      if (accepted.some(({ input }) => input === 'bad')) throw new Error('bad')
    },
  })
  const send = ['bad', 'good'].map((who) => followUp(take, who))
  const open = command('open', { input: z.null(), key: () => 'open', tables: {}, run: () => accept(null, { send }) })
  const app = await createTestApp(defineApp({ name: 'seats', commands: [take, open] }))
  afterTest(() => app.stop())
  await app.submit(open, null)
  await app.advance(0)
  expect(await app.deadLetters.list()).toMatchObject([{ key: 'bad' }])
})
