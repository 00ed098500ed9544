import { describe, expect, it } from 'vitest'
import type { TransactionClock } from '../clock.ts'
import { Cancellation, Deadlines } from './cancellation.ts'

/** A clock that advances only when the test advances it. */
class ManualClock implements TransactionClock {
  #now = 0
  readonly #pauses = new Set<{ readonly until: number; readonly done: () => void }>()

  get pauses(): number {
    return this.#pauses.size
  }

  now(): number {
    return this.#now
  }

  pause(ms: number, signal?: AbortSignal): Promise<void> {
    return new Promise((resolve) => {
      const pause = {
        until: this.#now + ms,
        done: (): void => {
          this.#pauses.delete(pause)
          resolve()
        },
      }
      if (signal?.aborted === true) return resolve()
      this.#pauses.add(pause)
      signal?.addEventListener('abort', pause.done)
    })
  }

  /** Advances the clock to `now`, and runs the code that was waiting for that time. */
  async to(now: number): Promise<void> {
    this.#now = now
    for (const { until, done } of [...this.#pauses]) if (until <= now) done()
    await new Promise((resolve) => setImmediate(resolve))
  }
}

describe('a cancellation', () => {
  it('notifies its listeners once, with the first reason', () => {
    const cancellation = new Cancellation()
    const fired: unknown[] = []
    cancellation.on(() => fired.push(cancellation.reason))
    const off = (): void => void fired.push('off')
    cancellation.on(off)
    cancellation.off(off)
    expect(cancellation.isCancelled).toBe(false)
    cancellation.cancel('first')
    cancellation.cancel('second')
    expect([cancellation.isCancelled, fired]).toEqual([true, ['first']])
  })

  it('aborts its signal with the same reason, whether the signal was read before or after the cancellation', () => {
    const [before, after] = [new Cancellation(), new Cancellation()]
    const { signal } = before
    for (const cancellation of [before, after]) cancellation.cancel('why')
    expect([signal.aborted, signal.reason]).toEqual([true, 'why'])
    expect([after.signal.aborted, after.signal.reason]).toEqual([true, 'why'])
  })
})

describe('deadlines', () => {
  it('each fire at their time, regardless of the order in which they were added', async () => {
    const clock = new ManualClock()
    const deadlines = new Deadlines(clock)
    const fired: number[] = []
    for (const ms of [300, 100, 200]) {
      deadlines.add(ms, () => fired.push(ms))
      await clock.to(0)
    }
    await clock.to(99)
    expect(fired).toEqual([])
    await clock.to(100)
    expect(fired).toEqual([100])
    await clock.to(300)
    expect(fired.sort()).toEqual([100, 200, 300])
  })

  it('do not fire once they are met, and leave no timer running when none is pending', async () => {
    const clock = new ManualClock()
    const deadlines = new Deadlines(clock)
    const fired: string[] = []
    const met = deadlines.add(100, () => fired.push('met'))
    deadlines.add(200, () => fired.push('late'))
    met()
    await clock.to(150)
    expect([fired, clock.pauses]).toEqual([[], 1])
    await clock.to(200)
    expect([fired, clock.pauses]).toEqual([['late'], 0])
    const again = deadlines.add(100, () => fired.push('again'))
    expect(clock.pauses).toBe(1)
    again()
    await clock.to(200)
    expect(clock.pauses).toBe(0)
    // A deadline must still fire if it is added in the same event loop turn in which the last pending deadline was removed.
    deadlines.add(50, () => fired.push('gone'))()
    deadlines.add(80, () => fired.push('next'))
    await clock.to(280)
    await clock.to(360)
    expect(fired).toEqual(['late', 'next'])
  })
})
