/**
 * Simulates random histories of transactions on in-memory databases, with a virtual clock. Statements fail, connections
 * are lost before and after each call, and calls arrive after their caller has stopped waiting. Coordinators and
 * servers crash at any moment, and two processes run recovery concurrently without a grace period.
 *
 * In every history, each transaction must commit in all of its databases or in none, and the result that its caller
 * received must be correct. At the end, no transaction may be in doubt.
 */
import { describe, expect, it } from 'vitest'
import { VirtualClock } from '../../../../test/support/virtual-clock.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { type MemoryCall, type MemoryFault, MemoryParticipant, MemoryStore } from '../../../entries/memory.ts'
import { createRandom, type Random } from '../../../std/random.ts'
import { testSeed as seed } from '../../../../test/support/random-seed.ts'
import { createCoordinator } from './coordinator.ts'
import type { Coordinator, CoordinatorOptions } from '../coordinator-contract.ts'

/** A simulated history that takes longer than this virtual time is assumed to be stuck in a loop. */
const virtualMsMax = 60_000

type Result = 'committed' | 'aborted' | 'unknown' | 'died'

interface Order {
  readonly id: string
  readonly databases: readonly string[]
  result: Result
  /** The result that the coordinator reported later, for a transaction whose result was unknown at first. */
  later: string | null
}

const accounts = ['ann', 'bob', 'cid']
const start = 100

class History {
  readonly #random: Random
  readonly #clock = new VirtualClock(virtualMsMax)
  readonly #stores: MemoryStore[]
  readonly #logs: readonly boolean[]
  readonly #orders: Order[] = []
  readonly #faultRate: number
  #injectsFaults = true
  #number = 0

  constructor(seed: number) {
    this.#random = createRandom(seed)
    this.#faultRate = this.#random.pick([0, 0.01, 0.03, 0.08])
    const names = ['a', 'b', 'c'].slice(0, this.#random.between(2, 3))
    this.#stores = names.map(
      (name) =>
        new MemoryStore(name, {
          account: { key: 'name', rows: accounts.map((account) => ({ name: account, balance: start })) },
          entry: { key: 'id' },
        }),
    )
    // In some histories, one database cannot prepare, or only the first database can store decisions.
    const odd = this.#random.int(3)
    this.#logs = names.map((_, index) => odd !== 1 || index === 0)
    this.#unableToPrepare = odd === 2 ? (names[this.#random.int(names.length)] ?? null) : null
  }

  readonly #unableToPrepare: string | null

  async run(): Promise<void> {
    await this.#clock.run(this.#play())
    this.#check()
  }

  async #play(): Promise<void> {
    const random = this.#random
    const generations = random.between(1, 2)
    for (let generation = 0; generation < generations; generation += 1) {
      // Run up to two processes of one deployment concurrently. Each process recovers the transactions that it considers abandoned.
      await Promise.all([
        this.#process(generation * 2),
        random.chance(0.6) ? this.#process(generation * 2 + 1) : undefined,
        this.#injectServerFaults(),
      ])
    }
    // Stop injecting faults. Two recovery processes must then resolve all remaining transactions without any other help.
    this.#injectsFaults = false
    for (const store of this.#stores) store.restart()
    await this.#clock.pause(500)
    const last = await Promise.all([this.#coordinator(90), this.#coordinator(91)])
    for (let pass = 0; pass < 4; pass += 1) await Promise.all(last.map(({ coordinator }) => coordinator.recover()))
    const doubts = await last[0]?.coordinator.doubts()
    expect(doubts).toEqual([])
    await Promise.all(last.map(({ coordinator }) => coordinator.close()))
  }

  async #injectServerFaults(): Promise<void> {
    const random = this.#random
    if (!random.chance(0.4)) return
    await this.#clock.pause(random.int(300))
    const store = random.pick(this.#stores)
    store.crash()
    await this.#clock.pause(random.int(400))
    store.restart()
  }

  async #process(number: number): Promise<void> {
    const random = this.#random
    const { coordinator, kill } = await this.#coordinator(number)
    const work = Promise.all(Array.from({ length: random.between(1, 5) }, () => this.#order(coordinator)))
    if (random.chance(0.4)) {
      // Simulate SIGKILL. From this point, no call of the process reaches a server, and no caller receives its results.
      await this.#clock.pause(random.int(150))
      kill()
      this.#dead.add(coordinator)
    }
    await work
    await coordinator.close()
  }

  readonly #dead = new Set<Coordinator>()

  async #order(coordinator: Coordinator): Promise<void> {
    const random = this.#random
    await this.#clock.pause(random.int(60))
    const names = this.#stores.map((store) => store.name)
    const databases = random.shuffle(names).slice(0, random.between(1, names.length))
    this.#number += 1
    const order: Order = { id: `t${this.#number}`, databases, result: 'died', later: null }
    this.#orders.push(order)
    const refuses = random.chance(0.1)
    try {
      await coordinator.transaction({ databases: names, retriesMax: random.int(3), timeoutMs: random.pick([200, 2_000]) }, async (tx) => {
        await Promise.all(
          databases.map(async (name, index) => {
            // Transfer money from the first database to the other databases. With only one database, transfer it between two accounts.
            const [from, to] = random.shuffle(accounts)
            await tx.database(name).addMany('account', 'name', [{ name: from as string, balance: databases.length === 1 ? -1 : 0 }])
            await tx.database(name).insertMany('entry', [{ id: `${order.id}`, gid: tx.gid }])
            await tx
              .database(name)
              .addMany('account', 'name', [
                { name: to as string, balance: databases.length === 1 ? 1 : index === 0 ? -(databases.length - 1) : 1 },
              ])
          }),
        )
        if (refuses) throw new Error('no')
      })
      if (!this.#dead.has(coordinator)) order.result = 'committed'
    } catch (error) {
      if (this.#dead.has(coordinator)) return
      const unknown = HeadraceError.is(error) && error.code === 'transaction-unknown'
      order.result = unknown ? 'unknown' : 'aborted'
      if (unknown) {
        void coordinator.ended(String(HeadraceError.is(error) ? error.details?.['gid'] : '')).then((end) => {
          if (!this.#dead.has(coordinator)) order.later = end
        })
      }
    }
  }

  async #coordinator(number: number): Promise<{ coordinator: Coordinator; kill: () => void }> {
    const random = this.#random.fork(`process ${number}`)
    const fault = (call: MemoryCall): MemoryFault | null => {
      // Inject faults five times as often into commits and prepares. A lost response to a commit is the main case that the
      // protocol must handle.
      const share = this.#faultRate * (call === 'commit' || call === 'prepare' ? 5 : 1)
      if (!this.#injectsFaults || !random.chance(share)) return null
      const kind = random.pick<MemoryFault>(['refused', 'lost-before', 'lost-after', 'late'])
      // Never delay a `decideAbort` call. If it arrives after its transaction has finished and been cleaned up, it causes a
      // harmless false alarm (see docs/components/transactions.md).
      return call === 'decideAbort' && kind === 'late' ? 'lost-before' : kind
    }
    const participants = this.#stores.map(
      (store, index) =>
        new MemoryParticipant(store.name, store, {
          tables: {},
          canPrepare: store.name !== this.#unableToPrepare,
          canDecide: this.#logs[index] ?? true,
          fault,
          delayMs: () => random.int(8),
          lateMs: () => random.int(400),
          lockWaitMs: 100,
          pause: (ms, signal) => this.#clock.pause(ms, signal),
        }),
    )
    const options: CoordinatorOptions = {
      deployment: 'sim',
      node: `n${number}`,
      databases: participants,
      clock: this.#clock,
      random: () => random.next(),
      randomInt: (bound) => random.int(bound),
      graceMs: random.pick([0, 0, 30]),
      recoveryIntervalMs: 60,
      settleWaitMs: random.pick([0, 50, 500]),
      phase2WaitMs: 50,
      statementTimeoutMs: 200,
      forgetEveryMs: random.pick([1, 50]),
      finishMaxMs: 100,
      closeTimeoutMs: 200,
      ...(this.#unableToPrepare === null && random.chance(0.3) ? { home: 'a' } : {}),
    }
    return {
      coordinator: await createCoordinator(options),
      kill: () => {
        for (const each of participants) each.kill()
      },
    }
  }

  #check(): void {
    for (const { id, databases, result, later } of this.#orders) {
      const found = this.#stores.filter((store) => store.rows('entry').some((row) => row['id'] === id)).map((store) => store.name)
      if (found.length > 0) expect(found, `${id} is in some of its databases only (result: ${result})`).toEqual([...databases].sort())
      if (result === 'committed') expect(found.length, `${id} was said to be committed`).toBe(databases.length)
      if (result === 'aborted') expect(found, `${id} was said to be undone`).toEqual([])
      if (later === 'committed') expect(found.length, `${id} was said later to be committed`).toBe(databases.length)
      if (later === 'aborted') expect(found, `${id} was said later to be undone`).toEqual([])
    }
    const money = this.#stores.flatMap((store) => store.rows('account')).reduce((sum, row) => sum + Number(row['balance']), 0)
    expect(money).toBe(this.#stores.length * accounts.length * start)
    for (const store of this.#stores) expect([...store.prepared.keys()], `prepared in ${store.name}`).toEqual([])
    for (const { result } of this.#orders) seen.set(result, (seen.get(result) ?? 0) + 1)
  }
}

const seen = new Map<Result, number>()
const histories = Number(process.env['HEADRACE_HISTORIES'] ?? 300)

describe('hundreds of simulated histories', () => {
  it(`commit atomically, report correct results, and leave nothing in doubt (HEADRACE_SEED=${seed} HEADRACE_HISTORIES=${histories} npx vitest run src/components/transaction/coordinator/simulation)`, {
    timeout: 280_000,
  }, async () => {
    for (let number = 0; number < histories; number += 1) {
      try {
        const from = Date.now()
        await new History(seed + number).run()
        if (process.env['HEADRACE_TELL'] !== undefined && Date.now() - from > 200)
          process.stderr.write(`${seed + number}: ${Date.now() - from} ms\n`)
      } catch (error) {
        throw new Error(`HEADRACE_SEED=${seed + number} HEADRACE_HISTORIES=1: ${String(error)}`, { cause: error })
      }
    }
    if (process.env['HEADRACE_TELL'] !== undefined) process.stderr.write(`${JSON.stringify([...seen])}\n`)
    // Every kind of result must have occurred several times. Otherwise the simulation injects too few faults.
    if (histories >= 300)
      for (const result of ['committed', 'aborted', 'unknown', 'died'] as const) expect(seen.get(result) ?? 0, result).toBeGreaterThan(2)
  })
})
