/** Tests that each time of an app's schedule fires once. `queue/schedules` has the detailed tests of the shared rules. */
import { expect, test } from 'vitest'
import { z } from 'zod'
import { temporaryFolder } from '../../../test/support/apps.ts'
import { accept, command, defineApp } from '../../entries/index.ts'
import { day, forHomes, hour, minute, ScriptApp, startTime } from '../../../test/support/owner/follow-ups/script-app.ts'

const hourly = { schedules: { tick: { cron: '0 * * * *' } } }

/** Returns the times that have fired, in hours after the start of the test. */
async function hoursAfter(script: ScriptApp, ms: number): Promise<number[]> {
  await script.clock.advance(ms)
  return (await script.rows()).map(({ due_at: dueAt }) => ((dueAt as number) - startTime) / hour)
}

forHomes(['sqlite', 'postgres'], (home) => {
  test('each time fires once over restarts, and of several missed times only the last', async () => {
    const script = await ScriptApp.start(home, hourly)
    expect(await hoursAfter(script, 2 * hour)).toEqual([1, 2])
    await script.restart(hourly)
    expect(await hoursAfter(script, minute)).toEqual([1, 2])
    await script.app.stop()
    script.time += 3 * hour
    await script.restart(hourly)
    expect(await hoursAfter(script, hour)).toEqual([1, 2, 5, 6])
    expect((await script.app.followUps.list()).schedules).toMatchObject([{ name: 'tick', nextAt: startTime + 7 * hour }])
  })
})

test('a time that daylight saving time skips or repeats fires once', async () => {
  for (const [date, times] of [
    [Date.UTC(2030, 2, 30), ['03-30T01:30', '03-31T01:30', '04-01T00:30']],
    [Date.UTC(2030, 9, 26), ['10-26T00:30', '10-27T00:30', '10-28T01:30']],
  ] as const) {
    const script = await ScriptApp.start()
    script.time = date
    await script.restart({ schedules: { settle: { cron: '30 2 * * *', timezone: 'Europe/Berlin', to: 'performing' } } })
    await script.clock.advance(3 * day)
    const ids = (await script.rows()).map(({ id }) => id)
    expect(ids.map((id) => id.slice(0, 'settle@2030-01-01'.length))).toEqual(times.map((time) => `settle@2030-${time.slice(0, 5)}`))
    expect([ids[0], ids[2]]).toEqual([times[0], times[2]].map((time) => `settle@2030-${time}:00.000Z`))
  }
})

test('a clock step repeats no time, and a step ahead by mistake loses none', async () => {
  const script = await ScriptApp.start('sqlite', hourly)
  await script.clock.advance(2 * hour)
  script.time -= 90 * minute
  expect(await hoursAfter(script, 150 * minute)).toEqual([1, 2, 3])
  script.time += 3 * hour
  await script.clock.advance(0)
  script.time -= 3 * hour
  expect(await hoursAfter(script, 4 * hour)).toEqual([1, 2, 3, 6, 4, 5, 7])
})

test('a changed entry fires at its new times, but not for a time before the change', async () => {
  const script = await ScriptApp.start('sqlite', hourly)
  await script.clock.advance(hour + 45 * minute)
  await script.restart({ schedules: { tick: { cron: '30 * * * *' } } })
  expect(await hoursAfter(script, hour)).toEqual([1, 2.5])
  await script.restart()
  expect(await hoursAfter(script, day)).toEqual([1, 2.5])
})

test('a mistake in a schedule is reported when the app is defined or started', async () => {
  const settle = command('settle', { input: z.object({ day: z.number() }), key: () => 'k', run: () => accept() })
  const other = command('other', { input: z.object({}), key: () => 'k', run: () => accept() })
  const valid = { cron: '0 3 * * *', command: settle, input: { day: 1 } }
  const mistakes: [object, string][] = [
    [{ cron: '0 25 * * *' }, "The schedule 'nightly' is not valid"],
    [{ cron: undefined }, 'has no cron expression'],
    [{ timezone: 'Europe/Berlim' }, "The schedule 'nightly' is not valid"],
    [{ timeZone: 'UTC' }, "'timezone'"],
    [{ input: { day: 'one' } }, 'not valid at day'],
    [{ input: undefined }, 'needs an input'],
    [{ command: other }, "must be in the app's list of commands"],
    [{ command: 'settle' }, "must be in the app's list of commands"],
  ]
  for (const [mistake, message] of mistakes) {
    const start = async () =>
      defineApp({ name: 'app', commands: [settle], dataDir: temporaryFolder(), schedules: { nightly: { ...valid, ...mistake } } }).start()
    await expect(start()).rejects.toThrow(message)
  }
})
