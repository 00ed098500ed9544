import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { entryFor } from '../../test/support/commands.ts'
import { accept, reject } from '../app/command.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { callerId, failedOutcome, outcomeOf, scopedId } from './outcome.ts'

const bytesMax = 1_000
const visible = fc.string({
  unit: fc.integer({ min: 0x21, max: 0x7e }).map((code) => String.fromCharCode(code)),
  minLength: 1,
  maxLength: 128,
})

function codeOf(action: () => unknown): string {
  try {
    action()
    return 'nothing'
  } catch (error) {
    return HeadraceError.is(error) ? error.code : String(error)
  }
}

describe('a scoped id', () => {
  it("yields the caller's original id, and differs for every other tenant, command or id", async () => {
    const names = fc.constantFrom('a', 'b', 'a.b', 'a-b')
    const ids = fc.oneof(fc.constantFrom('x', '/x', 'b/x', 'x/', '/'), visible)
    await fc.assert(
      fc.property(names, names, ids, names, names, ids, (command, tenant, id, otherCommand, otherTenant, otherId) => {
        const scoped = scopedId(command, tenant, id)
        expect(callerId(scoped)).toBe(id)
        const same = command === otherCommand && tenant === otherTenant && id === otherId
        expect(scopedId(otherCommand, otherTenant, otherId) === scoped).toBe(same)
      }),
      { numRuns: 1_000 },
    )
  })
})

describe('an outcome document', () => {
  it('is valid JSON that describes how the command ended, for any id and any text', async () => {
    await fc.assert(
      fc.property(visible, fc.jsonValue({ maxDepth: 2 }), fc.string(), fc.string({ minLength: 1 }), (callerId, result, detail, code) => {
        const entry = entryFor(7, { callerId })
        const head = { id: callerId, command: 'thing.do', position: 7 }
        const asJson: unknown = JSON.parse(JSON.stringify(result))
        expect(JSON.parse(outcomeOf(entry, accept(result), 100_000).body)).toEqual({ ...head, status: 'committed', result: asJson })
        expect(JSON.parse(outcomeOf(entry, reject(code, detail), 100_000).body)).toEqual({ ...head, status: 'rejected', code, detail })
      }),
    )
  })

  it('of a failure points to the dead letter instead of revealing the reason', () => {
    expect(JSON.parse(failedOutcome(entryFor(7), 'sql-failed').body)).toEqual({
      id: 'id-7',
      command: 'thing.do',
      position: 7,
      status: 'failed',
      code: 'sql-failed',
      detail: 'A statement failed. An operator can find the reason in the dead letter at position 7.',
    })
  })

  it('omits the detail field if a rejection has no detail', () => {
    expect(JSON.parse(outcomeOf(entryFor(1), reject('sold-out', undefined), bytesMax).body)).not.toHaveProperty('detail')
  })

  it('is stored with the id, digest and position of its command', () => {
    const entry = entryFor(3, { key: 'k' })
    const { id, digest } = entry
    expect(outcomeOf(entry, accept(1), bytesMax)).toEqual({
      id,
      status: 'committed',
      digest,
      body: expect.any(String),
      position: 3,
      at: expect.any(Number),
    })
  })

  it('is accepted up to the byte limit, and refused above it', () => {
    const entry = entryFor(1)
    for (const [character, bytes] of [
      ['x', 1],
      ['é', 2],
      ['日', 3],
    ] as const) {
      const most = Math.floor((bytesMax - 2) / bytes)
      expect(codeOf(() => outcomeOf(entry, accept(character.repeat(most)), bytesMax))).toBe('nothing')
      expect(codeOf(() => outcomeOf(entry, accept(character.repeat(most + 1)), bytesMax))).toBe('result-invalid')
      expect(codeOf(() => outcomeOf(entry, reject('no', character.repeat(most + 1)), bytesMax))).toBe('result-invalid')
    }
  })

  it('is refused if the result cannot be serialized as JSON', () => {
    const ring: unknown[] = []
    ring.push(ring)
    for (const result of [1n, ring, { toJSON: () => 1n }])
      expect(codeOf(() => outcomeOf(entryFor(1), accept(result), bytesMax))).toBe('result-invalid')
    for (const result of [undefined, () => 1, Symbol('x')])
      expect(JSON.parse(outcomeOf(entryFor(1), accept(result), bytesMax).body)).toMatchObject({ result: null })
  })
})
