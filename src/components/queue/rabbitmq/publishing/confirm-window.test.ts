import { describe, expect, it } from 'vitest'
import { ConfirmWindow, type WindowBounds } from './confirm-window.ts'

/**
 * The timing of a simulated broker. A publisher confirm spends `pathMs` in the network. The broker needs `eachMs` per
 * message, and `syncMs` per group of messages that it syncs to disk together.
 */
interface Broker {
  readonly pathMs: number
  readonly eachMs: number
  readonly syncMs: number
}

const near: Broker = { pathMs: 1, eachMs: 0.03, syncMs: 2 }
const far: Broker = { pathMs: 40, eachMs: 0.03, syncMs: 2 }
const slow: Broker = { pathMs: 1, eachMs: 2, syncMs: 0 }
const bounds: WindowBounds = { min: 32, max: 4_096 }

const perMs = ({ pathMs, eachMs, syncMs }: Broker, size: number): number => Math.min(1 / eachMs, size / (pathMs + syncMs + size * eachMs))

/**
 * Publishes continuously for `ms` milliseconds of simulated time. Returns the confirms per millisecond during the last
 * third of that time.
 */
function run(window: ConfirmWindow, broker: Broker, ms: number, noise: () => number = () => 0): number {
  let now = 0
  let confirmed = 0
  let lastMs = 0
  while (now < ms) {
    const group = Math.max(1, Math.round(window.size / 4))
    const took = group / (perMs(broker, window.size) * (1 + noise()))
    now += took
    window.recordConfirms(group, true, now)
    if (now < (ms * 2) / 3) continue
    confirmed += group
    lastMs += took
  }
  return confirmed / lastMs
}

describe('the confirm window', () => {
  for (const [name, broker] of Object.entries({ near, far, slow })) {
    it(`reaches nearly the throughput of the best fixed window with a ${name} broker`, () => {
      const best = Math.max(...[8, 32, 128, 512, 2_048, 4_096].map((size) => perMs(broker, size)))
      const window = new ConfirmWindow(bounds)
      expect(run(window, broker, 60_000)).toBeGreaterThan(0.85 * best)
    })
  }

  it('stays small if additional messages would only queue up at the broker', () => {
    const window = new ConfirmWindow(bounds)
    run(window, slow, 300_000)
    expect(window.size).toBeLessThanOrEqual(64)
  })

  it('grows when the network latency increases, and shrinks when the latency drops again', () => {
    const window = new ConfirmWindow(bounds)
    run(window, near, 30_000)
    const before = window.size
    expect(run(window, far, 60_000)).toBeGreaterThan(0.85 * perMs(far, bounds.max))
    expect(window.size).toBeGreaterThan(before)
    run(window, slow, 600_000)
    expect(window.size).toBeLessThanOrEqual(64)
  })

  it('maintains its throughput when the measurements vary by 20%', () => {
    let seed = 7
    const noise = (): number => {
      seed = (Math.imul(seed, 1_103_515_245) + 12_345) >>> 0
      return (seed / 2 ** 32 - 0.5) * 0.4
    }
    expect(run(new ConfirmWindow(bounds), far, 200_000, noise)).toBeGreaterThan(0.8 * perMs(far, bounds.max))
  })

  it('stays between its minimum and maximum, even if both are equal', () => {
    for (const [min, max] of [
      [1, 1],
      [100, 100],
      [3, 700],
    ] as const) {
      const window = new ConfirmWindow({ min, max })
      for (const broker of [near, far, slow, far]) {
        run(window, broker, 20_000)
        expect(window.size).toBeGreaterThanOrEqual(min)
        expect(window.size).toBeLessThanOrEqual(max)
      }
    }
  })

  it('does not change while it does not limit the publisher', () => {
    const window = new ConfirmWindow(bounds)
    for (let now = 0; now < 60_000; now += 10) window.recordConfirms(window.size * 10, false, now)
    expect(window.size).toBe(1_024)
  })
})
