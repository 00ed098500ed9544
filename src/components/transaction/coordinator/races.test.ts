/**
 * Tests the coordinator, on a virtual clock, with databases that hang, with user code that hangs or throws, and with a
 * concurrent `close()`.
 */
import { AsyncResource } from 'node:async_hooks'
import { describe, expect, it } from 'vitest'
import { VirtualClock } from '../../../../test/support/virtual-clock.ts'
import type { Database } from '../../../databases/contract.ts'
import type { DecisionLog } from '../../../databases/participant-contract.ts'
import { MemoryParticipant, MemoryStore } from '../../../entries/memory.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { createCoordinator } from './coordinator.ts'
import type { Coordinator, CoordinatorOptions } from '../coordinator-contract.ts'
import { registeredHomeTag } from './global-transaction-id.ts'
import { registrationKeyOf } from './registrations.ts'

const never = (): Promise<never> => new Promise(() => undefined)
const code = (expected: string): unknown => expect.objectContaining({ code: expected })
const resultOrError = (work: Promise<unknown>): Promise<unknown> => work.catch((error: unknown) => error)

class World {
  readonly clock = new VirtualClock(3_600_000)
  readonly orders = this.#database('orders')
  readonly wallet = this.#database('wallet')
  readonly mail = this.#database('mail')
  readonly ledger: DecisionLog = this.#database('ledger')
  #id = 0

  open(options: Partial<CoordinatorOptions> = {}): Promise<Coordinator> {
    const databases = [this.orders, this.wallet, this.mail]
    return createCoordinator({ deployment: 'shop', databases, home: 'orders', recovery: false, clock: this.clock, ...options })
  }

  write(coordinator: Coordinator, ...names: string[]): Promise<void> {
    return coordinator.transaction({ databases: names }, async (tx) => {
      for (const name of names) await tx.database(name).insertMany('item', [{ id: ++this.#id }])
    })
  }

  /** Simulates a call to a server that does not respond. The call times out after 5 seconds. */
  readonly hang = async (): Promise<never> => {
    await this.clock.pause(5_000)
    throw new HeadraceError('engine-timeout')
  }

  async timed(work: Promise<unknown>): Promise<number> {
    const from = this.clock.now()
    await work
    return this.clock.now() - from
  }

  /** Leaves a prepared branch in the `wallet` database, as a crashed coordinator would. */
  async leavePrepared(gid: string): Promise<void> {
    this.leaveDecision(registrationKeyOf(gid), 'abort')
    const branch = await this.wallet.begin({ gid, statementTimeoutMs: 1_000 })
    await branch.database.insertMany('item', [{ id: gid }])
    await branch.prepare()
  }

  leaveDecision(gid: string, verdict: 'commit' | 'abort', participants: string[] = []): void {
    this.orders.store.decisions.set(gid, { gid, verdict, participants, decidedAt: 0 })
  }

  #database(name: string): MemoryParticipant {
    const store = new MemoryStore(name, { item: { key: 'id' } })
    return new MemoryParticipant(name, store, { tables: {}, pause: (ms, signal) => this.clock.pause(ms, signal) })
  }
}

const gidOf = (incarnation: number, number: number): string =>
  `shop_n_${String(incarnation).padStart(8, '0')}_${registeredHomeTag('orders')}_${number}`

function history(name: string, scenario: (world: World) => Promise<void>): void {
  it(name, () => {
    const world = new World()
    return world.clock.run(scenario(world))
  })
}

describe('close()', () => {
  history('does not wait for a decide() that hangs, and leaves its branches to recovery', async (world) => {
    const coordinator = await world.open({ logs: [world.ledger], home: 'ledger', closeTimeoutMs: 200, settleWaitMs: 600_000 })
    const tx = await coordinator.begin({ timeoutMs: 600_000 })
    await tx.database('wallet').insertMany('item', [{ id: 1 }])
    const end = resultOrError(tx.commit({ decide: never }))
    expect(await world.timed(coordinator.close().then(() => end))).toBeLessThanOrEqual(2_200)
    expect(await end).toEqual(code('transaction-unknown'))
    expect(world.wallet.store.prepared.size).toBe(1)
  })

  history('does not wait for each queued call to an unresponsive database', async (world) => {
    world.mail.commitPrepared = world.hang
    const coordinator = await world.open({ closeTimeoutMs: 200, finishCallsMax: 1, phase2WaitMs: 0 })
    for (let count = 0; count < 5; count += 1) await world.write(coordinator, 'orders', 'mail')
    expect(await world.timed(coordinator.close())).toBeLessThanOrEqual(2_200)
  })

  history('interrupts the delay before a retry, and refuses later calls', async (world) => {
    const coordinator = await world.open({ retryBaseMs: 4_000, retryMaxMs: 4_000 })
    const end = resultOrError(coordinator.transaction({}, () => Promise.reject(new HeadraceError('sql-conflict'))))
    await world.clock.pause(10)
    expect(await world.timed(coordinator.close().then(() => end))).toBe(0)
    await expect(coordinator.recover()).rejects.toEqual(code('stopping'))
    await expect(coordinator.doubts()).rejects.toEqual(code('stopping'))
  })
})

describe('a transaction', () => {
  history('releases its slot and its locks if decide() hangs', async (world) => {
    const coordinator = await world.open({ logs: [world.ledger], home: 'ledger' })
    const tx = await coordinator.begin()
    await tx.database('wallet').insertMany('item', [{ id: 1 }])
    await expect(tx.commit({ decide: never })).rejects.toEqual(code('engine-unavailable'))
    await coordinator.close()
    expect(world.wallet.store.prepared.size).toBe(0)
    expect(await world.ledger.decision(tx.gid)).toMatchObject({ verdict: 'abort' })
  })

  history('fails with its last error if it times out during the delay before a retry', async (world) => {
    const oversleeps = { now: () => world.clock.now(), pause: (ms: number, signal?: AbortSignal) => world.clock.pause(ms + 100, signal) }
    const coordinator = await world.open({ clock: oversleeps })
    const conflict = new HeadraceError('sql-conflict')
    await expect(coordinator.transaction({ timeoutMs: 60 }, () => Promise.reject(conflict))).rejects.toBe(conflict)
  })

  history('reports a timeout if it times out while its commit waits for a statement', async (world) => {
    const coordinator = await world.open()
    const [holder, waiter] = [await coordinator.begin(), await coordinator.begin({ timeoutMs: 50 })]
    await holder.database('wallet').insertMany('item', [{ id: 1 }])
    const insert = resultOrError(waiter.database('wallet').insertMany('item', [{ id: 1 }]))
    await expect(waiter.commit()).rejects.toEqual(code('transaction-timeout'))
    await insert
  })

  history('reports the original error from a savepoint, even if the savepoint is lost too', async (world) => {
    const coordinator = await world.open({ retriesMax: 0 })
    const why = new Error('first')
    const end = coordinator.transaction({}, (tx) =>
      tx.savepoint(async () => {
        await tx.database('wallet').insertMany('item', [{ id: 1 }])
        world.wallet.store.crash()
        throw why
      }),
    )
    await expect(end).rejects.toBe(why)
  })

  history('releases its slot if it is aborted just as it gets the slot', async (world) => {
    const coordinator = await world.open({ transactionsMax: 1 })
    for (let turns = 0; turns < 30; turns += 1) {
      const first = await coordinator.begin()
      const caller = new AbortController()
      const second = resultOrError(coordinator.begin({ signal: caller.signal }))
      const undone = first.abort()
      for (let turn = 0; turn < turns; turn += 1) await Promise.resolve()
      caller.abort()
      await Promise.all([undone, second, world.clock.pause(1)])
      expect(coordinator.counts.running).toBe(0)
    }
  })
})

describe('a database that hangs', () => {
  history('does not delay phase 2 in other databases', async (world) => {
    world.mail.commitPrepared = world.hang
    const coordinator = await world.open({ finishCallsMax: 2 })
    await Promise.all([world.write(coordinator, 'orders', 'mail'), world.write(coordinator, 'orders', 'mail')])
    expect(await world.timed(world.write(coordinator, 'orders', 'wallet'))).toBe(0)
  })

  history('delays a recovery pass only once, not once per transaction', async (world) => {
    Object.assign(world.mail, { prepared: world.hang, marker: world.hang, commitPrepared: world.hang })
    for (let number = 1; number <= 5; number += 1) {
      world.leaveDecision(gidOf(1, number), 'commit', ['mail'])
      await world.leavePrepared(gidOf(2, number))
    }
    const coordinator = await world.open({ graceMs: 0, recoveryCallsMax: 1 })
    expect(await world.timed(coordinator.recover())).toBe(5_000)
    expect(world.wallet.store.prepared.size).toBe(0)
  })

  history('delays a cleanup round only once, not once per batch', async (world) => {
    world.mail.forget = world.hang
    const coordinator = await world.open({ forgetBatchMax: 1 })
    for (let count = 0; count < 5; count += 1) await world.write(coordinator, 'mail')
    await world.write(coordinator, 'wallet')
    await world.clock.pause(6_000)
    expect(world.wallet.store.markers.size).toBe(0)
  })
})

describe('recovery', () => {
  history('reads past more than a page of rows that cannot be deleted', async (world) => {
    for (let incarnation = 1; incarnation <= 9; incarnation += 1) {
      world.leaveDecision(gidOf(incarnation, 0), 'abort')
      world.leaveDecision(gidOf(incarnation, 1), 'abort')
      world.leaveDecision(gidOf(incarnation, 2), 'commit', ['elsewhere'])
    }
    world.leaveDecision(gidOf(10, 1), 'commit')
    const coordinator = await world.open({ graceMs: 0, decisionsPageMax: 2 })
    expect(await coordinator.recover()).toMatchObject({ forgotten: 1 })
  })

  history('lists in-doubt transactions behind any number of rows that cannot be deleted', async (world) => {
    for (let incarnation = 1; incarnation <= 10_000; incarnation += 1) world.leaveDecision(gidOf(incarnation, 0), 'abort')
    world.leaveDecision(gidOf(0, 1), 'commit', ['wallet'])
    expect(await (await world.open()).doubts()).toMatchObject([{ state: 'heuristic' }])
  })

  history('finishes a branch in a database that responds only intermittently', async (world) => {
    await world.leavePrepared(gidOf(1, 1))
    const coordinator = await world.open({ graceMs: 2_000 })
    for (let pass = 0; pass < 5; pass += 1) {
      if (pass % 2 === 0) world.wallet.store.restart()
      else world.wallet.store.crash()
      await coordinator.recover()
      await world.clock.pause(1_000)
    }
    expect(world.wallet.store.prepared.size).toBe(0)
  })

  history('continues if isRetired throws', async (world) => {
    await world.leavePrepared(gidOf(1, 1))
    const isRetired = (): boolean => {
      throw new Error('not now')
    }
    expect(await (await world.open({ isRetired })).recover()).toMatchObject({ waiting: [gidOf(1, 1)] })
  })
})

describe('a statement that runs concurrently with a savepoint', () => {
  const write = (wallet: Database) => wallet.insertMany('item', [{ id: 2 }])

  async function runConcurrentStatement(
    world: World,
    end: () => void,
    send: (wallet: Database) => Promise<unknown> = write,
  ): Promise<unknown> {
    const coordinator = await world.open()
    return resultOrError(
      coordinator.transaction({}, async (tx) => {
        const saved = tx.savepoint(async () => {
          await tx.database('orders').insertMany('item', [{ id: 1 }])
          await world.clock.pause(50)
          end()
        })
        await world.clock.pause(10)
        await send(tx.database('wallet'))
        await resultOrError(saved)
        await resultOrError(tx.savepoint(async () => refuse()))
        await tx.savepoint(() => tx.database('orders').insertMany('item', [{ id: 3 }]))
      }),
    )
  }

  const refuse = (): never => {
    throw new Error('no')
  }

  /**
   * Runs a transaction that rolls back a savepoint and then commits another row. Returns the committed rows. `runOf`
   * builds the savepoint's callback from an insert that is followed by an error.
   */
  async function undone(runOf: (insert: () => Promise<unknown>) => () => Promise<unknown>): Promise<unknown> {
    const world = new World()
    const scenario = async () =>
      (await world.open()).transaction({}, async (tx) => {
        const insert = (id: number) => tx.database('orders').insertMany('item', [{ id }])
        await resultOrError(tx.savepoint(runOf(() => insert(1).then(refuse))))
        await insert(2)
      })
    await world.clock.run(scenario())
    return world.orders.store.rows('item')
  }

  it('aborts the transaction if the rollback undoes its write', async () => {
    const world = new World()
    expect(await world.clock.run(runConcurrentStatement(world, refuse))).toMatchObject({
      code: 'transaction-nested',
      message: expect.stringContaining("'wallet'"),
    })
    expect([world.orders.store.rows('item'), world.wallet.store.rows('item')]).toEqual([[], []])
  })

  it('aborts the transaction if it may have read a change that the rollback undoes', async () => {
    const world = new World()
    const read = (wallet: Database) => wallet.selectIn('item', 'id', [2], { lock: false })
    expect(await world.clock.run(runConcurrentStatement(world, refuse, read))).toEqual(code('transaction-nested'))
  })

  it('aborts the transaction if it overtakes the rollback', async () => {
    const world = new World()
    const begin = world.orders.begin.bind(world.orders)
    world.orders.begin = async (start) => {
      const branch = await begin(start)
      const rollBack = branch.rollbackToSavepoint.bind(branch)
      return Object.assign(branch, { rollbackToSavepoint: () => world.clock.pause(20).then(rollBack) })
    }
    const scenario = async () =>
      (await world.open()).transaction({}, async (tx) => {
        const insert = (id: number) => tx.database('orders').insertMany('item', [{ id }])
        await Promise.allSettled([tx.savepoint(() => insert(1).then(refuse)), world.clock.pause(10).then(() => insert(2))])
      })
    expect(await world.clock.run(resultOrError(scenario()))).toEqual(code('transaction-nested'))
  })

  it('aborts the transaction if its branch fails to begin', async () => {
    const world = new World()
    world.wallet.begin = () => Promise.reject(new HeadraceError('engine-unavailable'))
    const send = (wallet: Database) => resultOrError(write(wallet))
    expect(await world.clock.run(runConcurrentStatement(world, refuse, send))).toMatchObject({
      code: 'transaction-nested',
      cause: code('engine-unavailable'),
    })
    expect(world.orders.store.rows('item')).toEqual([])
  })

  it('belongs to the savepoint if it is the lazy query that the savepoint callback returns', async () => {
    const lazy = (insert: () => Promise<unknown>) =>
      new Proxy(Promise.resolve(), {
        get: (_, name) => (name === 'then' ? (yes: () => void, no: () => void) => insert().then(yes, no) : undefined),
      })
    expect(await undone((insert) => () => lazy(insert))).toEqual([{ id: 2 }])
  })

  it('belongs to the savepoint only if a callback that lost its async context is bound', async () => {
    const outside = new AsyncResource('outside')
    await expect(undone((insert) => () => outside.runInAsyncScope(insert))).rejects.toEqual(code('transaction-nested'))
    expect(await undone((insert) => () => outside.runInAsyncScope(AsyncResource.bind(insert)))).toEqual([{ id: 2 }])
  })

  it('commits when the savepoint succeeds', async () => {
    const world = new World()
    expect(await world.clock.run(runConcurrentStatement(world, () => undefined))).toBeUndefined()
    expect(world.wallet.store.rows('item')).toEqual([{ id: 2 }])
  })
})

it('recovery does not report home as unavailable when the database of a branch stops responding', async () => {
  const world = new World()
  const gid = gidOf(1, 1)
  const prepared = world.wallet.prepared.bind(world.wallet)
  world.wallet.prepared = (prefix) => (prefix === gid ? world.hang() : prepared(prefix))
  const scenario = async () => {
    await world.leavePrepared(gid)
    return (await world.open({ graceMs: 0 })).recover()
  }
  const { away, waiting } = await world.clock.run(scenario())
  expect([Object.keys(away), waiting]).toEqual([['wallet'], [gid]])
})

it('the coordinator reports an unknown result if the response of decide() is lost and no branch is prepared', async () => {
  const world = new World()
  const scenario = async () => {
    const coordinator = await world.open({ logs: [world.ledger] })
    const tx = await coordinator.begin({ home: 'ledger' })
    await resultOrError(tx.commit({ decide: () => Promise.reject(new HeadraceError('transaction-unknown')) }))
    return coordinator.ended(tx.gid)
  }
  expect(await world.clock.run(scenario())).toBe('unknown')
})
