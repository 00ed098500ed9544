import * as fc from 'fast-check'
import { expect, it } from 'vitest'
import { type Stream, StreamSlots } from './stream-slots.ts'

interface Seen extends Stream {
  readonly tenant: string
  state: 'open' | 'leaving' | 'over'
}

const step = fc.oneof({ weight: 3, arbitrary: fc.constantFrom('a', 'a', 'b', 'c', 'd') }, fc.nat(20))

it('never refuses a tenant below its fair share, and holds at most twice its limit while evicted streams drain', async () => {
  await fc.assert(
    fc.property(fc.integer({ min: 1, max: 8 }), fc.array(step, { maxLength: 120, size: 'max' }), (max, steps) => {
      const streams = new StreamSlots(max)
      const all: Seen[] = []
      const open = (tenant?: string): Seen[] => all.filter((each) => each.state === 'open' && (tenant ?? each.tenant) === each.tenant)
      const most = (): number => Math.max(0, ...open().map(({ tenant }) => open(tenant).length))
      const end = (stream: Seen): void => {
        stream.state = 'over'
        streams.release(stream)
      }
      for (const action of steps) {
        if (typeof action === 'number') {
          const stream = open()[action]
          if (stream !== undefined) end(stream)
          continue
        }
        const stream: Seen = {
          tenant: action,
          state: 'open',
          drain() {
            expect([open().length, open(this.tenant).length]).toEqual([max, most()])
            this.state = 'leaving'
          },
          destroy() {
            expect(this.state).toBe('leaving')
            end(this)
          },
        }
        if (open().length < max || open(action).length + 1 < most()) all.push(streams.acquire(action, () => stream))
        else expect(() => streams.acquire(action, () => stream)).toThrow(expect.objectContaining({ code: 'streams-full' }))
        expect(open().length).toBeLessThanOrEqual(max)
        expect(streams.size).toBe(all.filter(({ state }) => state !== 'over').length)
        expect(streams.size).toBeLessThanOrEqual(2 * max)
      }
    }),
    { seed: 24, numRuns: 60 },
  )
})
