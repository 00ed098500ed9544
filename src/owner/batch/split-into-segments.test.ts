import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { commandFor } from '../../../test/support/commands.ts'
import { segmentsOf } from './split-into-segments.ts'
import type { Command } from '../command-state.ts'

const mix = (commands: number, keys: number): fc.Arbitrary<Command[]> =>
  fc
    .array(fc.record({ command: fc.nat(commands - 1), key: fc.nat(keys - 1) }), { maxLength: 200, size: 'max' })
    .map((items) => items.map(({ command, key }, index) => commandFor(index + 1, { command: `command-${command}`, key: `key-${key}` })))

const positions = (input: readonly Command[]): number[] => input.map(({ entry }) => entry.position)

describe('the segments of a batch', () => {
  it('keep the order of every key, for any mix of commands', async () => {
    await fc.assert(
      fc.property(mix(4, 6), (input) => {
        const applied = segmentsOf(input).flat()
        for (const key of new Set(input.map((each) => each.entry.key))) {
          const ofKey = (all: readonly Command[]): number[] => positions(all.filter((each) => each.entry.key === key))
          expect(ofKey(applied)).toEqual(ofKey(input))
        }
      }),
    )
  })

  it('contain every command exactly once, and only one command name per segment', async () => {
    await fc.assert(
      fc.property(mix(4, 6), (input) => {
        const segments = segmentsOf(input)
        expect(positions(segments.flat()).sort((a, b) => a - b)).toEqual(positions(input))
        for (const segment of segments) expect(new Set(segment.map(({ entry }) => entry.command)).size).toBe(1)
      }),
    )
  })

  it('keep the order of arrival within a segment', async () => {
    await fc.assert(
      fc.property(mix(4, 6), (input) => {
        for (const segment of segmentsOf(input)) expect(positions(segment)).toEqual(positions(segment).sort((a, b) => a - b))
      }),
    )
  })

  it('are one per command name if no key has commands with different names, in any order of arrival', async () => {
    await fc.assert(
      fc.property(fc.array(fc.nat(3), { minLength: 1, maxLength: 200, size: 'max' }), (commands) => {
        const input = commands.map((command, index) =>
          commandFor(index + 1, { command: `command-${command}`, key: `key-${command}-${index % 5}` }),
        )
        expect(segmentsOf(input)).toHaveLength(new Set(commands).size)
      }),
    )
  })

  it('are as many as the commands of a single key that alternates between two names', () => {
    const alternating = Array.from({ length: 10 }, (_, index) =>
      commandFor(index + 1, { command: index % 2 === 0 ? 'a' : 'b', key: 'one' }),
    )
    expect(segmentsOf(alternating)).toHaveLength(10)
    // The commands of other keys join the existing segments, and create no new segments.
    const others = Array.from({ length: 50 }, (_, index) =>
      commandFor(index + 11, { command: index % 2 === 0 ? 'a' : 'b', key: `other-${index}` }),
    )
    expect(segmentsOf([...alternating, ...others])).toHaveLength(10)
  })

  it('are one more than the number of times that the command name changes on a key', async () => {
    await fc.assert(
      fc.property(mix(2, 1), (input) => {
        const changes = input.filter((each, index) => index > 0 && input[index - 1]?.entry.command !== each.entry.command).length
        expect(segmentsOf(input)).toHaveLength(input.length === 0 ? 0 : changes + 1)
      }),
    )
  })
})
