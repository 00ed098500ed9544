import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { AdmissionControl } from './admission-control.ts'
import { type AppOptions, resolveOptions } from '../../app/options.ts'

const nothing = {
  waiting: 0,
  waitingBytes: 0,
  parked: 0,
  outcomes: 0,
  dead: 0,
  blockedKeys: 0,
  events: 0,
  deadEvents: 0,
  followUps: 0,
  oldestAcceptedAt: null,
}
const admissionOf = (overrides: AppOptions = {}): AdmissionControl =>
  new AdmissionControl(resolveOptions({ batchCommandsMax: 100, ...overrides }, {}), nothing, nothing)

describe('the expected wait', () => {
  it('is zero until a batch has been recorded', () => {
    const load = admissionOf()
    load.inHome = 1_000_000
    load.ready = 1_000
    expect(load.expectedWaitMs).toBe(0)
  })

  it('assumes that a full batch takes as long as a small batch, until a full batch has been recorded', () => {
    const load = admissionOf()
    load.recordBatch(1, 10)
    load.inHome = 150
    // The 200 commands need two batches of 100, and each batch takes 10 ms.
    load.ready = 50
    expect(load.expectedWaitMs).toBe(20)
    load.ready = 51
    expect(load.expectedWaitMs).toBe(30)
  })

  it('uses the time per command of batches that were at least half full', () => {
    const load = admissionOf()
    load.recordBatch(1, 1_000)
    load.recordBatch(50, 25)
    load.inHome = 100
    load.ready = 0
    expect(load.expectedWaitMs).toBeCloseTo(50)
    load.recordBatch(49, 9_999)
    load.ready = 0
    expect(load.expectedWaitMs).toBeCloseTo(50)
  })

  it('is the average of the last eight batches without the two slowest', () => {
    const load = admissionOf()
    load.inHome = 1_000
    for (const ms of [1, 800, 100, 200, 300, 900, 100, 200, 300]) load.recordBatch(100, ms)
    expect(load.expectedWaitMs).toBeCloseTo(2_000)
  })

  it.each([1, 100])('ignores a stall in a batch of size %i, unless stalls are frequent', (commands) => {
    const load = admissionOf()
    load.ready = 1_000
    for (let stops = 0; stops < 3; stops++) {
      for (let batch = 0; batch < 10; batch++) load.recordBatch(commands, 10)
      load.recordBatch(commands, 9_000)
    }
    expect(load.expectedWaitMs).toBeCloseTo(100)
    for (const ms of [10, 9_000, 10, 9_000]) load.recordBatch(commands, ms)
    expect(load.expectedWaitMs).toBeGreaterThan(10_000)
  })

  it('is not dominated by a second stall that occurs in the first full batch', () => {
    const load = admissionOf()
    load.recordBatch(1, 10)
    load.recordBatch(1, 4_000)
    load.recordBatch(100, 4_500)
    load.ready = 1_000
    expect(load.expectedWaitMs).toBeLessThan(10_000)
  })

  it('counts the batches that large inputs need', () => {
    const load = admissionOf({ batchBytesMax: 10_000 })
    load.recordBatch(10, 100)
    Object.assign(load, { inHome: 1_000, bytesInHome: 1_000_000 })
    expect(load.expectedWaitMs).toBe(10_000)
    load.adjustParked(1, 900_000)
    expect(load.batchesAhead).toBe(10)
  })

  it('ignores a stall in the first batch after a long pause', () => {
    vi.useFakeTimers({ toFake: ['performance'] })
    onTestFinished(() => void vi.useRealTimers())
    const load = admissionOf()
    for (let batch = 0; batch < 8; batch++) load.recordBatch(1, 5)
    vi.advanceTimersByTime(600_000)
    load.recordBatch(1, 3_000)
    load.ready = 1_000
    expect(load.expectedWaitMs).toBe(50)
  })

  it('excludes parked commands, and is never negative', () => {
    const load = admissionOf()
    load.recordBatch(100, 100)
    load.inHome = 50
    load.parked = 40
    load.ready = 5
    expect(load.expectedWaitMs).toBeCloseTo(15)
    load.parked = 60
    load.ready = 0
    expect(load.expectedWaitMs).toBe(0)
  })
})

describe('admission control', () => {
  it('admits commands up to each limit, and refuses the next command', () => {
    const load = admissionOf({ inFlightMax: 10, waitingCommandsMax: 20, waitingBytesMax: 5_000 })
    load.callers = 9
    load.inHome = 19
    load.bytesInHome = 4_000
    expect(load.refusal(1_000)).toBeNull()
    expect(load.refusal(1_001)?.code).toBe('queue-full')
    load.inHome = 20
    expect(load.refusal(1)?.code).toBe('queue-full')
    load.callers = 10
    expect(load.refusal(1)?.code).toBe('overloaded')
  })

  it('refuses a command if the expected wait is too long, names the wait, and sets retryAfterMs to half of it', () => {
    const load = admissionOf({ expectedWaitMsMax: 5_000 })
    load.recordBatch(100, 1_000)
    load.inHome = 400
    load.ready = 100
    expect(load.refusal(1)).toBeNull()
    load.ready = 300
    const refused = load.refusal(1)
    expect(refused?.code).toBe('queue-slow')
    expect(refused?.message).toContain('about 7 s')
    expect(refused?.retryAfterMs).toBeCloseTo(3_500)
  })

  it('keeps retryAfterMs between one second and one minute, for any expected wait', () => {
    const load = admissionOf({ inFlightMax: 1, expectedWaitMsMax: 86_400_000 })
    load.callers = 1
    expect(load.refusal(1)?.retryAfterMs).toBe(1_000)
    load.recordBatch(100, 100_000)
    load.inHome = 100_000
    expect(load.refusal(1)?.retryAfterMs).toBe(60_000)
  })
})

it('does not refuse a command whose dead letter was dropped, while the next dead letter is being committed', () => {
  const stored = { ...nothing, dead: 1 }
  const admission = new AdmissionControl(resolveOptions({ deadLettersMax: 1 }, {}), nothing, stored)
  admission.deadLettersAdded([{ command: 'a' }])
  expect(admission.refusalOf('a')?.code).toBe('queue-full')
  stored.dead = 0
  admission.deadLettersRemoved()
  stored.dead = 1

  expect(admission.refusalOf('a')).toBeNull()
})
