/** Tests the limit on follow-ups that send each other without a delay. */
import { expect, test } from 'vitest'
import { z } from 'zod'
import { afterTest } from '../../../test/support/apps.ts'
import { accept, command, defineApp, followUp } from '../../entries/index.ts'
import { createTestApp } from '../../tools/testing/test-app.ts'

const loop = command('loop', {
  input: z.object({ n: z.number(), afterMs: z.number() }),
  key: () => 'loop',
  run: ({ input: { n, afterMs } }) => accept(null, { send: () => (n === 0 ? [] : [followUp(loop, { n: n - 1, afterMs }, { afterMs })]) }),
})

test('a cycle without delays becomes a dead letter after 1,000 links, and a cycle with delays goes on', async () => {
  const app = await createTestApp(defineApp({ name: 'app', commands: [loop] }), { now: () => 0 })
  afterTest(() => app.stop())
  await app.submit(loop, { n: 1_005, afterMs: 0 })
  await app.advance(0)
  const [letter] = await app.deadLetters.list()
  expect(letter).toMatchObject({ code: 'follow-up-cycle', input: '{"n":4,"afterMs":0}', followUp: { cause: { command: 'loop' } } })
  await app.deadLetters.redrive(letter?.position as number)
  await app.submit(loop, { n: 1_005, afterMs: 1 })
  await app.advance(2_000)
  expect(app.outcomes.filter(({ status }) => status === 'committed')).toHaveLength(2 * 1_006)
})

test('a series that catches up after downtime is not a cycle', async () => {
  const series = command('series', {
    input: z.object({ n: z.number() }),
    key: () => 'series',
    run: ({ input: { n }, dueAt = 0 }) =>
      accept(null, { send: () => (n === 0 ? [] : [followUp(series, { n: n - 1 }, { at: dueAt + 1 })]) }),
  })
  const app = await createTestApp(defineApp({ name: 'app', commands: [series] }))
  afterTest(() => app.stop())
  await app.submit(series, { n: 1_005 })
  await app.advance(0)
  expect(app.outcomes.filter(({ status }) => status === 'committed')).toHaveLength(1_006)
})
