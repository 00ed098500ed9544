import { expect, test } from 'vitest'
import { collectEvents } from '../../../../test/support/apps.ts'
import { type Arrival, laneOf, Positions } from './positions.ts'

/** Simulates an owner that commits every entry to `home`. */
function ownerOf(home = new Map<string, string>(), passGap?: unknown) {
  const positions = new Positions({ app: 'shop', positions: home, passGap: passGap as string })
  /** Delivers messages, and returns the offsets of the accepted messages. */
  const deliver = (offsets: number[], { queue = 't/b/0', ...more }: Partial<Arrival> = {}): number[] => {
    const accepted = offsets.filter((offset) => {
      const position = positions.advance({ queue, offset, storedAt: offset, groupOffset: offset, ...more })
      if (position !== null) home.set(laneOf(queue), position)
      return position !== null
    })
    for (const { lane, position } of positions.takeEntries()) home.set(lane, position)
    return accepted
  }
  return { home, positions, deliver }
}

test.each([
  ['a queue without a position', [500, 501]],
  ['redeliveries', [0, 1, 2, 1, 2, 3]],
  ['an acknowledgement that takes effect after a redelivery', [0, 1, 2, 0, 3]],
  ['a redelivery from before the first position', [5, 3, 4, 5, 6]],
])('finds no gap in %s, with or without restarts', (_, offsets) => {
  expect(ownerOf().deliver(offsets)).toEqual(offsets)
  const { home } = ownerOf()
  expect(offsets.flatMap((offset) => ownerOf(home).deliver([offset]))).toEqual(offsets)
})

test("finds no gap in a redelivery after the broker's clock was set back", () => {
  const { deliver } = ownerOf()
  expect([deliver([0], { storedAt: 9 }), deliver([1]), deliver([0], { storedAt: 9 })].flat()).toEqual([0, 1, 0])
})

test.each([
  ['Offsets 2 to 2 of t/b/0 were deleted', 3, {}],
  ['Offsets 4 to 8 of t/b/1 were deleted', 9, { queue: 't/b/1', groupOffset: 4 }],
  ['t/b/0 went back from offset 2 to 0', 0, { storedAt: 99 }],
])('stops all queues until a start with passGap: %s', (text, offset, more) => {
  const notices = collectEvents('headrace:notice')
  const { home, positions, deliver } = ownerOf()
  deliver([0, 1])
  expect([...deliver([offset], more), ...deliver([0], { queue: 't/b/2' })]).toEqual([])
  expect(positions.stopError).toMatchObject({ code: 'log-gap', message: expect.stringContaining(text) })
  expect(ownerOf(home, 'wrong').positions.stopError).toEqual(positions.stopError)

  const passGap = positions.stopError?.details?.['passGap']
  const next = ownerOf(home, passGap)
  expect(next.deliver([offset, offset + 1], more)).toHaveLength(2)
  expect(notices).toMatchObject([{ level: 'error', message: expect.stringContaining(text) }])
  // The option does not skip a later gap, neither after another start nor in the same run.
  expect(ownerOf(new Map(home), passGap).deliver([50], more)).toEqual([])
  expect(next.deliver([50], more)).toEqual([])
})

test('passes a gap although the owner restarts before the message is delivered again', () => {
  const { home, positions, deliver } = ownerOf()
  deliver([0, 5])
  const passGap = positions.stopError?.details?.['passGap']
  ownerOf(home, passGap).deliver([])
  expect(ownerOf(home, passGap).deliver([5])).toEqual([5])
})

test('does not report the jump that a replaced owner sees, because that owner cannot commit', () => {
  const { positions, deliver } = ownerOf()
  deliver([0])
  expect(positions.advance({ queue: 't/b/0', offset: 9, storedAt: 9, groupOffset: 9 })).toBeNull()
  expect(positions.stopError).toBeNull()
})

test('warns once if a topic was not read for more than 48 hours', () => {
  const notices = collectEvents('headrace:notice')
  const { home } = ownerOf()
  for (const hours of [100, 140, 180, 260, 261]) {
    const { positions, deliver } = ownerOf(home)
    positions.recordRead('t/b', hours * 3_600_000)
    deliver([])
  }
  expect(notices).toMatchObject([{ level: 'warn', message: expect.stringContaining('t/b was not read for about 80 hours') }])
})
