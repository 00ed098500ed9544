/**
 * Tests the orchestrator, on a virtual clock, with a saga log that fails or hangs, with concurrent callers, and with a
 * concurrent `close()`.
 */
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { VirtualClock } from '../../../../test/support/virtual-clock.ts'
import { memorySagaLog } from '../../../entries/memory.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { defineSaga } from '../saga/saga.ts'
import { defineTcc } from '../tcc/tcc.ts'
import { defineThreePhase } from '../three-phase/three-phase.ts'
import type { RunDefinition } from './definition.ts'
import type { SagaLog } from './log-contract.ts'
import type { SagaLogCall, SagaLogFault } from './logs/memory.ts'
import { createOrchestrator } from './orchestrator.ts'
import type { Orchestrator, OrchestratorOptions } from './orchestrator-contract.ts'
import { StepRefused } from './journal.ts'

const never = (): Promise<never> => new Promise(() => undefined)
const lost = (count: number): SagaLogFault[] => Array.from({ length: count }, () => 'lost-before')

class World {
  readonly clock = new VirtualClock(120_000)
  /** The faults to inject into the next calls to the saga log, by kind of call. Null lets a call succeed. */
  readonly faults: Partial<Record<SagaLogCall, (SagaLogFault | null)[]>> = {}
  readonly log = memorySagaLog({ fault: (call) => this.faults[call]?.shift() ?? null })
  /** A second client for the same saga log, into which no faults are injected. */
  readonly direct = memorySagaLog({ store: this.log.store })
  readonly called: string[] = []
  /** A saga with a single step. The input is the duration of that step, in milliseconds. */
  readonly saga = defineSaga('pay', {
    input: z.number(),
    steps: (steps) =>
      steps.step('charge', {
        do: async ({ id, input }) => {
          this.called.push(id)
          await this.clock.pause(input)
        },
        undo: () => undefined,
      }),
  })

  open(options: Partial<OrchestratorOptions> = {}): Orchestrator {
    return createOrchestrator({ deployment: 'test', log: this.log, runs: [this.saga], clock: this.clock, random: () => 0.5, ...options })
  }

  status(id: string): string | undefined {
    return this.log.store.runs.get(id)?.status
  }

  /** For two seconds, starts runs faster than the orchestrator can process them. */
  async flood(orchestrator: Orchestrator): Promise<void> {
    for (let number = 0; number < 50; number += 1) {
      await orchestrator.start(this.saga, `other-${number}`, 100).catch(() => undefined)
      await this.clock.pause(40)
    }
  }
}

function history(name: string, scenario: (world: World) => Promise<void>): void {
  it(name, () => {
    const world = new World()
    return world.clock.run(scenario(world))
  })
}

describe('a write to the log that fails once', () => {
  for (const fault of ['lost-before', 'lost-after'] as const) {
    history(`does not use up an attempt or lose a result (${fault})`, async (world) => {
      world.faults.append = [fault, null, fault]
      const orchestrator = world.open()
      expect(await (await orchestrator.start(world.saga, 'first', 0)).wait()).toMatchObject({ status: 'completed' })
      expect(await orchestrator.history('first')).toMatchObject([{ kind: 'call', attempt: 1 }, { kind: 'done' }])
    })
  }
})

describe('a run that this process still owns after a failure of the log', () => {
  history('continues while other runs occupy every slot', async (world) => {
    const orchestrator = world.open({ runsMax: 1, startsMax: 2 })
    world.faults.append = [null, ...lost(4)]
    await orchestrator.start(world.saga, 'first', 100)
    await world.flood(orchestrator)
    expect(world.status('first')).toBe('completed')
  })

  history('continues while starts keep failing', async (world) => {
    const orchestrator = world.open()
    world.faults.append = lost(4)
    await orchestrator.start(world.saga, 'first', 0)
    world.faults.start = lost(50)
    await world.flood(orchestrator)
    expect(world.status('first')).toBe('completed')
  })

  history('continues if this process has claimed it a second time and the response was lost', async (world) => {
    const orchestrator = world.open({ leaseMs: 600_000 })
    await orchestrator.start(world.saga, 'first', 1_000)
    await world.clock.pause(10)
    await world.direct.leave((await orchestrator.get('first'))?.owner ?? '')
    world.faults.claim = ['lost-after']
    await world.clock.pause(5_000)
    expect(world.status('first')).toBe('completed')
  })

  history('continues if its start takes effect long after the call has failed', async (world) => {
    const start = world.log.start.bind(world.log)
    world.log.start = (run) => {
      void world.clock.pause(2_000).then(() => start(run))
      return Promise.reject(new HeadraceError('transaction-unknown'))
    }
    await expect(world.open().start(world.saga, 'first', 0)).rejects.toThrow()
    await world.clock.pause(10_000)
    expect(world.status('first')).toBe('completed')
  })

  history('is searched for without executing a newly started run twice', async (world) => {
    const claim = world.log.claim.bind(world.log)
    world.log.claim = async (request) => {
      if (request.from[0] !== '') await world.clock.pause(500)
      return claim(request)
    }
    const orchestrator = world.open()
    world.faults.start = ['lost-before']
    await expect(orchestrator.start(world.saga, 'lost', 0)).rejects.toThrow()
    await world.clock.pause(200)
    await (await orchestrator.start(world.saga, 'first', 1_000)).wait()
    expect(world.called).toEqual(['first'])
  })
})

describe('a run without an owner', () => {
  history('is claimed while started runs occupy every slot', async (world) => {
    const orchestrator = world.open({ runsMax: 1, startsMax: 2 })
    const flood = world.flood(orchestrator)
    await world.clock.pause(200)
    await world.open({ work: false }).start(world.saga, 'free', 0)
    await flood
    expect(world.status('free')).toBe('completed')
  })

  history('is claimed as soon as a slot is free, if more runs wait than there are slots', async (world) => {
    const starter = world.open({ work: false })
    for (let number = 0; number < 10; number += 1) await starter.start(world.saga, `free-${number}`, 10)
    world.open({ runsMax: 2, pollMs: 1_000 })
    await world.clock.pause(500)
    expect(world.called).toHaveLength(10)
  })

  history('is claimed while old runs are being pruned', async (world) => {
    world.log.prune = never
    world.open({ pruneEveryMs: 100 })
    await world.clock.pause(1_000)
    await world.open({ work: false, log: world.direct }).start(world.saga, 'free', 0)
    await world.clock.pause(1_000)
    expect(world.status('free')).toBe('completed')
  })
})

describe('a finished run', () => {
  history('is pruned only by orchestrators that execute runs of the same name', async (world) => {
    await (await world.open().start(world.saga, 'one', 0)).wait()
    const run = world.log.store.runs.get('one')
    if (run !== undefined) world.log.store.runs.set('one', { ...run, changed_at: run.changed_at - 1_000 })
    const mail = defineSaga('mail', { input: z.null(), steps: (steps) => steps.step('send', { do: () => 1, final: true }) })
    world.open({ runs: [mail], retentionMs: 0, pruneEveryMs: 100 })
    world.open({ work: false, retentionMs: 0, pruneEveryMs: 100 })
    await world.clock.pause(500)
    expect(world.status('one')).toBe('completed')
    world.open({ retentionMs: 0, pruneEveryMs: 100 })
    await world.clock.pause(500)
    expect(world.status('one')).toBeUndefined()
  })
})

describe('two branches that are called concurrently', () => {
  type Acts = Readonly<Record<'forth' | 'back', () => unknown>>
  const input = z.null()
  const kinds: Record<string, (a: Acts, b: Acts) => RunDefinition> = {
    'saga': (a, b) =>
      defineSaga('both', {
        input,
        steps: (steps) => steps.group((both) => both.step('a', { do: a.forth, undo: a.back }).step('b', { do: b.forth, undo: b.back })),
      }),
    'TCC': (a, b) => {
      const of = ({ forth, back }: Acts) => ({ try: forth, confirm: () => undefined, cancel: back })
      return defineTcc('both', { input, participants: (tcc) => tcc.participant('a', of(a)).participant('b', of(b)) })
    },
    'three-phase commit': (a, b) => {
      const of = ({ forth, back }: Acts) => ({ canCommit: forth, preCommit: () => undefined, doCommit: () => undefined, abort: back })
      return defineThreePhase('both', { input, participants: { a: of(a), b: of(b) } })
    },
  }
  const refuse = (): Promise<never> => Promise.reject(new StepRefused('no'))

  for (const [kind, define] of Object.entries(kinds)) {
    history(`are undone regardless of what the compensation returns (${kind})`, async (world) => {
      const both = define({ forth: () => 1, back: () => 1n }, { forth: refuse, back: () => undefined })
      expect(await (await world.open({ runs: [both] }).start(both, 'one', null)).wait()).toMatchObject({ status: 'undone' })
    })

    history(`record a refusal that arrives during close() (${kind})`, async (world) => {
      const forth = (): Promise<never> => {
        world.called.push('forth')
        return world.clock.pause(100).then(refuse)
      }
      const both = define(
        { forth: () => Promise.reject(new Error('away')), back: () => undefined },
        { forth, back: () => world.called.push('back') },
      )
      const first = world.open({ runs: [both] })
      await first.start(both, 'one', null)
      await world.clock.pause(5)
      await first.close()
      expect(await world.open({ runs: [both] }).wait(both, 'one')).toMatchObject({ status: 'undone', error: { code: 'no' } })
      expect(world.called).toEqual(['forth'])
    })
  }
})

describe('a caller', () => {
  history('does not receive a result that the log returned before its run was started', async (world) => {
    const slow: SagaLog = memorySagaLog({ store: world.log.store })
    const observer = world.open({ work: false, log: slow })
    let delayMs = 0
    slow.read = async (ids) => {
      const runs = await world.direct.read(ids)
      await world.clock.pause(delayMs)
      return runs
    }
    await world.clock.pause(1)
    delayMs = 100
    const early = observer.wait(world.saga, 'one').catch(() => undefined)
    await world.clock.pause(10)
    observer.wake()
    await world.clock.pause(10)
    await world.open().start(world.saga, 'one', 300)
    expect(await observer.wait(world.saga, 'one')).toMatchObject({ status: 'completed' })
    await early
  })

  history('is notified of the end of its run while claims fail', async (world) => {
    const other = world.open({ log: world.direct })
    await other.start(world.saga, 'one', 300)
    world.faults.claim = lost(1_000)
    expect(await world.open().wait(world.saga, 'one')).toMatchObject({ status: 'completed' })
  })

  history('learns that a run was redriven, even if the log fails immediately afterwards', async (world) => {
    await world.direct.start({ id: 'one', name: 'saga/pay', gid: 'test_1', input: '0', owner: 'other' })
    await world.direct.append({ id: 'one', epoch: 1, after: 0, records: [], end: { status: 'parked', error: null } })
    world.faults.read = ['lost-before']
    expect(await world.open().redrive('one')).toBe(true)
  })
})

describe('close()', () => {
  history('does not wait for a log that hangs', async (world) => {
    const orchestrator = world.open({ closeTimeoutMs: 200 })
    await orchestrator.start(world.saga, 'one', 10)
    Object.assign(world.log, { append: never, beat: never, claim: never, leave: never })
    await world.clock.pause(2_000)
    await orchestrator.close()
    expect(world.clock.now()).toBeLessThanOrEqual(2_000 + 2_200)
  })

  history('releases a run that was still being started', async (world) => {
    const start = world.log.start.bind(world.log)
    world.log.start = (run) => world.clock.pause(100).then(() => start(run))
    const orchestrator = world.open()
    const started = orchestrator.start(world.saga, 'one', 0)
    await world.clock.pause(10)
    await Promise.all([orchestrator.close(), started])
    expect(world.log.store.runs.get('one')).toMatchObject({ status: 'running', owner: '' })
  })
})
