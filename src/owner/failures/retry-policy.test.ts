import * as fc from 'fast-check'
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import { z } from 'zod'
import { commandFor } from '../../../test/support/commands.ts'
import type { ErrorCode } from '../../std/errors/error-table.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { accept, command, type OnDeadLetter } from '../../app/command.ts'
import {
  unavailableDatabase,
  conflictIn,
  crashLimitError,
  isClosed,
  isFatal,
  isStorageError,
  isForOtherNodes,
  isOutage,
  decideRetry,
  killsMax,
  mayBeCausedByCommand,
  postpone,
} from './retry-policy.ts'
import { resolveOptions } from '../../app/options.ts'
import type { Command } from '../command-state.ts'

/** Returns the retry decision for a failed command as one word: 'retry', 'skip' or 'block'. */
function verdictOf(command: Command, error: unknown): 'retry' | OnDeadLetter {
  const { outcome, blocks } = decideRetry(command, error, limits)
  return outcome === null ? 'retry' : blocks ? 'block' : 'skip'
}

const limits = resolveOptions({ retryBaseMs: 100, retryMaxMs: 1_000 }, {})

const now = 1_800_000_000_000
beforeEach(() => {
  vi.useFakeTimers({ toFake: ['Date'], now })
})
afterEach(() => {
  vi.useRealTimers()
  vi.restoreAllMocks()
})

function failing(
  position: number,
  overrides: {
    readonly attempts?: number
    readonly retries?: number
    readonly onDeadLetter?: OnDeadLetter
    readonly suspect?: boolean
    readonly kills?: number
  } = {},
): Command {
  const { retries = 3, onDeadLetter = 'skip', ...entry } = overrides
  return commandFor(
    position,
    entry,
    command('thing.do', { input: z.unknown(), key: () => 'k', retries, onDeadLetter, run: () => accept() }),
  )
}

describe('a command that failed alone', () => {
  it('is retried as often as configured, and then skipped or blocks its key according to onDeadLetter', async () => {
    await fc.assert(
      fc.property(fc.nat(10), fc.nat(10), fc.constantFrom<OnDeadLetter>('skip', 'block'), (attempts, retries, onDeadLetter) => {
        expect(verdictOf(failing(1, { attempts, retries, onDeadLetter }), new Error('x'))).toBe(attempts < retries ? 'retry' : onDeadLetter)
      }),
    )
  })

  it.each<ErrorCode>([
    'handler-died',
    'input-invalid',
    'caller-unknown',
    'caller-refused',
    'command-unknown',
    'decide-impure',
    'decide-invalid',
    'result-invalid',
    'statement-refused',
    'cache-key-invalid',
    'table-without-key',
    'table-misused',
    'table-limit',
    'protocol-unavailable',
    'topic-unknown',
    'message-invalid',
    'message-too-large',
  ])('is not retried after %s, which is a permanent error', (code) => {
    expect(verdictOf(failing(1), new HeadraceError(code))).toBe('skip')
    expect(verdictOf(failing(1, { onDeadLetter: 'block' }), new HeadraceError(code))).toBe('block')
  })

  it('is retried after an error that may be transient', () => {
    for (const error of [new HeadraceError('sql-failed'), new HeadraceError('handler-timeout'), new Error('x'), 'text', undefined])
      expect(verdictOf(failing(1), error)).toBe('retry')
  })

  it('is skipped if the app no longer defines it', () => {
    expect(verdictOf(commandFor(1), new HeadraceError('command-unknown'))).toBe('skip')
  })

  it.each([
    { attempts: 0, random: 0, waitMs: 50 },
    { attempts: 0, random: 0.999, waitMs: 100 },
    { attempts: 1, random: 0.5, waitMs: 150 },
    { attempts: 2, random: 0.5, waitMs: 300 },
    { attempts: 5, random: 0, waitMs: 500 },
    { attempts: 5, random: 0.999, waitMs: 1_000 },
  ])('blocks its key for $waitMs ms after $attempts earlier attempts, with the jitter $random', ({ attempts, random, waitMs }) => {
    vi.spyOn(Math, 'random').mockReturnValue(random)
    expect(decideRetry(failing(1, { attempts, retries: 9 }), new Error('no stock'), limits)).toMatchObject({
      entry: { attempts: attempts + 1 },
      blocks: true,
      retryAt: now + waitMs,
      outcome: null,
      deadLetter: null,
      failure: { code: 'handler-failed', message: 'no stock' },
    })
  })

  it.each<[string, string, Command]>([
    ['retry', 'its process was killed 9 times', failing(1, { kills: 9 })],
    ['skip', 'its process was killed 10 times', failing(1, { kills: 10 })],
    ['retry', 'the app has no such command, after 2 retries', commandFor(1, { attempts: 2 })],
    ['skip', 'the app has no such command, after the default of 3 retries', commandFor(1, { attempts: 3 })],
  ])('gets the decision "%s" if %s', (expected, _, command) => {
    expect(verdictOf(command, new Error('x'))).toBe(expected)
  })

  it('records an error code and a message for any thrown value', () => {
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
      const retryDecision = decideRetry(failing(1, { retries: 0 }), error, limits)
      expect(retryDecision.deadLetter).toMatchObject({ code, message: expect.stringMatching(message) })
      expect(JSON.parse(retryDecision.outcome?.body ?? '')).toMatchObject({ status: 'failed', code })
    }
  })
})

describe('a suspect', () => {
  it('counts both the attempts that crashed the process and the attempts that failed', () => {
    const died = new HeadraceError('handler-died')
    expect(decideRetry(failing(1, { suspect: true, attempts: 4 }), died, limits)).toMatchObject({
      retryAt: null,
      deadLetter: { attempts: 4 },
    })
    expect(decideRetry(failing(1, { suspect: true, attempts: 2 }), new HeadraceError('input-invalid'), limits).entry.attempts).toBe(3)
    expect(decideRetry(failing(1, { suspect: true, attempts: 2 }), new Error('x'), limits).entry.attempts).toBe(3)
    expect(verdictOf(failing(1, { suspect: true, attempts: 3 }), new Error('x'))).toBe('skip')
  })

  it('is given up if every attempt crashed the process, but not after a few external kills', () => {
    expect(crashLimitError(failing(1, { suspect: true, attempts: 3 }))).toBeNull()
    expect(crashLimitError(failing(1, { suspect: true, attempts: 4 }))?.code).toBe('handler-died')
    expect(crashLimitError(failing(1, { suspect: true, kills: killsMax - 1 }))).toBeNull()
    expect(crashLimitError(failing(1, { suspect: true, kills: killsMax }))?.code).toBe('handler-died')
    expect(crashLimitError(failing(1, { attempts: 4 }))).toBeNull()
  })
})

describe('a command that cannot run yet', () => {
  it.each([
    { waitedMs: 0, waitMs: 100 },
    { waitedMs: 5_000, waitMs: 500 },
    { waitedMs: 60_000, waitMs: 1_000 },
  ])('is postponed by $waitMs ms after $waitedMs ms, which does not count as an attempt', ({ waitedMs, waitMs }) => {
    const retryDecision = postpone(commandFor(1, { acceptedAt: now - waitedMs, attempts: 3 }), limits)
    expect(retryDecision).toMatchObject({ entry: { attempts: 3 }, blocks: true, retryAt: now + waitMs, outcome: null, deadLetter: null })
  })

  it.each([
    { known: false, shared: true, ageMs: 3_599_999, expected: true },
    { known: false, shared: true, ageMs: 3_600_000, expected: false },
    { known: false, shared: false, ageMs: 0, expected: false },
    { known: true, shared: true, ageMs: 0, expected: false },
  ])('waits for a newer node: $expected (known: $known, shared home: $shared, age: $ageMs ms)', ({ known, shared, ageMs, expected }) => {
    const waiting = commandFor(1, { acceptedAt: now - ageMs }, known ? failing(1).definition : null)
    expect(isForOtherNodes(waiting, { shared })).toBe(expected)
  })
})

describe('a storage error', () => {
  const errorOf = (code: ErrorCode, details: Record<string, unknown> = {}, cause?: unknown) =>
    new HeadraceError(code, 'It failed.', { details, cause })
  const readOnly = { readOnly: true, database: 'wallet' }

  it.each<[ErrorCode, 'outage' | 'fatal' | 'neither', Record<string, unknown>?]>([
    ['sql-busy', 'outage'],
    ['disk-full', 'outage'],
    ['sql-conflict', 'outage'],
    ['engine-unavailable', 'outage'],
    ['prepare-full', 'outage'],
    ['decision-log-full', 'outage'],
    ['transaction-aborted', 'outage'],
    ['engine-refused', 'outage', { connecting: true }],
    ['sql-failed', 'outage', { connecting: true }],
    ['storage-failed', 'fatal'],
    ['fenced', 'fatal'],
    ['epoch-outdated', 'fatal'],
    ['data-corrupt', 'fatal'],
    ['engine-refused', 'neither'],
    ['sql-failed', 'neither'],
    ['row-locked', 'neither'],
    ['engine-failed', 'outage', { connecting: true }],
  ])('with the code %s is classified as %s', (code, kind, details) => {
    const error = errorOf(code, details)
    expect([isOutage(error), isFatal(error)]).toEqual([kind === 'outage', kind === 'fatal'])
    expect(isStorageError(error)).toBe(kind !== 'neither')
  })

  it.each<[ErrorCode, (error: unknown) => unknown]>([
    ['sql-busy', isOutage],
    ['fenced', isFatal],
    ['stopping', isClosed],
    ['row-locked', conflictIn],
  ])('with the code %s is recognised only as a HeadraceError with that code', (code, recognise) => {
    const errors = [errorOf(code), { code }, errorOf('sql-failed'), null]
    expect(errors.map((error) => Boolean(recognise(error)))).toEqual([true, false, false, false])
  })

  it.each<[string, boolean, HeadraceError]>([
    ['a locked row', true, errorOf('row-locked')],
    ["a commit that waits for the app's table", true, errorOf('sql-busy', { lockedTable: 'orders' })],
    ["a commit that waits for Headrace's table", false, errorOf('sql-busy', { lockedTable: 'headrace_home' })],
    ['a deadlock', true, errorOf('sql-conflict', { sqlState: '40P01' })],
    ['a serialization failure', true, errorOf('sql-conflict', { sqlState: '40001' })],
    ['a failed statement', false, errorOf('sql-failed')],
  ])('that reports %s is a conflict: %s', (_, isConflict, error) => {
    const expected = isConflict ? error : null
    expect(conflictIn(error)).toBe(expected)
    expect(conflictIn(errorOf('transaction-aborted', {}, error))).toBe(expected)
    expect(conflictIn(errorOf('handler-failed', {}, error))).toBeNull()
  })

  it.each<[string, boolean, HeadraceError]>([
    ['a lost connection', true, errorOf('engine-unavailable')],
    ['a read-only transaction', true, errorOf('engine-unavailable', { ...readOnly, sqlState: '25006' })],
    ['a read-only server', false, errorOf('engine-unavailable', readOnly)],
    ['too many connections', false, errorOf('engine-unavailable', { sqlState: '53300' })],
    ['a commit with an unknown result', true, errorOf('engine-unavailable', {}, errorOf('transaction-unknown'))],
    ['a lost connection as its cause', true, errorOf('engine-unavailable', {}, errorOf('engine-unavailable'))],
    ['a timeout as its cause', false, errorOf('engine-unavailable', {}, errorOf('engine-timeout'))],
    ['a failed login', false, errorOf('engine-unavailable', { connecting: true })],
    ['a full disk', false, errorOf('disk-full')],
    ['a temporary file that fills the disk', true, new HeadraceError('disk-full', 'could not write to file "base/pgsql_tmp/pgsql_tmp1.0"')],
  ])('that reports %s may be caused by a command: %s', (_, expected, error) => {
    expect(mayBeCausedByCommand(error)).toBe(expected)
  })

  it.each<[string, string | null, boolean, HeadraceError]>([
    ['an unavailable database by name', 'wallet', true, errorOf('engine-unavailable', { away: 'wallet' })],
    ['a refused login', 'wallet', false, errorOf('engine-refused', { connecting: true, database: 'wallet' })],
    ['a read-only server', 'wallet', false, errorOf('engine-unavailable', readOnly)],
    ['a read-only shared home', null, true, errorOf('engine-unavailable', readOnly)],
    ['a full disk', null, false, errorOf('disk-full', { database: 'wallet' })],
  ])('that reports %s blocks only the commands of this database: %s', (_, expected, isHome, error) => {
    expect(unavailableDatabase(error, { servers: [{ name: isHome ? 'other' : 'wallet' } as never] })).toBe(expected)
  })
})
