/**
 * Tests that a live process does not lose ownership of its runs when its heartbeats are interrupted for a while. The
 * tests use a virtual clock.
 */
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { VirtualClock } from '../../../../test/support/virtual-clock.ts'
import { memorySagaLog, MemorySagaStore } from '../../../entries/memory.ts'
import { clientName } from '../../../std/os/client-name.ts'
import { defineSaga } from '../saga/saga.ts'
import type { MemorySagaLogOptions } from './logs/memory.ts'
import { createOrchestrator } from './orchestrator.ts'
import type { OrchestratorOptions } from './orchestrator-contract.ts'

const leaseMs = 1_000

class Nodes {
  readonly clock = new VirtualClock(60_000)
  readonly store = new MemorySagaStore()
  calls = 0
  readonly saga = defineSaga('charge', {
    input: z.object({}),
    steps: (steps) =>
      steps.step('card', {
        timeoutMs: 30_000,
        do: async () => {
          this.calls += 1
          await this.clock.pause(4 * leaseMs)
        },
        undo: () => undefined,
      }),
  })

  open(log: MemorySagaLogOptions = {}, options: Partial<OrchestratorOptions> = {}) {
    return createOrchestrator({
      deployment: 'test',
      log: memorySagaLog({ store: this.store, ...log }),
      runs: [this.saga],
      clock: this.clock,
      leaseMs,
      beatMs: 200,
      pollMs: 100,
      ...options,
    })
  }
}

describe('a live process', () => {
  it('retains its runs after the log was unavailable for longer than a lease', async () => {
    const nodes = new Nodes()
    const { clock, saga } = nodes
    let isUnavailable = false
    const all = Array.from({ length: 4 }, () => nodes.open({ fault: () => (isUnavailable ? 'lost-before' : null) }))
    await clock.run(
      (async () => {
        await clock.pause(500)
        const runs = await Promise.all(all.map((node, index) => node.start(saga, `run${index}`, {})))
        await clock.pause(500)
        isUnavailable = true
        await clock.pause(1.5 * leaseMs)
        isUnavailable = false
        for (const run of runs) expect(await run.wait()).toMatchObject({ status: 'completed' })
        await Promise.all(all.map((node) => node.close()))
      })(),
    )
    expect(nodes.calls).toBe(4)
  })

  it('retains its runs while the log is slow to release the runs of a dead process', async () => {
    const nodes = new Nodes()
    const { clock, saga } = nodes
    const busy = nodes.open({ travel: async (call) => (call === 'leave' ? clock.pause(2 * leaseMs) : undefined) }, { node: 'one' })
    const other = nodes.open()
    await clock.run(
      (async () => {
        await memorySagaLog({ store: nodes.store }).beat('one:earlier')
        expect(await (await busy.start(saga, 'run', {})).wait()).toMatchObject({ status: 'completed' })
        await Promise.all([busy.close(), other.close()])
      })(),
    )
    expect(nodes.calls).toBe(1)
  })

  it('retains its runs while it prunes old runs, and while it closes', async () => {
    const nodes = new Nodes()
    const { clock, saga } = nodes
    const busy = nodes.open(
      { travel: async (call) => (call === 'prune' ? clock.pause(2 * leaseMs) : undefined) },
      { pruneEveryMs: 100, closeTimeoutMs: 10 * leaseMs },
    )
    const other = nodes.open()
    await clock.run(
      (async () => {
        await (await busy.start(saga, 'first', {})).wait()
        expect(nodes.calls).toBe(1)
        await busy.start(saga, 'last', {})
        await clock.pause(100)
        await busy.close()
        expect(await other.wait(saga, 'last')).toMatchObject({ status: 'completed' })
        await other.close()
      })(),
    )
    expect(nodes.calls).toBe(2)
  })

  it('retains its runs when another node starts with the host name as its node name', async () => {
    const nodes = new Nodes()
    const plain = nodes.open()
    await nodes.clock.run(
      (async () => {
        const run = await plain.start(nodes.saga, 'one', {})
        await nodes.clock.pause(500)
        const named = nodes.open({}, { node: clientName().split(':')[0] as string })
        await run.wait()
        await Promise.all([plain.close(), named.close()])
      })(),
    )
    expect(nodes.calls).toBe(1)
  })

  it('takes over the runs of a process that died', async () => {
    const nodes = new Nodes()
    const { clock, saga } = nodes
    const log = memorySagaLog({ store: nodes.store })
    const crashing = nodes.open({}, { log })
    const other = nodes.open()
    await clock.run(
      (async () => {
        await crashing.start(saga, 'one', {})
        await clock.pause(500)
        log.kill()
        const diedAt = clock.now()
        while (nodes.calls === 1) await clock.pause(50)
        expect(clock.now() - diedAt).toBeLessThan(2 * leaseMs)
        expect(await other.wait(saga, 'one')).toMatchObject({ status: 'completed' })
        await Promise.all([crashing.close(), other.close()])
      })(),
    )
  })
})
