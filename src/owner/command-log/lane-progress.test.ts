import fc from 'fast-check'
import { expect, it } from 'vitest'
import type { SetAsideEvent } from '../../home/contract.ts'
import { Lanes, type Tracked } from './lane-progress.ts'

const step = fc.oneof(
  fc.record({ read: fc.constantFrom('a', 'b', 'c') }),
  fc.record({ done: fc.nat(), isLetter: fc.boolean() }),
  fc.record({ ending: fc.array(fc.nat(), { maxLength: 4 }), fails: fc.boolean() }),
)

it('keeps the position before the first entry that home lacks, and sets each letter aside once, with the commit that passes it', () => {
  const run = (steps: readonly (typeof step extends fc.Arbitrary<infer Step> ? Step : never)[]): void => {
    let kept = '{"gone":"7"}'
    const lanes = new Lanes(kept)
    const all: Tracked[] = []
    const letters: SetAsideEvent[] = []
    const openAt = (index: number): Tracked[] => {
      const open = all.filter(({ isDone }) => !isDone)
      return open.slice(index % open.length).slice(0, 1)
    }
    for (const each of steps) {
      if ('read' in each) {
        const serial = ++lanes.serial
        all.push({ entry: { lane: each.read, position: `${serial}`, message: null }, serial, isDone: false, letter: null })
        lanes.add(all.at(-1) as Tracked)
      } else if ('done' in each) {
        for (const tracked of openAt(each.done))
          lanes.finish(tracked, each.isLetter ? ({ id: `${tracked.serial}` } as SetAsideEvent) : null)
      } else {
        const ending = new Set(each.ending.flatMap(openAt))
        const advance = lanes.advance(ending)
        if (each.fails) continue
        kept = advance?.record.positions ?? kept
        letters.push(...(advance?.record.setAside ?? []))
        advance?.committed()
        for (const tracked of ending) tracked.isDone = true

        const passed = all.filter(({ entry }, index) =>
          all.slice(0, index + 1).every((other) => other.entry.lane !== entry.lane || other.isDone),
        )
        expect(JSON.parse(kept)).toEqual({ gone: '7', ...Object.fromEntries(passed.map(({ entry }) => [entry.lane, entry.position])) })
        expect(letters.map(({ id }) => id).sort()).toEqual(passed.flatMap(({ letter }) => letter?.id ?? []).sort())
        expect(lanes.letters).toBe(all.filter(({ letter }) => letter !== null).length - letters.length)
        expect([lanes.hasNews, lanes.firstSerial]).toEqual([
          false,
          all.find((tracked) => !passed.includes(tracked))?.serial ?? all.length + 1,
        ])
      }
    }
  }
  fc.assert(fc.property(fc.array(step, { maxLength: 60, size: 'max' }), run), { seed: 34, numRuns: 300 })
})
