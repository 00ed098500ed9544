import * as fc from 'fast-check'
import { expect, it } from 'vitest'
import type { SetAsideEvent } from '../../home/contract.ts'
import { LaneProgress, type TrackedEntry } from './lane-progress.ts'
import { logMessage } from '../../../test/support/owner/command-log/memory-log.ts'

const step = fc.oneof(
  fc.record({ read: fc.constantFrom('a', 'b', 'c') }),
  fc.record({ done: fc.nat(), isLetter: fc.boolean() }),
  fc.record({ ending: fc.array(fc.nat(), { maxLength: 4 }), fails: fc.boolean() }),
)

it('persists the position before the first unfinished entry, and stores each dead event once when it is passed', async () => {
  const run = (steps: readonly (typeof step extends fc.Arbitrary<infer Step> ? Step : never)[]): void => {
    let storedPositions = '{"gone":"7"}'
    const lanes = new LaneProgress(storedPositions)
    const all: TrackedEntry[] = []
    const deadEvents: SetAsideEvent[] = []
    const openAt = (index: number): TrackedEntry[] => {
      const open = all.filter(({ isDone }) => !isDone)
      return open.slice(index % open.length).slice(0, 1)
    }
    for (const each of steps) {
      if ('read' in each) {
        const serial = ++lanes.serial
        all.push({ entry: { lane: each.read, position: `${serial}`, message: null }, serial, isDone: false, deadEvent: null })
        lanes.add(all.at(-1) as TrackedEntry)
      } else if ('done' in each) {
        for (const tracked of openAt(each.done))
          lanes.finish(tracked, each.isLetter ? ({ id: `${tracked.serial}` } as SetAsideEvent) : null)
      } else {
        const ending = new Set(each.ending.flatMap(openAt))
        const advance = lanes.advance(ending)
        if (each.fails) continue
        storedPositions = advance?.record.positions ?? storedPositions
        deadEvents.push(...(advance?.record.setAside ?? []))
        advance?.committed()
        for (const tracked of ending) tracked.isDone = true

        const passed = all.filter(({ entry }, index) =>
          all.slice(0, index + 1).every((other) => other.entry.lane !== entry.lane || other.isDone),
        )
        expect(JSON.parse(storedPositions)).toEqual({
          gone: '7',
          ...Object.fromEntries(passed.map(({ entry }) => [entry.lane, entry.position])),
        })
        expect(deadEvents.map(({ id }) => id).sort()).toEqual(passed.flatMap(({ deadEvent }) => deadEvent?.id ?? []).sort())
        expect(lanes.deadEvents).toBe(all.filter(({ deadEvent }) => deadEvent !== null).length - deadEvents.length)
        expect([lanes.needsCommit, lanes.firstSerial]).toEqual([
          false,
          all.find((tracked) => !passed.includes(tracked))?.serial ?? all.length + 1,
        ])
      }
    }
  }
  await fc.assert(fc.property(fc.array(step, { maxLength: 60, size: 'max' }), run), { seed: 34, numRuns: 300 })
})

it('keeps one position for any number of skipped entries, and never commits that position ahead of an open entry', () => {
  const lanes = new LaneProgress('{}')
  const entryAt = (offset: number) => ({ lane: 'a', position: `${offset}`, message: logMessage(offset, {}, '') })
  const commit = (): number | undefined => lanes.advance(new Set())?.committed().length
  for (let offset = 0; offset < 10; offset++) lanes.skip(entryAt(offset))
  expect(lanes.needsCommit).toBe(false)
  const own = { entry: entryAt(10), serial: ++lanes.serial, isDone: false, deadEvent: null }
  lanes.add(own)
  for (let offset = 11; offset <= 20; offset++) {
    lanes.flushSkipped()
    lanes.skip(entryAt(offset))
  }
  expect(commit()).toBeUndefined()
  lanes.finish(own, null)
  expect([commit(), lanes.positions.get('a')]).toEqual([2, '11'])
  lanes.flushSkipped()
  expect([commit(), lanes.positions.get('a')]).toEqual([1, '20'])
})
