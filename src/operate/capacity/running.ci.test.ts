/** Tests how a running app reports its capacity and its limits to the operator. */
import { expect, test, vi } from 'vitest'
import { call } from '../../../test/http/fixture.ts'
import { afterTest, nextEvent, createNotesApp, startForTest } from '../../../test/support/apps.ts'
import { serve } from '../../edge/index.ts'
import { listen } from '../../std/diagnostics.ts'

test('reports a nearly reached limit in the metrics, the doctor and the log, while commands are still accepted', async () => {
  const { eventLoopUtilization } = performance
  vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval', 'performance'] })
  // The metrics need `eventLoopUtilization`, and the version from the fake timers returns nothing.
  Object.assign(performance, { eventLoopUtilization })
  afterTest(() => vi.useRealTimers())
  const n = createNotesApp({ outcomesMax: 1_000 })
  const server = await serve(n.app, { port: 0, logLevel: 'silent', statusTimeoutMs: 30_000 })
  afterTest(() => server.close())
  const logged = nextEvent('headrace:notice', ({ details }) => details?.['check'] === 'room-outcomes')
  await Promise.all(Array.from({ length: 850 }, (_, value) => n.app.submit(n.batch, { key: 'k', value })))

  const { text } = await call(`${server.url}/metrics`)
  expect(text).toContain('headrace_limit_used_ratio{limit="outcomesMax"} 0.85\n')
  expect(text).toContain('headrace_limit_near{limit="outcomesMax"} 1\n')
  expect(text).not.toContain('headrace_limit_reached_in_seconds{')
  for (const limit of ['disk', 'memory']) expect(text).toMatch(new RegExp(`headrace_limit_used_ratio{limit="${limit}"} 0\\.\\d`))
  expect(await n.app.link.operations.troubles()).toContainEqual(expect.objectContaining({ check: 'room-outcomes', level: 'warn' }))
  // A problem is logged only after it has lasted for five seconds.
  await vi.advanceTimersByTimeAsync(5_000)
  expect((await logged).message).toMatch(/^Problem began \(room-outcomes\): 85% of outcomesMax .* Raise outcomesMax/)
  expect(await n.app.submit(n.batch, { key: 'k', value: 1 })).toMatchObject({ status: 'committed' })
})

test('logs the sustainable rate once at startup only if the machine is too small, and the doctor reports the same', async () => {
  const notices: unknown[] = []
  afterTest(listen('headrace:notice', (notice) => notice.details?.['check'] === 'room' && notices.push(notice)))
  await startForTest(createNotesApp({ outcomeRetentionMs: 1_000 }).app)
  expect(notices).toEqual([])

  const { app } = createNotesApp({ outcomeRetentionMs: 1e12, outcomesMax: 1e15 })
  await startForTest(app)
  const words = expect.stringMatching(/^This machine sustains .* of disk .* of memory/)
  expect(notices).toMatchObject([{ level: 'info', message: words }])
  expect(await app.link.operations.troubles()).toContainEqual(expect.objectContaining({ check: 'room', level: 'info', found: words }))
})

test('respects the memory limit of a cgroup', async () => {
  const constrained = vi.spyOn(process, 'constrainedMemory').mockReturnValue(512 * 1024 ** 2)
  afterTest(() => constrained.mockRestore())
  expect((await (await startForTest(createNotesApp().app)).link.describe()).room).toContain('of memory (it has 512 MiB)')
})

test('an owner predicts from the commands that it applies when a limit will be reached', async () => {
  vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval', 'performance'] })
  afterTest(() => vi.useRealTimers())
  const n = createNotesApp({ outcomesMax: 1_000 })
  await startForTest(n.app)
  for (let minute = 0; minute < 30; minute++) {
    await Promise.all(Array.from({ length: 10 }, (_, value) => n.app.submit(n.batch, { key: 'k', value })))
    vi.advanceTimersByTime(60_000)
  }
  expect(await n.app.link.operations.troubles()).toContainEqual(
    expect.objectContaining({ check: 'room-outcomes', found: expect.stringMatching(/^30% .* limit is reached in 70 min/) }),
  )
})
