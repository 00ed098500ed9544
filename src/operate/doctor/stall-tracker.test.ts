import { expect, test } from 'vitest'
import type { StoredOutcome } from '../../home/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Command } from '../../owner/command-state.ts'
import { StallTracker } from './stall-tracker.ts'

const commandOf = (key: string) => ({ entry: { key, command: 'order.buy' } }) as Command
const locked = new HeadraceError('row-locked', undefined, { details: { database: 'shop' } })
const decided = (command: Command) => ({ outcomes: new Map([[command, {} as StoredOutcome]]), repeated: new Set<Command>() })

test('reports the phase of the current batch, and measures its duration across all attempts', () => {
  let now = 0
  const stalls = new StallTracker(5_000, () => now)
  stalls.workStarted('begin', 3)
  stalls.recordFailure(new HeadraceError('engine-unavailable', 'It is away.'))
  now = 700
  stalls.enterPhase('commit')
  now = 1_000

  const failure = { code: 'engine-unavailable', message: 'It is away.' }
  expect(stalls.read().work).toEqual({ phase: 'commit', phaseMs: 300, ms: 1_000, commands: 3, failure })
  stalls.workEnded()
  expect(stalls.read().work).toBeNull()
})

test('reports a key as blocked by a lock from its first conflict until it has an outcome or is no longer retried', () => {
  let now = 0
  const stalls = new StallTracker(5_000, () => now)
  const [held, innocent] = [commandOf('held'), commandOf('innocent')]
  stalls.recordLockConflict(locked, 'stock', [held, innocent])
  stalls.recordCommit(decided(innocent))
  now = 5_000
  stalls.recordLockConflict(locked, 'stock', [held])

  expect(stalls.read().lockBlocked).toEqual([{ key: 'held', command: 'order.buy', database: 'shop', table: 'stock', ms: 5_000 }])
  now = 21_000
  expect(stalls.read().lockBlocked).toEqual([])
})
