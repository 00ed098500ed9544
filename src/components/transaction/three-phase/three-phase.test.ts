import { afterEach, describe, expect, it, onTestFinished, vi } from 'vitest'
import { z } from 'zod'
import { memorySagaLog, MemorySagaStore } from '../../../entries/memory.ts'
import { createRandom, type Random } from '../../../std/random.ts'
import { testSeed as seed } from '../../../../test/support/random-seed.ts'
import { createOrchestrator } from '../orchestrator/orchestrator.ts'
import type { Orchestrator } from '../orchestrator/orchestrator-contract.ts'
import { StepRefused } from '../orchestrator/journal.ts'
import { onTimeout, terminate, type ThreePhaseState } from './termination.ts'
import { defineThreePhase, type ThreePhaseParticipant } from './three-phase.ts'

const quick = { retryBaseMs: 1, retryMaxMs: 2, retriesMax: 2 } as const
const limits = { voteLimits: quick, preLimits: quick, finishLimits: quick }
const input = z.object({ item: z.string() })

const opened: Orchestrator[] = []
afterEach(async () => {
  await Promise.all(opened.splice(0).map((each) => each.close()))
})

function open(runs: readonly ReturnType<typeof move>[], store = new MemorySagaStore()): Orchestrator {
  const log = memorySagaLog({ store })
  const orchestrator = createOrchestrator({ deployment: 'test', log, runs, pollMs: 5, beatMs: 5, leaseMs: 40, closeTimeoutMs: 100 })
  opened.push(orchestrator)
  return orchestrator
}

type Faults = Readonly<Record<string, (attempt: number) => void>>

function move(callLog: string[], faults: Faults = {}) {
  const act =
    (name: string, call: string) =>
    ({ attempt }: { readonly attempt: number }) => {
      callLog.push(`${call} ${name}`)
      faults[`${call} ${name}`]?.(attempt)
    }
  const participant = (name: string): ThreePhaseParticipant<unknown> => ({
    canCommit: act(name, 'can'),
    preCommit: act(name, 'pre'),
    doCommit: act(name, 'do'),
    abort: act(name, 'abort'),
    ...limits,
  })
  return defineThreePhase('move', { input, participants: { a: participant('a'), b: participant('b') } })
}

const fail =
  (error: Error, times = Infinity) =>
  (attempt: number): void => {
    if (attempt <= times) throw error
  }

describe('a three-phase commit', () => {
  it('calls canCommit on all participants, then preCommit on all, then doCommit on all', async () => {
    const callLog: string[] = []
    const definition = move(callLog)
    expect(await (await open([definition]).start(definition, 'one', { item: 'x' })).wait()).toEqual({ status: 'completed', results: null })
    expect(callLog).toEqual(['can a', 'can b', 'pre a', 'pre b', 'do a', 'do b'])
  })

  it('aborts the participants that may have voted yes when one participant votes no or does not respond', async () => {
    for (const [error, aborted] of [
      [new StepRefused('no'), ['abort a']],
      [new Error('lost'), ['abort a', 'abort b']],
    ] as const) {
      const callLog: string[] = []
      const definition = move(callLog, { 'can b': fail(error) })
      expect(await (await open([definition]).start(definition, 'one', { item: 'x' })).wait()).toMatchObject({ status: 'undone' })
      expect(callLog.filter((each) => !each.startsWith('can'))).toEqual(aborted)
    }
  })

  it('never aborts after a possible pre-commit: responsive participants commit, and the rest after a redrive', async () => {
    const callLog: string[] = []
    const definition = move(callLog, { 'pre b': fail(new Error('stopped'), 4) })
    const orchestrator = open([definition])
    const run = await orchestrator.start(definition, 'one', { item: 'x' })
    expect(await run.wait()).toMatchObject({ status: 'parked', error: { branch: 'b', operation: 'pre-commit' } })
    expect(callLog.filter((each) => each.startsWith('do') || each.startsWith('abort'))).toEqual(['do a'])
    await orchestrator.redrive('one')
    expect(await run.wait()).toMatchObject({ status: 'completed' })
    expect(callLog.filter((each) => each.startsWith('do'))).toEqual(['do a', 'do b'])
  })

  it('aborts if the last yes vote arrives after the deadline, because other participants may have timed out', async () => {
    const now = vi.spyOn(Date, 'now').mockReturnValue(Date.now())
    onTestFinished(() => now.mockRestore())
    const callLog: string[] = []
    const definition = move(callLog, { 'can b': () => void now.mockReturnValue(Date.now() + 61_000) })
    const end = await (await open([definition]).start(definition, 'one', { item: 'x' })).wait()
    expect(end).toMatchObject({ status: 'undone', error: { code: 'transaction-timeout' } })
    expect(callLog).toEqual(['can a', 'can b', 'abort a', 'abort b'])
  })

  it('records its decision in the journal before the first pre-commit', async () => {
    const store = new MemorySagaStore()
    let decided = false
    const definition = move([], {
      'pre a': () => {
        decided = (store.journals.get('one') ?? []).some((record) => record.includes('"decided"'))
      },
    })
    await (await open([definition], store).start(definition, 'one', { item: 'x' })).wait()
    expect(decided).toBe(true)
  })

  it('refuses an incomplete definition', () => {
    expect(() => defineThreePhase('bad', { input, participants: {} })).toThrow('no participants')
    expect(() =>
      defineThreePhase('bad', { input, participants: { a: { canCommit() {}, preCommit() {}, doCommit() {} } as never } }),
    ).toThrow('abort')
  })
})

describe('the termination rules', () => {
  it('commit if a participant knows that all voted yes, and abort if a participant may not have voted yes', () => {
    expect(terminate(['waiting', 'pre-committed'])).toBe('commit')
    expect(terminate(['waiting', 'committed'])).toBe('commit')
    expect(terminate(['waiting', 'waiting'])).toBe('abort')
    expect(terminate(['waiting', 'unasked'])).toBe('abort')
    expect(terminate(['pre-committed', 'aborted'])).toBe('abort')
    expect((['unasked', 'waiting', 'pre-committed', 'committed', 'aborted'] as const).map(onTimeout)).toEqual([
      'abort',
      'abort',
      'commit',
      null,
      null,
    ])
  })

  it(`lead the participants to the same result, wherever the coordinator stops permanently (HEADRACE_SEED=${seed})`, () => {
    const met = new Set<string>()
    for (let number = 0; number < 2_000; number += 1) {
      const states = stopped(createRandom(seed + number))
      const verdict = terminate(states)
      met.add(verdict)
      // A participant that has already committed or aborted must agree with the verdict.
      const wrong = verdict === 'commit' ? 'aborted' : 'committed'
      expect(states, `HEADRACE_SEED=${seed + number}`).not.toContain(wrong)
    }
    expect(met.size).toBe(2)
  })

  it('do not protect against a network partition: the two sides may reach different results', () => {
    // One participant has received the pre-commit, the other has not, and they cannot reach each other.
    expect([terminate(['pre-committed']), terminate(['waiting'])]).toEqual(['commit', 'abort'])
  })
})

/**
 * Returns the states of the participants after the coordinator has stopped at a random message. The messages are sent
 * in the same phases as in the real three-phase commit.
 */
function stopped(random: Random): ThreePhaseState[] {
  const states: ThreePhaseState[] = Array.from({ length: random.between(1, 4) }, () => 'unasked')
  let messages = random.int(states.length * 3 + 1)
  const sends = (): boolean => messages-- > 0
  for (const index of order(states, random)) if (sends()) states[index] = random.chance(0.9) ? 'waiting' : 'unasked'
  if (messages < 0) return states
  if (states.includes('unasked')) {
    for (const index of order(states, random)) if (sends() && states[index] === 'waiting') states[index] = 'aborted'
    return states
  }
  for (const index of order(states, random)) if (sends()) states[index] = 'pre-committed'
  if (messages < 0) return states
  for (const index of order(states, random)) if (sends()) states[index] = 'committed'
  return states
}

function order(states: readonly ThreePhaseState[], random: Random): number[] {
  return random.shuffle([...states.keys()])
}
