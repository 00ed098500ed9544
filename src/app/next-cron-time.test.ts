/** Tests `nextCronTime`, and the schedule of a single user that a command builds with it. */
import { expect, test } from 'vitest'
import { z } from 'zod'
import { afterTest } from '../../test/support/apps.ts'
import { accept, command, defineApp, followUp, nextCronTime } from '../entries/index.ts'
import { createTestApp } from '../tools/testing/test-app.ts'

const day = 86_400_000

async function startDigests(from: string) {
  const sent: string[] = []
  const input = z.object({ user: z.string(), cron: z.string(), timezone: z.string() }).superRefine(({ cron, timezone }, context) => {
    try {
      nextCronTime(cron, { after: Date.now(), timezone })
    } catch (error) {
      context.addIssue((error as Error).message)
    }
  })
  const digest = command('digest', {
    input,
    key: ({ user }) => user,
    run({ input, dueAt, acceptedAt }) {
      if (dueAt !== undefined) sent.push(`${input.user} ${new Date(dueAt).toISOString().slice(5, 16)}`)
      const at = nextCronTime(input.cron, { after: Math.max(dueAt ?? 0, acceptedAt), timezone: input.timezone })
      return accept(null, { send: () => [followUp(digest, input, { at, name: `digest ${input.user}` })] })
    },
  })
  const app = await createTestApp(defineApp({ name: 'digests', commands: [digest] }), { now: () => Date.parse(from) })
  afterTest(() => app.stop())
  return { app, sent, subscribe: (user: string, cron: string, timezone: string) => app.submit(digest, { user, cron, timezone }) }
}

test.each([
  ['2030-03-30', ['03-30T01:30', '03-31T01:00', '04-01T00:30']],
  ['2030-10-26', ['10-26T00:30', '10-27T00:30', '10-28T01:30']],
])("a user's schedule fires once a day when daylight saving time changes after %s", async (from, times) => {
  const { app, sent, subscribe } = await startDigests(from)
  await subscribe('ann', '30 2 * * *', 'Europe/Berlin')
  await app.advance(3 * day)
  expect(sent).toEqual(times.map((time) => `ann ${time}`))
})

test("a user's new expression replaces the old one, and a mistake is refused and changes nothing", async () => {
  const { app, sent, subscribe } = await startDigests('2030-01-01')
  await subscribe('ann', '0 8 * * *', 'UTC')
  await subscribe('bob', '0 8 * * *', 'America/New_York')
  await subscribe('ann', '0 9 * * *', 'UTC')
  await expect(subscribe('bob', '0 12 * * ? *', 'UTC')).rejects.toMatchObject({
    code: 'input-invalid',
    message: expect.stringContaining("write '0 12 * * *'"),
  })
  await app.advance(day)
  expect(sent).toEqual(['ann 01-01T09:00', 'bob 01-01T13:00'])
})

test('returns the first time that is later than `after`, whatever the clock says', () => {
  const noon = Date.UTC(1999, 0, 1, 12)
  expect([noon - 1, noon, new Date(noon + 1)].map((after) => nextCronTime('0 12 * * *', { after }))).toEqual([noon, noon + day, noon + day])
})

test.each<readonly [string, unknown, string]>([
  ['0 0 0 1 1 * 2099', { after: 0 }, 'has a year'],
  ['2099-01-01T00:00Z', { after: 0 }, 'has a year'],
  ['0 0 30 2 *', { after: 0 }, 'never fires'],
  ['@daily', { after: 0, timezone: '' }, 'The time zone is empty.'],
  ['@daily', { after: 0, timeZone: 'UTC' }, "'timezone'"],
  ['@daily', undefined, 'must be an object'],
  ...[undefined, '2030-01-01', Number.NaN, 1e15].map((after) => ['@daily', { after }, 'needs `after`'] as const),
])('refuses %s with %j', (cron, options, message) => {
  expect(() => nextCronTime(cron, options as never)).toThrow(message)
})
