import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { AckProgress } from './ack-progress.ts'

describe('the acknowledged position', () => {
  it('advances exactly up to the first unfinished message, in whatever order the messages finish', async () => {
    await fc.assert(
      fc.property(
        fc
          .uniqueArray(fc.integer({ min: 1, max: 200 }), { minLength: 1 })
          .chain((positions) =>
            fc.tuple(fc.constant([...positions].sort((a, b) => a - b)), fc.shuffledSubarray(positions, { minLength: positions.length })),
          ),
        ([positions, order]) => {
          const progress = new AckProgress()
          for (const position of positions) progress.begin(position)
          const done = new Set<number>()
          for (const position of order) {
            const before = progress.ackPosition
            done.add(position)
            const grew = progress.finish(position)
            const open = positions.findIndex((each) => !done.has(each))
            expect(progress.ackPosition).toBe(open === -1 ? positions.at(-1) : (positions[open - 1] ?? 0))
            expect(grew).toBe(progress.ackPosition > before)
            expect(progress.span).toBe(open === -1 ? 0 : positions.length - open)
          }
        },
      ),
    )
  })
})
