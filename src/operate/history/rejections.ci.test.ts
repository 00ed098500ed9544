/** Tests that rejected follow-ups are counted and listed, on a running app. */
import Fastify from 'fastify'
import { expect, it } from 'vitest'
import { z } from 'zod'
import { afterTest } from '../../../test/support/apps.ts'
import { adminRoutes } from '../../edge/routes/admin.ts'
import { forward } from '../../link/forward.ts'
import { createMetrics } from '../observe/metrics.ts'
import { hour, ScriptApp } from '../../../test/support/owner/follow-ups/script-app.ts'

const operationsOf = ({ app }: ScriptApp) => forward(() => app.link).operations

it('counts and lists the rejections of follow-ups and schedules, but not those of callers or of cancels', async () => {
  const script = await ScriptApp.start('sqlite', {
    schedules: { hourly: { cron: '0 * * * *' } },
    internalInput: z.looseObject({ tag: z.string() }).transform((step) => ({ ...step, rejects: step.tag === 'hourly' })),
  })
  const metrics = createMetrics(script.app.definition)
  afterTest(metrics.close)
  await script.submit({ tag: 'caller', rejects: true })
  const cancelled = [
    { tag: 'canceller', cancel: ['timer'] },
    { tag: 'timer', name: 'timer' },
  ]
  await script.submit({ tag: 'debit', send: [...cancelled, { tag: 'credit', key: 'ann', to: 'decide', rejects: true }] }, 'tables', {
    id: 'debit',
  })
  await script.clock.advance(hour)
  const server = Fastify()
  afterTest(() => server.close())
  const token = 'a-token-of-some-length'
  await server.register(adminRoutes, { link: script.app.link, token })
  const get = async (query: string) =>
    (await server.inject({ url: `/commands/rejected-follow-ups?${query}`, headers: { authorization: `Bearer ${token}` } })).json<unknown>()

  expect((await operationsOf(script).latestCommands({ limit: 10, status: 'rejected' })).commands).toHaveLength(4)
  expect((await metrics.registry.getSingleMetricAsString('headrace_rejected_follow_ups_total')).split('\n').slice(2)).toEqual([
    'headrace_rejected_follow_ups_total{command="decide",code="no"} 1',
    'headrace_rejected_follow_ups_total{command="internal",code="no"} 1',
  ])
  const credit = { command: 'decide', code: 'no', key: 'ann', cause: { command: 'tables', id: 'debit' } }
  expect(await get('')).toMatchObject({ kinds: [{ count: 1 }, { count: 1 }], followUps: [{ cause: { schedule: 'hourly' } }, credit] })
  for (const query of ['command=decide', 'key=ann&code=no']) expect(await get(query)).toMatchObject({ followUps: [credit] })
  for (const query of ['code=cancelled', 'tenant=bob']) expect(await get(query)).toMatchObject({ followUps: [] })
  expect(await get('limit=0')).toMatchObject({ status: 400 })
})

it('keeps a rare rejection with its input and cause, whatever follows it', async () => {
  const script = await ScriptApp.start()
  await script.submit({ tag: 'debit', send: [{ tag: 'credit', rejects: true }] }, 'tables', { id: 'debit' })
  const many = { count: 12_500, to: 'decide', rejects: true }
  for (const tag of ['a', 'b']) await script.submit({ tag, many })
  await script.clock.advance(0)

  const operations = operationsOf(script)
  const { kinds, followUps } = await operations.rejectedFollowUps({ limit: 1_000 })
  expect([kinds.map(({ count }) => count), followUps.length]).toEqual([[25_000, 1], 51])
  expect(await operations.commandStory(followUps.at(-1)?.ref ?? '')).toMatchObject({
    key: 'k',
    input: '{"tag":"credit","rejects":true}',
    cause: { ref: 'tables/default/debit' },
  })
  expect((await operations.commandStory('tables/default/debit')).flow).toMatchObject({ counts: { rejected: 1 }, isComplete: false })
})
