/** What callers hear of what waits: once, whatever ends. */
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { commandFor, entryFor } from '../../../test/support/commands.ts'
import { type AnyCommand, accept } from '../../app/command.ts'
import { type Limits, resolveOptions } from '../../app/options.ts'
import { noCounts, type StoredOutcome } from '../../home/contract.ts'
import type { CommandMessage, Taken } from '../../link/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Arrivals } from '../admission/validation-queue.ts'
import type { Command } from '../command.ts'
import { outcomeOf } from '../outcome.ts'
import { nextAppend, Waiting } from './backlog.ts'

const definition = { name: 'thing.do', options: {} } as AnyCommand

function waitingRoom(options: Partial<Limits> = {}, tookOver = false) {
  const limits = resolveOptions(options, {})
  const waiting = new Waiting({ limits, commands: new Map(), firstPosition: 1, counts: noCounts, blocked: [], tookOver })
  const heard: string[] = []
  const add = (id: string, changes: Partial<CommandMessage> = {}): Taken => {
    const entry = entryFor(0, { callerId: id })
    const checked = { ...entry, command: definition, value: {}, caller: null }
    const message = { ...entry, id, caller: '', patient: false, prompt: false, again: false, suspect: false, ...changes }
    return waiting.add(checked, message, {
      settled: ({ status }) => heard.push(`${id} ${status}`),
      kept: () => heard.push(`${id} kept`),
      refused: ({ code }) => heard.push(`${id} ${code}`),
    })
  }
  /** Commits a batch, and returns what tells of it. */
  const commit = (
    commands: readonly Command[],
    { shown = null, outcome, wasDecided = false }: { shown?: Promise<void> | null; outcome?: StoredOutcome; wasDecided?: boolean } = {},
  ): (() => void) => {
    const outcomes = new Map(commands.map((command) => [command, outcome ?? outcomeOf(command.entry, accept(), 1_000)]))
    const nothing = {
      repeated: new Set(wasDecided ? commands : []),
      elsewhere: new Map(),
      parked: [],
      blocked: [],
      dead: [],
      verdicts: [],
      invalidated: new Set<string>(),
    }
    const times = { loadMs: 0, decideMs: 0, saveMs: 0, runMs: 0, commitMs: 0 }
    const answers = waiting.committed({ ...nothing, outcomes, events: 0, committed: { version: 1, shown }, times } as never, 1)
    return () => waiting.callers.tell(answers)
  }
  return { waiting, heard, add, commit }
}

const lost = new HeadraceError('storage-failed')

describe('a caller hears once', () => {
  it('when the owner fails after the answer, and then stops', () => {
    const { waiting, heard, add, commit } = waitingRoom()
    add('a')
    commit(waiting.takeBatch())()
    add('b')
    const late = commit(waiting.takeBatch())
    add('c')
    waiting.close(lost)
    waiting.close(new HeadraceError('stopping'))
    late()
    expect(heard).toEqual(['a committed', 'b storage-failed', 'c storage-failed'])
    expect(waiting.load.callers).toBe(0)
  })

  it('when it waits for room', () => {
    const { waiting, heard, add } = waitingRoom({ inFlightMax: 1 })
    add('a')
    add('b', { patient: true })
    waiting.close(lost)
    waiting.close(new HeadraceError('stopping'))
    expect(heard.sort()).toEqual(['a storage-failed', 'b storage-failed'])
    expect(waiting.load.callers).toBe(0)
  })

  it('and nobody is let in who would hear nothing', () => {
    const { waiting, heard, add } = waitingRoom()
    waiting.close(lost)
    expect(() => add('a')).toThrow(lost)
    waiting.callers.await(
      { id: 'thing.do/default/a', digest: null },
      { settled: () => {}, kept: () => {}, refused: ({ code }) => heard.push(code) },
    )
    expect(heard).toEqual(['storage-failed'])
  })
})

it('an outcome that a database does not show yet is told to nobody, wherever it is found', () => {
  const { waiting, heard, add, commit } = waitingRoom()
  const { callers } = waiting
  add('a')
  const batch = waiting.takeBatch()
  const outcome = outcomeOf(batch[0]!.entry, accept(), 1_000)
  commit(batch, { outcome, shown: new Promise(() => {}) })()
  add('a')
  commit(waiting.takeBatch(), { outcome, wasDecided: true })()
  add('a').keep()
  waiting.kept(waiting.takeToKeep(), [{ id: outcome.id, known: 'decided', digest: outcome.digest }], new Map([[outcome.id, outcome]]))
  callers.tell(callers.answersTo(outcome))
  expect(heard).toEqual(['a kept'])
  callers.show(outcome)
  expect(heard).toEqual(['a kept', 'a committed', 'a committed'])
  expect(waiting.load.callers).toBe(0)
})

it('a command that was sent before hears that home is lost, and not that nothing is known: the next owner has its outcome', async () => {
  const fenced = new HeadraceError('fenced')
  const arrivals = new Arrivals({
    inFlightMax: 1,
    letIn: () => ({ keep: () => {} }),
    past: () => Promise.reject(fenced),
    gone: () => {},
    answered: () => {},
  })
  const message = { ...entryFor(0), caller: '', patient: false, prompt: false, again: true, suspect: false }
  const heard = await new Promise((refused) => arrivals.refuse(message, { settled: refused, kept: () => {}, refused }, new Error('no')))
  expect(heard).toBe(fenced)
})

it('a line that is sent again is not refused for want of room, and does not wait for any', () => {
  vi.useFakeTimers({ toFake: ['performance'] })
  onTestFinished(() => void vi.useRealTimers())
  const { waiting, heard, add } = waitingRoom({ inFlightMax: 1, expectedWaitMsMax: 1 })
  add('a')
  add('b', { patient: true })
  add('c', { patient: true, again: true })
  vi.advanceTimersByTime(2)
  waiting.openGate()
  expect(heard).toEqual(['b overloaded'])
  expect(waiting.takeBatch().map(({ entry }) => entry.id)).toEqual(['thing.do/default/a', 'thing.do/default/c'])
})

it('a command is known here until home has it', () => {
  const { waiting, heard, add } = waitingRoom()
  const id = 'thing.do/default/a'
  add('a').keep()
  const onTheirWay = waiting.takeToKeep()
  expect(waiting.has(id)).toBe(true)
  waiting.kept(onTheirWay, [], new Map())
  expect(heard).toEqual(['a kept'])
  expect(waiting.has(id)).toBe(false)
})

it('an append has a bounded number of commands, and at least one however large it is', () => {
  const small = Array.from({ length: 3_000 }, (_, position) => commandFor(position))
  expect(nextAppend(small, 2 ** 30)).toEqual(small.slice(0, 2_048))
  const large = [1, 2].map((position) => commandFor(position, { caller: JSON.stringify('x'.repeat(2_000)) }))
  expect(nextAppend(large, 1_024)).toEqual(large.slice(0, 1))
})

it('a queue may deliver nothing while memory has memoryBytesMax', () => {
  const { waiting } = waitingRoom({ memoryBytesMax: 1_024 })
  const entry = entryFor(0, { input: JSON.stringify('x'.repeat(1_024)) })
  const message = { ...entry, patient: false, prompt: false, again: false }
  waiting.deliver({ ...entry, command: definition }, message, { settled: () => {}, kept: () => {}, refused: () => {} })
  expect(waiting.room).toBe(0)
  waiting.takeBatch()
  expect(waiting.room).toBeGreaterThan(0)
})

it('nothing passes a suspect that waits for another one under its id', () => {
  const { waiting, add } = waitingRoom()
  add('a', { suspect: true })
  add('a', { suspect: true })
  add('b')
  waiting.refuse(waiting.takeToKeep(), new HeadraceError('sql-busy'))
  expect(waiting.takeBatch()).toEqual([])
  waiting.kept(waiting.takeToKeep(), [], new Map())
  expect(waiting.takeBatch().map(({ entry }) => entry.id)).toEqual(['thing.do/default/b'])
})

it.each(['in memory', 'in a batch'])('a caller hears that its command is kept when a later one has taken it to home: %s', (place) => {
  const { waiting, heard, add } = waitingRoom()
  const first = add('a')
  add('b').keep()
  waiting.kept(waiting.takeToKeep(), [], new Map())
  if (place === 'in a batch') waiting.takeBatch()
  first.keep()
  expect(heard).toEqual(['b kept', 'a kept'])
  expect(waiting.load.callers).toBe(0)
})

it('a command that was sent before, and that the storage does not take, may have been applied', () => {
  const { waiting, heard, add } = waitingRoom()
  add('a', { again: true })
  add('b')
  waiting.refuse(waiting.takeBatch(), new HeadraceError('engine-unavailable'))
  add('c', { again: true })
  waiting.close(lost)
  expect(heard).toEqual(['a outcome-unknown', 'b engine-unavailable', 'c storage-failed'])
})

it.each([
  ['the first owner', false, 200],
  ['an owner that took over, and finds all who have waited for one,', true, 10_000],
])('%s refuses a crowd that lasts, and not before', (_, tookOver, afterMs) => {
  vi.useFakeTimers({ toFake: ['performance'] })
  onTestFinished(() => void vi.useRealTimers())
  const startedAt = performance.now()
  const { waiting, add } = waitingRoom({ batchCommandsMax: 2 }, tookOver)
  for (let id = 0; waiting.tooMany().length === 0; id++) {
    add(`id-${id}`, { prompt: true })
    vi.advanceTimersByTime(50)
  }
  expect(Math.abs(performance.now() - startedAt - afterMs)).toBeLessThanOrEqual(100)
})
