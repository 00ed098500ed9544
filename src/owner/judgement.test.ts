import fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { commandFor } from '../../test/support/commands.ts'
import type { ErrorCode } from '../std/error-table.ts'
import { HeadraceError } from '../std/errors.ts'
import { accept, command, type OnDeadLetter } from '../app/command.ts'
import { hopelessSuspect, isFatal, judge, killsMax } from './judgement.ts'
import { resolveOptions } from '../app/options.ts'
import type { Command } from './command.ts'

/** What becomes of it, in a word. */
function verdictOf(command: Command, error: unknown): 'retry' | OnDeadLetter {
  const { outcome, blocks } = judge(command, error, limits)
  return outcome === null ? 'retry' : blocks ? 'block' : 'skip'
}

const limits = resolveOptions({ retryBaseMs: 100, retryMaxMs: 1_000 }, {})

function failing(
  position: number,
  given: {
    readonly attempts?: number
    readonly retries?: number
    readonly onDeadLetter?: OnDeadLetter
    readonly suspect?: boolean
    readonly kills?: number
  } = {},
): Command {
  const { retries = 3, onDeadLetter = 'skip', ...entry } = given
  return commandFor(
    position,
    entry,
    command('thing.do', { input: z.unknown(), key: () => 'k', retries, onDeadLetter, run: () => accept() }),
  )
}

describe('a command that failed alone', () => {
  it('is tried again as often as it says, then skipped or blocked, as it says', () => {
    fc.assert(
      fc.property(fc.nat(10), fc.nat(10), fc.constantFrom<OnDeadLetter>('skip', 'block'), (attempts, retries, onDeadLetter) => {
        expect(verdictOf(failing(1, { attempts, retries, onDeadLetter }), new Error('x'))).toBe(attempts < retries ? 'retry' : onDeadLetter)
      }),
    )
  })

  it.each<ErrorCode>([
    'input-invalid',
    'command-unknown',
    'decide-impure',
    'decide-invalid',
    'result-invalid',
    'statement-refused',
    'table-without-key',
  ])('is not tried again after %s, which every try would meet', (code) => {
    expect(verdictOf(failing(1), new HeadraceError(code))).toBe('skip')
    expect(verdictOf(failing(1, { onDeadLetter: 'block' }), new HeadraceError(code))).toBe('block')
  })

  it('is tried again after an error that another try may not meet', () => {
    for (const error of [new HeadraceError('sql-failed'), new HeadraceError('handler-timeout'), new Error('x'), 'text', undefined])
      expect(verdictOf(failing(1), error)).toBe('retry')
  })

  it('that the app does not know any more is skipped', () => {
    expect(verdictOf(commandFor(1), new HeadraceError('command-unknown'))).toBe('skip')
  })

  it('waits longer with each attempt, within its bound', () => {
    for (const [attempts, longest] of [
      [0, 100],
      [1, 200],
      [2, 400],
      [5, 1_000],
    ] as const) {
      const before = Date.now()
      const { retryAt } = judge(failing(1, { attempts, retries: 9 }), new Error('x'), limits)
      expect(retryAt).toBeGreaterThanOrEqual(before + longest / 2)
      expect(retryAt).toBeLessThanOrEqual(Date.now() + longest)
    }
  })

  it('keeps its code and message, whatever was thrown', () => {
    const ring: { self?: unknown } = {}
    ring.self = ring
    const odd = Object.assign(new Error('x'), { message: 5 })
    const cases: [unknown, string, RegExp][] = [
      [new Error('no stock'), 'handler-failed', /^no stock$/],
      [new HeadraceError('handler-timeout', 'too slow'), 'handler-timeout', /^too slow$/],
      ['a text', 'handler-failed', /^a text$/],
      [undefined, 'handler-failed', /undefined/],
      [null, 'handler-failed', /null/],
      [Symbol('odd'), 'handler-failed', /odd/],
      [Object.create(null), 'handler-failed', /^\{\}$/],
      [ring, 'handler-failed', /^\{ self \}$/],
      [odd, 'handler-failed', /./],
      [
        {
          get message(): string {
            throw new Error('no')
          },
        },
        'handler-failed',
        /./,
      ],
      [new Error('x'.repeat(5_000)), 'handler-failed', /^x{2000}$/],
    ]
    for (const [error, code, message] of cases) {
      const judged = judge(failing(1, { retries: 0 }), error, limits)
      expect(judged.letter).toMatchObject({ code, message: expect.stringMatching(message) })
      expect(JSON.parse(judged.outcome?.body ?? '')).toMatchObject({ status: 'failed', code })
    }
  })
})

describe('a suspect', () => {
  it('is judged by the tries that ended with its process, and those that failed', () => {
    const died = new HeadraceError('handler-died')
    expect(judge(failing(1, { suspect: true, attempts: 4 }), died, limits)).toMatchObject({ retryAt: null, letter: { attempts: 4 } })
    expect(judge(failing(1, { suspect: true, attempts: 2 }), new Error('x'), limits).entry.attempts).toBe(3)
    expect(verdictOf(failing(1, { suspect: true, attempts: 3 }), new Error('x'))).toBe('skip')
  })

  it('is hopeless when its process has ended with every try, and not because somebody killed the process a few times', () => {
    expect(hopelessSuspect(failing(1, { suspect: true, attempts: 3 }))).toBeNull()
    expect(hopelessSuspect(failing(1, { suspect: true, attempts: 4 }))?.code).toBe('handler-died')
    expect(hopelessSuspect(failing(1, { suspect: true, kills: killsMax - 1 }))).toBeNull()
    expect(hopelessSuspect(failing(1, { suspect: true, kills: killsMax }))?.code).toBe('handler-died')
    expect(hopelessSuspect(failing(1, { attempts: 4 }))).toBeNull()
  })
})

it('an owner ends, and blames no command, when a database knows a newer one', () => {
  expect(isFatal(new HeadraceError('epoch-outdated'))).toBe(true)
})
