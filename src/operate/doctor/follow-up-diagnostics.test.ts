import { expect, test } from 'vitest'
import { z } from 'zod'
import { afterTest, Gates } from '../../../test/support/apps.ts'
import { accept, command, defineApp, followUp } from '../../entries/index.ts'
import { createTestApp } from '../../tools/testing/test-app.ts'
import { hour, minute, ScriptApp } from '../../../test/support/owner/follow-ups/script-app.ts'
import { followUpProblems } from './follow-up-diagnostics.ts'

test('the doctor and the metrics report late follow-ups, and the command that is at its concurrency limit', async () => {
  const gates = new Gates()
  const shared = { input: z.object({}), key: () => 'k' }
  const perform = () => gates.pass('charge')
  const charge = command('charge', { ...shared, perform, performOptions: { concurrency: 1 }, run: () => accept() })
  const pay = command('pay', { ...shared, run: () => accept(null, { send: [1, 2, 3].map(() => followUp(charge, {})) }) })
  let now = Date.now()
  const app = await createTestApp(defineApp({ name: 'shop', commands: [pay, charge] }), { now: () => now })
  afterTest(() => app.stop())
  const found = async () => (await app.link.operations.troubles())?.find(({ check }) => check === 'follow-ups')?.found
  await app.submit(pay, {})
  await gates.reached('charge')

  now += 59_000
  expect(await found()).toBeUndefined()
  now += 1_000
  expect(await found()).toBe("2 follow-ups are due, and the first is 60 s late. perform of 'charge' is at its concurrency limit.")
  expect((await app.link.operations.vitals())?.owner?.followUps).toMatchObject({ stored: 3, due: 2, lateMs: 60_000 })
  gates.open('charge')
  await app.advance(0)
  expect(await found()).toBeUndefined()
})

test('a pause of perform is reported instead of the delay that it causes', () => {
  const metrics = { stored: 5, due: 5, lateMs: 900_000, performing: [], isPerformPaused: true }

  expect(followUpProblems(metrics, [], new Map()).map(({ check }) => check)).toEqual(['perform-paused'])
})

test.each(['a call succeeds', 'the last follow-up is a dead letter'])('the doctor warns about a failing perform until %s', async (end) => {
  const script = await ScriptApp.start('sqlite', { performOptions: { attempts: 5, retryBaseMs: minute, retryMaxMs: minute } })
  const warning = async () => (await script.app.link.operations.troubles())?.find(({ check }) => check === 'perform')
  let calls = 0
  script.perform = () => Promise.reject(new Error(`call ${++calls} was refused`))
  await script.submit({ tag: 'order', send: [{ tag: 'pay', to: 'performing' }] })
  await script.clock.advance(0)
  expect(await warning()).toBeUndefined()

  while (calls < 3) await script.clock.advance(10_000)
  expect(await warning()).toMatchObject({
    level: 'warn',
    found: expect.stringMatching(/^perform of 'performing' has been failing for \d.*3 calls.*call 3 was refused\.$/) as string,
    remedy: expect.stringContaining('service') as string,
  })
  if (end === 'a call succeeds') script.perform = () => null
  await script.clock.advance(hour)
  expect(await warning()).toBeUndefined()
})
