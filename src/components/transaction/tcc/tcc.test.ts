import { afterEach, describe, expect, it, onTestFinished, vi } from 'vitest'
import { z } from 'zod'
import { memorySagaLog, MemorySagaStore } from '../../../entries/memory.ts'
import { createOrchestrator } from '../orchestrator/orchestrator.ts'
import type { Orchestrator, OrchestratorOptions } from '../orchestrator/orchestrator-contract.ts'
import { StepRefused } from '../orchestrator/journal.ts'
import { defineTcc, type TccParticipant } from './tcc.ts'

const quick = { retryBaseMs: 1, retryMaxMs: 2, retriesMax: 2 } as const
const input = z.object({ sku: z.string() })

const opened: Orchestrator[] = []
afterEach(async () => {
  await Promise.all(opened.splice(0).map((each) => each.close()))
})

function open(options: Partial<OrchestratorOptions> & Pick<OrchestratorOptions, 'runs'>, store = new MemorySagaStore()): Orchestrator {
  const log = memorySagaLog({ store })
  const orchestrator = createOrchestrator({ deployment: 'test', log, pollMs: 5, beatMs: 5, leaseMs: 40, closeTimeoutMs: 100, ...options })
  opened.push(orchestrator)
  return orchestrator
}

type Faults = Readonly<Record<string, (attempt: number) => unknown>>

/** Creates a participant that records each of its calls in `callLog`. */
function participant(name: string, callLog: string[], faults: Faults = {}): TccParticipant<{ sku: string }, string> {
  const act =
    (operation: string) =>
    async ({ attempt }: { readonly attempt: number }) => {
      callLog.push(`${operation} ${name} ${attempt}`)
      await faults[`${operation} ${name}`]?.(attempt)
      return `${name}-1`
    }
  return { try: act('try'), confirm: act('confirm'), cancel: act('cancel'), tryLimits: quick, finishLimits: quick }
}

/** Freezes `Date.now()` at `ms`, so that a deadline cannot expire on a busy machine before the run begins. */
function setDate(ms: number): void {
  const now = vi.spyOn(Date, 'now').mockReturnValue(ms)
  onTestFinished(() => now.mockRestore())
}

function order(callLog: string[], faults: Faults = {}, deadlineMs?: number) {
  return defineTcc('order', {
    input,
    participants: (tcc) =>
      tcc.participant('stock', participant('stock', callLog, faults)).participant('wallet', participant('wallet', callLog, faults)),
    ...(deadlineMs === undefined ? {} : { deadlineMs }),
  })
}

const fail =
  (error: () => Error, from = 1, to = Infinity) =>
  (attempt: number): void => {
    if (attempt >= from && attempt <= to) throw error()
  }
const no = (): Error => new StepRefused('sold-out')
const lost = (): Error => new Error('lost')

/** The TCC builder without type checks, as a JavaScript user would call it. */
interface Loose {
  participant(name: string, participant: unknown): Loose
}

describe('a TCC', () => {
  it('confirms all participants after all try calls have succeeded', async () => {
    const callLog: string[] = []
    const tcc = order(callLog)
    const end = await (await open({ runs: [tcc] }).start(tcc, 'one', { sku: 'a' })).wait()
    expect(end).toEqual({ status: 'completed', results: { stock: 'stock-1', wallet: 'wallet-1' } })
    expect(callLog).toEqual(['try stock 1', 'try wallet 1', 'confirm stock 1', 'confirm wallet 1'])
  })

  it('cancels the other participants when one participant refuses', async () => {
    const callLog: string[] = []
    const tcc = order(callLog, { 'try wallet': fail(no) })
    const end = await (await open({ runs: [tcc] }).start(tcc, 'one', { sku: 'a' })).wait()
    expect(end).toMatchObject({ status: 'undone', error: { branch: 'wallet', code: 'sold-out' } })
    expect(callLog).toEqual(['try stock 1', 'try wallet 1', 'cancel stock 1'])
  })

  it('also cancels a participant whose response was lost', async () => {
    const callLog: string[] = []
    const tcc = order(callLog, { 'try wallet': fail(lost) })
    const end = await (await open({ runs: [tcc] }).start(tcc, 'one', { sku: 'a' })).wait()
    expect(end).toMatchObject({ status: 'undone', error: { branch: 'wallet' } })
    expect(callLog.filter((each) => each.startsWith('cancel')).sort()).toEqual(['cancel stock 1', 'cancel wallet 1'])
    expect(callLog.some((each) => each.startsWith('confirm'))).toBe(false)
  })

  it('records its decision before the first confirm or cancel call', async () => {
    for (const faults of [{}, { 'try wallet': fail(no) }] as Faults[]) {
      const store = new MemorySagaStore()
      const decidedBefore: boolean[] = []
      const recordDecided = (): void => {
        decidedBefore.push((store.journals.get('one') ?? []).some((record) => record.includes('"decided"')))
      }
      const tcc = order([], { ...faults, 'confirm stock': recordDecided, 'cancel stock': recordDecided })
      await (await open({ runs: [tcc] }, store).start(tcc, 'one', { sku: 'a' })).wait()
      expect(decidedBefore).toEqual([true])
    }
  })

  it('retries a failed confirm call, parks at the retry limit, and completes after a redrive', async () => {
    const callLog: string[] = []
    const tcc = order(callLog, { 'confirm wallet': fail(lost, 1, 4) })
    const orchestrator = open({ runs: [tcc] })
    const run = await orchestrator.start(tcc, 'one', { sku: 'a' })
    expect(await run.wait()).toMatchObject({ status: 'parked', error: { branch: 'wallet', operation: 'confirm' } })
    await orchestrator.redrive('one')
    expect(await run.wait()).toMatchObject({ status: 'completed' })
    expect(callLog.filter((each) => each.startsWith('confirm'))).toEqual([
      'confirm stock 1',
      ...[1, 2, 3, 4, 5].map((attempt) => `confirm wallet ${attempt}`),
    ])
    expect(callLog.some((each) => each.startsWith('cancel'))).toBe(false)
  })

  it('cancels when it is not decided within its deadline', async () => {
    setDate(Date.now())
    const callLog: string[] = []
    const late = defineTcc('late', {
      input,
      participants: (tcc) =>
        tcc.participant('a', {
          try: () => Promise.reject(lost()),
          confirm: () => callLog.push('confirm'),
          cancel: () => callLog.push('cancel'),
          tryLimits: { ...quick, retriesMax: 1_000 },
        }),
      deadlineMs: 300,
    })
    expect(await (await open({ runs: [late] }).start(late, 'one', { sku: 'a' })).wait()).toMatchObject({
      status: 'undone',
      error: { code: 'transaction-timeout' },
    })
    expect(callLog).toEqual(['cancel'])
  })

  it('makes no try call if a worker picks it up after its deadline', async () => {
    const callLog: string[] = []
    const tcc = order(callLog)
    const store = new MemorySagaStore()
    await open({ runs: [tcc], work: false }, store).start(tcc, 'one', { sku: 'a' })
    setDate(Date.now() + 61_000)
    expect(await open({ runs: [tcc] }, store).wait(tcc, 'one')).toMatchObject({ status: 'undone', error: { code: 'transaction-timeout' } })
    expect(callLog).toEqual([])
  })

  it('waits for a try call that is in flight at the deadline, and uses its response', async () => {
    setDate(Date.now())
    const callLog: string[] = []
    const tcc = order(callLog, { 'try wallet': () => new Promise((resolve) => setTimeout(resolve, 60)) }, 20)
    expect(await (await open({ runs: [tcc] }).start(tcc, 'one', { sku: 'a' })).wait()).toMatchObject({ status: 'completed' })
  })

  it('follows the recorded decision when another process takes over', async () => {
    for (const [faults, ending, wanted] of [
      [{}, 'confirm', 'completed'],
      [{ 'try wallet': fail(no) }, 'cancel', 'undone'],
    ] as const) {
      const store = new MemorySagaStore()
      const callLog: string[] = []
      const hanging = order(callLog, { ...faults, [`${ending} stock`]: () => new Promise(() => undefined) })
      const log = memorySagaLog({ store })
      const first = open({ runs: [hanging], log }, store)
      await first.start(hanging, 'one', { sku: 'a' })
      while (!callLog.includes(`${ending} stock 1`)) await new Promise((resolve) => setTimeout(resolve, 1))
      log.kill()
      // The `try` calls would refuse in the second process, but the recorded decision must still apply.
      const healthy = order(callLog, { 'try stock': fail(no), 'try wallet': fail(no) })
      expect(await open({ runs: [healthy] }, store).wait(healthy, 'one')).toMatchObject({ status: wanted })
      expect(callLog.filter((each) => each.startsWith(`${ending} stock`))).toEqual([`${ending} stock 1`, `${ending} stock 2`])
      expect(callLog.filter((each) => each.startsWith('try')).length).toBe(2)
    }
  })

  it('refuses an incomplete or invalid definition', () => {
    const one = participant('a', [])
    const define = (participants: (tcc: Loose) => unknown) => () => defineTcc('bad', { input, participants: participants as never })
    expect(define((tcc) => tcc)).toThrow('no participants')
    expect(define((tcc) => tcc.participant('a', { ...one, cancel: undefined }))).toThrow('cancel')
    expect(define((tcc) => tcc.participant('a', one).participant('a', one))).toThrow("'a'")
    expect(define((tcc) => tcc.participant('a', { ...one, tryLimit: {} }))).toThrow("did you mean 'tryLimits'")
    expect(() => defineTcc('bad', { input, participants: (tcc) => tcc.participant('a', one), deadlineMs: 0 })).toThrow('deadlineMs')
  })
})

it('a TCC with many participants causes no listener leak warning', async () => {
  const warn = vi.spyOn(process, 'emitWarning').mockReturnValue()
  onTestFinished(() => warn.mockRestore())
  const slow = { ...participant('slow', []), try: () => new Promise<string>((resolve) => setTimeout(resolve, 5, 'done')) }
  const wide = defineTcc('wide', {
    input,
    participants: (tcc) => [...'abcdefghijkl'].reduce((all, name) => all.participant(name, slow) as never, tcc),
  })
  await (await open({ runs: [wide] }).start(wide, 'one', { sku: 'a' })).wait()
  expect(warn).not.toHaveBeenCalled()
})
