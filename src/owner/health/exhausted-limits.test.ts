/** Tests that an app reports itself as not ready while a limit refuses every new command. */
import { describe, expect, it, vi } from 'vitest'
import { afterTest, codeOf, createNotesApp, startForTest } from '../../../test/support/apps.ts'
import { noCounts } from '../../home/contract.ts'
import { diagnose, type DiagnosedNode } from '../../operate/doctor/app-health-diagnostics.ts'
import { AdmissionControl } from '../admission/admission-control.ts'
import { ExhaustedLimits } from './exhausted-limits.ts'

it('at outcomesMax, the status and the doctor report the app as not ready, and a resend still gets its outcome', async () => {
  const n = createNotesApp({ outcomesMax: 1_000 })
  await startForTest(n.app)
  const send = (value: number) => n.app.submit(n.batch, { key: 'k', value }, { id: String(value) })
  const outcomes = await Promise.all(Array.from({ length: 999 }, (_, value) => send(value)))
  expect((await n.app.status()).reason).toBeNull()
  await send(999)
  expect(await codeOf(send(1_000))).toBe('queue-full')
  expect(await n.app.link.operations.readiness()).toEqual({ state: 'ready', reason: expect.stringContaining('outcomesMax') })
  const { findings } = await diagnose(n.app.link.operations as DiagnosedNode)
  expect(findings).toContainEqual(expect.objectContaining({ check: 'ready', level: 'error' }))
  expect(await send(0)).toEqual(outcomes[0])
})

it('a backlog at its limit makes the app unready after two seconds, until capacity is free again', async () => {
  vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval', 'performance'] })
  afterTest(() => vi.useRealTimers())
  const n = createNotesApp({
    waitingCommandsMax: 1,
    retries: 0,
    onDeadLetter: 'block',
    does: ({ value }) => (value < 0 ? 'throw' : 'accept'),
  })
  await startForTest(n.app)
  const { position } = await n.app.submit(n.run, { key: 'a', value: -1 })
  const parked = await n.app.enqueue(n.run, { key: 'a', value: 1 })
  await vi.advanceTimersByTimeAsync(2_000)
  expect((await n.app.status()).reason).toBeNull()
  await vi.advanceTimersByTimeAsync(1_000)
  expect((await n.app.status()).reason).toContain('waitingCommandsMax')
  await n.app.deadLetters.drop(position)
  await parked.outcome()
  expect((await n.app.status()).reason).toBeNull()
})

describe('a limit', () => {
  function full(counts: Partial<typeof noCounts>) {
    vi.useFakeTimers({ toFake: ['performance'] })
    afterTest(() => vi.useRealTimers())
    const { options } = createNotesApp({ eventsMax: 1_000, deadEventsMax: 10, deadLettersMax: 1, waitingBytesMax: 100_000 }).app.definition
    const stored = { ...noCounts, ...counts }
    const load = new AdmissionControl(options, stored, stored)
    const limits = new ExhaustedLimits(options, load, ['a', 'b'])
    const pass = (seconds: number, each = () => {}): void => {
      for (let second = 0; second < seconds; second++) {
        vi.advanceTimersByTime(1_000)
        each()
        limits.poll()
      }
    }
    return { load, stored, limits, pass }
  }

  it.each([
    ['eventsMax', { events: 1_000 }],
    ['waitingBytesMax', { waitingBytes: 99_990 }],
  ])('that drains by itself makes the app unready only while no command is admitted: %s', (name, counts) => {
    const { limits, pass } = full(counts)
    pass(10, () => limits.recordAdmission())
    expect(limits.reason).toBeNull()
    pass(3)
    expect(limits.reason).toContain(name)
  })

  it('on dead events makes the app unready immediately', () => {
    expect(full({ deadEvents: 10 }).limits.reason).toContain('deadEventsMax')
  })

  it('on dead letters makes the app unready only if it refuses every command name of the app', () => {
    const { load, stored, limits } = full({})
    stored.dead = 1
    load.deadLettersAdded([{ command: 'a' }])
    expect(limits.reason).toBeNull()
    stored.dead = 2
    load.deadLettersAdded([{ command: 'b' }])
    expect(limits.reason).toContain('deadLettersMax')
  })
})
