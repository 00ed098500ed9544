/**
 * Tests the replies that callers receive for commands in the backlog. Each caller gets exactly one reply, even if the
 * owner fails or stops.
 */
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { commandFor, entryFor } from '../../../test/support/commands.ts'
import { type AnyCommand, accept } from '../../app/command.ts'
import { type Limits, resolveOptions } from '../../app/options.ts'
import { noCounts, type StoredOutcome } from '../../home/contract.ts'
import type { CommandMessage, Taken } from '../../link/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { ValidationQueue } from '../admission/validation-queue.ts'
import type { Command } from '../command-state.ts'
import { outcomeOf } from '../outcome.ts'
import { nextAppend, Backlog } from './backlog.ts'

const definition = { name: 'thing.do', options: {} } as AnyCommand

function createBacklog(options: Partial<Limits> = {}) {
  const limits = resolveOptions(options, {})
  const backlog = new Backlog({ limits, commands: new Map(), firstPosition: 1, counts: noCounts, liveCounts: noCounts, blocked: [] })
  const received: string[] = []
  const add = (id: string, changes: Partial<CommandMessage> = {}): Taken => {
    const entry = entryFor(0, { callerId: id })
    const checked = { ...entry, command: definition, value: {}, caller: null }
    const message = { ...entry, id, caller: '', patient: false, prompt: false, again: false, suspect: false, ...changes }
    return backlog.add(checked, message, {
      settled: ({ status }) => received.push(`${id} ${status}`),
      kept: () => received.push(`${id} kept`),
      refused: ({ code }) => received.push(`${id} ${code}`),
    })
  }
  /** Records a batch as committed. Returns a function that sends the replies to the callers of that batch. */
  const commit = (
    commands: readonly Command[],
    { visible = null, outcome, wasDecided = false }: { visible?: Promise<void> | null; outcome?: StoredOutcome; wasDecided?: boolean } = {},
  ): (() => void) => {
    const outcomes = new Map(commands.map((command) => [command, outcome ?? outcomeOf(command.entry, accept(), 1_000)]))
    const nothing = {
      repeated: new Set(wasDecided ? commands : []),
      duplicatesInHome: new Map(),
      parked: [],
      blocked: [],
      dead: [],
      retryDecisions: [],
      invalidated: new Set<string>(),
    }
    const times = { loadMs: 0, decideMs: 0, saveMs: 0, runMs: 0, commitMs: 0 }
    const replies = backlog.committed({ ...nothing, outcomes, events: 0, committed: { version: 1, visible }, times } as never, 1)
    return () => backlog.callers.sendReplies(replies)
  }
  return { backlog, received, add, commit }
}

const lost = new HeadraceError('storage-failed')

describe('a caller gets exactly one reply', () => {
  it('when the owner fails after it has replied, and then stops', () => {
    const { backlog, received, add, commit } = createBacklog()
    add('a')
    commit(backlog.takeBatch())()
    add('b')
    const late = commit(backlog.takeBatch())
    add('c')
    backlog.close(lost)
    backlog.close(new HeadraceError('stopping'))
    late()
    expect(received).toEqual(['a committed', 'b storage-failed', 'c storage-failed'])
    expect(backlog.admission.callers).toBe(0)
  })

  it('when the backlog closes while its command waits for capacity', () => {
    const { backlog, received, add } = createBacklog({ inFlightMax: 1 })
    add('a')
    add('b', { patient: true })
    backlog.close(lost)
    backlog.close(new HeadraceError('stopping'))
    expect(received.sort()).toEqual(['a storage-failed', 'b storage-failed'])
    expect(backlog.admission.callers).toBe(0)
  })

  it('because a closed backlog refuses new callers immediately', () => {
    const { backlog, received, add } = createBacklog()
    backlog.close(lost)
    expect(() => add('a')).toThrow(lost)
    backlog.callers.addWaiter(
      { id: 'thing.do/default/a', digest: null },
      { settled: () => {}, kept: () => {}, refused: ({ code }) => received.push(code) },
    )
    expect(received).toEqual(['storage-failed'])
  })
})

it('sends an outcome to no caller until it is visible in all databases, wherever the outcome was found', () => {
  const { backlog, received, add, commit } = createBacklog()
  const { callers } = backlog
  add('a')
  const batch = backlog.takeBatch()
  const outcome = outcomeOf(batch[0]!.entry, accept(), 1_000)
  commit(batch, { outcome, visible: new Promise(() => {}) })()
  add('a')
  commit(backlog.takeBatch(), { outcome, wasDecided: true })()
  add('a').keep()
  backlog.persisted(
    backlog.takeToPersist(),
    [{ id: outcome.id, known: 'decided', digest: outcome.digest }],
    new Map([[outcome.id, outcome]]),
  )
  callers.sendReplies(callers.repliesFor(outcome))
  expect(received).toEqual(['a kept'])
  callers.reveal(outcome)
  expect(received).toEqual(['a kept', 'a committed', 'a committed'])
  expect(backlog.admission.callers).toBe(0)
})

it('refuses a resent command as fenced, not as outcome-unknown, so that the next owner can return its outcome', async () => {
  const fenced = new HeadraceError('fenced')
  const arrivals = new ValidationQueue({
    inFlightMax: 1,
    admit: () => ({ keep: () => {} }),
    resolveResend: () => Promise.reject(fenced),
    onNotAdmitted: () => {},
    onReply: () => {},
  })
  const message = { ...entryFor(0), caller: '', patient: false, prompt: false, again: true, suspect: false }
  const received = await new Promise((refused) => arrivals.refuse(message, { settled: refused, kept: () => {}, refused }, new Error('no')))
  expect(received).toBe(fenced)
})

it('admits a resent bulk line immediately, even if there is no capacity', () => {
  vi.useFakeTimers({ toFake: ['performance'] })
  onTestFinished(() => void vi.useRealTimers())
  const { backlog, received, add } = createBacklog({ inFlightMax: 1, expectedWaitMsMax: 1 })
  add('a')
  add('b', { patient: true })
  add('c', { patient: true, again: true })
  vi.advanceTimersByTime(2)
  backlog.drainBulkQueue()
  expect(received).toEqual(['b overloaded'])
  expect(backlog.takeBatch().map(({ entry }) => entry.id)).toEqual(['thing.do/default/a', 'thing.do/default/c'])
})

it('lets no later command overtake a queued bulk line of its key', () => {
  const { backlog, add, commit } = createBacklog({ inFlightMax: 1 })
  add('a')
  add('line', { patient: true })
  commit(backlog.takeBatch())()
  expect(() => add('later')).toThrow(expect.objectContaining({ code: 'queue-full', retryable: true }))
  backlog.drainBulkQueue()
  commit(backlog.takeBatch())()
  add('later')
  expect(backlog.takeBatch().map(({ entry }) => entry.id)).toEqual(['thing.do/default/later'])
})

it('tracks the id of a command until home has persisted the command', () => {
  const { backlog, received, add } = createBacklog()
  const id = 'thing.do/default/a'
  add('a').keep()
  const persisting = backlog.takeToPersist()
  expect(backlog.entriesInMemory(() => true)[0]?.id).toBe(id)
  backlog.persisted(persisting, [], new Map())
  expect(received).toEqual(['a kept'])
  expect(backlog.entriesInMemory(() => true)).toEqual([])
})

it('limits the number of commands in an append, but includes at least one command of any size', () => {
  const small = Array.from({ length: 3_000 }, (_, position) => commandFor(position))
  expect(nextAppend(small, 2 ** 30)).toEqual(small.slice(0, 2_048))
  const large = [1, 2].map((position) => commandFor(position, { caller: JSON.stringify('x'.repeat(2_000)) }))
  expect(nextAppend(large, 1_024)).toEqual(large.slice(0, 1))
})

it('has no capacity for deliveries from a queue while memoryBytesMax is reached', () => {
  const { backlog } = createBacklog({ memoryBytesMax: 1_024 })
  const entry = entryFor(0, { input: JSON.stringify('x'.repeat(1_024)) })
  const message = { ...entry, patient: false, prompt: false, again: false }
  backlog.deliver({ ...entry, command: definition }, message, { settled: () => {}, kept: () => {}, refused: () => {} })
  expect(backlog.freeCapacity).toBe(0)
  backlog.takeBatch()
  expect(backlog.freeCapacity).toBeGreaterThan(0)
})

it('lets no command overtake a suspect that waits for another suspect with the same id', () => {
  const { backlog, add } = createBacklog()
  add('a', { suspect: true })
  add('a', { suspect: true })
  add('b')
  backlog.refuse(backlog.takeToPersist(), new HeadraceError('sql-busy'))
  expect(backlog.takeBatch()).toEqual([])
  backlog.persisted(backlog.takeToPersist(), [], new Map())
  expect(backlog.takeBatch().map(({ entry }) => entry.id)).toEqual(['thing.do/default/b'])
})

it.each(['in memory', 'in a batch'])(
  'confirms a command as persisted if it was already written to home together with a later command: %s',
  (place) => {
    const { backlog, received, add } = createBacklog()
    const first = add('a')
    add('b').keep()
    backlog.persisted(backlog.takeToPersist(), [], new Map())
    if (place === 'in a batch') backlog.takeBatch()
    first.keep()
    expect(received).toEqual(['b kept', 'a kept'])
    expect(backlog.admission.callers).toBe(0)
  },
)

it('reports outcome-unknown for a resent command when the storage is unavailable, since it may have been applied', () => {
  const { backlog, received, add } = createBacklog()
  add('a', { again: true })
  add('b')
  backlog.refuse(backlog.takeBatch(), new HeadraceError('engine-unavailable'))
  add('c', { again: true })
  backlog.close(lost)
  expect(received).toEqual(['a outcome-unknown', 'b engine-unavailable', 'c storage-failed'])
})
