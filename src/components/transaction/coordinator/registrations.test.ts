/** Runs recovery with another home than the home that a transaction used. */
import { join } from 'node:path'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { temporaryFolder } from '../../../../test/support/apps.ts'
import { captureWarnings } from '../../../../test/support/warnings.ts'
import type { DecisionLog } from '../../../databases/participant-contract.ts'
import { MemoryParticipant, MemoryStore } from '../../../entries/memory.ts'
import { sqlite } from '../../../entries/sqlite.ts'
import type { Coordinator, CoordinatorOptions } from '../coordinator-contract.ts'
import { createCoordinator } from './coordinator.ts'
import { registrationKeyOf } from './registrations.ts'
import { GidSource, blockOf, homeTag, parseGid } from './global-transaction-id.ts'

const minute = 60_000
const hour = 60 * minute
const newStore = (name: string): MemoryStore => new MemoryStore(name, { item: { key: 'id' } })
const newFile = () => sqlite('home', { file: join(temporaryFolder(), 'home.sqlite'), schema: 'create table item (id integer primary key)' })
const registrationsIn = (store: MemoryStore): string[] => [...store.decisions.keys()].filter((key) => parseGid(key) === null)

class World {
  readonly home = newStore('home')
  readonly wallet = newStore('wallet')
  #elapsedMs = 0
  #id = 0

  constructor() {
    const now = Date.now
    const spy = vi.spyOn(Date, 'now').mockImplementation(() => now() + this.#elapsedMs)
    onTestFinished(() => spy.mockRestore())
  }

  pass(ms: number): void {
    this.#elapsedMs += ms
  }

  /** A coordinator that `crashes` never gets through phase 2. */
  open(home: MemoryStore | CoordinatorOptions['databases'][number], crashes?: 'after-decision'): Promise<Coordinator> {
    return this.#open([home instanceof MemoryStore ? new MemoryParticipant('home', home, { tables: {} }) : home], [], crashes)
  }

  /** The caller stores the decisions in `log` itself. */
  openWithOwnLog(log: DecisionLog, crashes?: 'after-decision'): Promise<Coordinator> {
    return this.#open([], [log], crashes)
  }

  async #open(databases: CoordinatorOptions['databases'], logs: DecisionLog[], crashes?: 'after-decision'): Promise<Coordinator> {
    const fault = (call: string) => (crashes && ['commitPrepared', 'rollbackPrepared'].includes(call) ? ('lost-before' as const) : null)
    const coordinator = await createCoordinator({
      deployment: 'shop',
      databases: [...databases, new MemoryParticipant('wallet', this.wallet, { tables: {}, fault })],
      logs,
      home: 'home',
      recovery: false,
      ...{ graceMs: 0, retriesMax: 0, phase2WaitMs: 0, closeTimeoutMs: 0 },
    })
    onTestFinished(() => coordinator.close())
    return coordinator
  }

  write(coordinator: Coordinator): Promise<string> {
    const id = ++this.#id
    return coordinator.transaction({}, async (tx) => {
      for (const name of ['home', 'wallet']) await tx.database(name).insertMany('item', [{ id }])
      return tx.gid
    })
  }
}

async function expectRefusal(coordinator: Coordinator, gid: string): Promise<void> {
  const warnings = captureWarnings(/HEADRACE_WRONG_LOG/)
  const report = await coordinator.recover()
  expect(report.resolved).toEqual([])
  expect(report).toMatchObject({ waiting: expect.arrayContaining([gid]), away: { home: { code: 'decision-log-differs' } } })
  expect(await coordinator.doubts()).toContainEqual(expect.objectContaining({ gid, state: 'home-unknown' }))
  for (const verdict of ['abort', 'commit'] as const)
    await expect(coordinator.resolveDoubt(gid, verdict)).rejects.toMatchObject({ code: 'decision-log-differs' })
  await expect.poll(() => warnings).toEqual([expect.stringContaining('URL, path or prefix is wrong')])
}

describe('recovery', () => {
  it('stops in the wrong database, even if the deployment uses it', async () => {
    const world = new World()
    const gid = await world.write(await world.open(world.home, 'after-decision'))
    const wrong = await world.open(newStore('home'))
    await world.write(wrong)
    await expect.poll(() => wrong.counts.unfinished).toBe(0)
    await expectRefusal(wrong, gid)
    expect((await (await world.open(world.home)).recover()).resolved).toEqual([{ gid, participant: 'wallet', end: 'committed' }])
  })

  it('stops in a new SQLite file', async () => {
    const world = new World()
    const gid = await world.write(await world.open(newFile(), 'after-decision'))
    await expectRefusal(await world.open(newFile()), gid)
  })

  it('stops in a backup that is a minute older than the transaction', async () => {
    const world = new World()
    const coordinator = await world.open(world.home, 'after-decision')
    await world.write(coordinator)
    const backup = newStore('home')
    for (const [key, decision] of world.home.decisions) backup.decisions.set(key, decision)
    await (await world.open(world.home)).recover()
    world.pass(minute)
    await expectRefusal(await world.open(backup), await world.write(coordinator))
  })

  /** Leaves a prepared branch in the wallet, as a crashed coordinator of version 0.4.0 does. */
  async function prepareOldGid(world: World): Promise<string> {
    const gid = `shop_n_released_${homeTag('home')}_2`
    const branch = await new MemoryParticipant('wallet', world.wallet, { tables: {} }).begin({ gid, statementTimeoutMs: minute })
    await branch.database.insertMany('item', [{ id: 0 }])
    await branch.prepare()
    return gid
  }

  it("leaves an older release's transaction to an operator if the log has no record of its coordinator", async () => {
    const [world, warnings] = [new World(), captureWarnings(/HEADRACE_WRONG_LOG/)]
    const gid = await prepareOldGid(world)
    const coordinator = await world.open(world.home)
    // Neither an abort nor the decision of another home is a trace.
    const aborted = gid.replace(/2$/, '1')
    world.home.decisions.set(aborted, { gid: aborted, verdict: 'abort', participants: [], decidedAt: 0 })
    world.home.decisions.set('shop_n_released_abcdef_1', {
      gid: 'shop_n_released_abcdef_1',
      verdict: 'commit',
      participants: [],
      decidedAt: 0,
    })
    expect(await coordinator.recover()).toMatchObject({ resolved: [], waiting: [gid] })
    await expect.poll(() => warnings).toEqual([expect.stringContaining("resolve it with 'abort'")])
    expect(await coordinator.doubts()).toMatchObject([{ gid, state: 'undecided', needsConfirmation: true, message: warnings[0] }])
    await coordinator.resolveDoubt(gid, 'abort')
    expect(world.wallet.prepared.size).toBe(0)
  })

  it("rolls an older release's transaction back if the log has a trace of its coordinator", async () => {
    const world = new World()
    const gid = await prepareOldGid(world)
    const earlier = gid.replace(/2$/, '1')
    world.home.decisions.set(earlier, { gid: earlier, verdict: 'commit', participants: [], decidedAt: Date.now() })
    expect((await (await world.open(world.home)).recover()).resolved).toEqual([{ gid, participant: 'wallet', end: 'aborted' }])
  })

  it('keeps a trace of a retired coordinator when it deletes its last decision', async () => {
    const world = new World()
    const earlier = `shop_n_released_${homeTag('home')}_1`
    world.home.decisions.set(earlier, { gid: earlier, verdict: 'commit', participants: [], decidedAt: Date.now() })
    const databases = [world.home, world.wallet].map((store) => new MemoryParticipant(store.name, store, { tables: {} }))
    await using coordinator = await createCoordinator({
      deployment: 'shop',
      databases,
      recovery: false,
      forgetEveryMs: 1,
      isRetired: () => true,
    })
    await coordinator.recover()
    await expect.poll(() => world.home.decisions.has(earlier)).toBe(false)
    const gid = await prepareOldGid(world)
    expect((await coordinator.recover()).resolved).toEqual([{ gid, participant: 'wallet', end: 'aborted' }])
  })

  it('stops in the wrong log of the caller, and rolls back in the right one', async () => {
    const world = new World()
    const crashed = await world.openWithOwnLog(new MemoryParticipant('home', world.home, { tables: {} }), 'after-decision')
    const tx = await crashed.begin()
    await tx.database('wallet').insertMany('item', [{ id: 0 }])
    await expect(tx.commit({ decide: () => Promise.reject(new Error('crashed')) })).rejects.toThrow('crashed')
    await expectRefusal(await world.openWithOwnLog(new MemoryParticipant('home', newStore('home'), { tables: {} })), tx.gid)
    const right = await world.openWithOwnLog(new MemoryParticipant('home', world.home, { tables: {} }))
    expect((await right.recover()).resolved).toEqual([{ gid: tx.gid, participant: 'wallet', end: 'aborted' }])
  })

  it('is left an unconfirmed commit whose home has been restored', async () => {
    const world = new World()
    // The commit succeeds, but its response is lost, and home then comes back without any decision.
    let hasCommitted = false
    const fault = (call: string) => {
      if (hasCommitted) world.home.decisions.clear()
      if (hasCommitted) world.home.markers.clear()
      hasCommitted ||= call === 'commit'
      return call === 'commit' ? ('lost-after' as const) : null
    }
    const coordinator = await world.open(new MemoryParticipant('home', world.home, { tables: {}, fault }))
    await expect(world.write(coordinator)).rejects.toMatchObject({ code: 'transaction-unknown' })
    await expectRefusal(coordinator, [...world.wallet.prepared.keys()][0] as string)
  })
})

describe('a coordinator', () => {
  it('deletes the registrations of crashed coordinators after the longest timeout, unless a branch needs them', async () => {
    const world = new World()
    const finished = await world.write(await world.open(world.home))
    await expect.poll(() => world.wallet.prepared.size).toBe(0)
    const inDoubt = await world.write(await world.open(world.home, 'after-decision'))
    const coordinator = await world.open(world.home)
    world.pass(24 * hour)
    const young = await world.write(coordinator)
    await coordinator.doubts()
    expect(registrationsIn(world.home)).toContain(registrationKeyOf(finished))
    world.pass(2 * hour)
    const latest = await world.write(coordinator)
    await expect.poll(() => registrationsIn(world.home)).toEqual([inDoubt, young, latest].map(registrationKeyOf))
  })

  it('deletes old registrations behind those that name a database which it cannot check', async () => {
    const world = new World()
    for (let index = 0; index < 300; index++) {
      const gid = `0_shop_n_foreign1_abcdef_${index}`
      world.home.decisions.set(gid, { gid, verdict: 'abort', participants: ['removed'], decidedAt: Date.now() - hour })
    }
    const coordinator = await world.open(world.home)
    const first = registrationKeyOf(await world.write(coordinator))
    await expect.poll(() => world.wallet.prepared.size).toBe(0)
    world.pass(26 * hour)
    await world.write(coordinator)
    await expect.poll(() => registrationsIn(world.home)).not.toContain(first)
    expect(registrationsIn(world.home)).toHaveLength(301)
  })

  it('waits for a busy SQLite home only as long as a statement may, and rolls back without waiting for it', async () => {
    const world = new World()
    const coordinator = await world.open(newFile())
    await using holder = await coordinator.begin({ databases: ['home'] })
    await holder.database('home').insertMany('item', [{ id: 0 }])
    await using impatient = await coordinator.begin({ statementTimeoutMs: 20 })
    await expect(impatient.database('home').insertMany('item', [{ id: 1 }])).rejects.toMatchObject({ code: 'sql-busy' })
    const failing = coordinator.transaction({ statementTimeoutMs: hour, timeoutMs: hour }, async (tx) => {
      await Promise.all([tx.database('home').insertMany('item', [{ id: 1 }]), Promise.reject(new Error('sold out'))])
    })
    await expect(failing).rejects.toThrow('sold out')
    const waiting = world.write(coordinator)
    await holder.commit()
    await waiting
  })

  it("registers each block in the caller's log before the block begins, and repeats a failed registration", async () => {
    vi.useFakeTimers({ toFake: ['setTimeout', 'setInterval', 'clearTimeout', 'clearInterval'] })
    onTestFinished(() => void vi.useRealTimers())
    const world = new World()
    const faults: ('lost-before' | null)[] = ['lost-before']
    const fault = (call: string) => (call === 'decideAbort' ? (faults.shift() ?? null) : null)
    const coordinator = await world.openWithOwnLog(new MemoryParticipant('home', world.home, { tables: {}, fault }))
    const keys = new Set<string>()
    for (let round = 0; round < 3; round++) {
      await vi.advanceTimersByTimeAsync(1_000)
      await using tx = await coordinator.begin()
      keys.add(registrationKeyOf(tx.gid))
      expect(registrationsIn(world.home)).toEqual([...keys])
      world.pass(55_000)
    }
    expect(keys.size).toBe(3)
    vi.useRealTimers()
  })

  it("keeps its block while the next one cannot be registered in the caller's log, and sends a hung registration once", async () => {
    vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval'] })
    onTestFinished(() => void vi.useRealTimers())
    const world = new World()
    const log = new MemoryParticipant('home', world.home, { tables: {} })
    const coordinator = await world.openWithOwnLog(log)
    const calls = vi
      .spyOn(log, 'decideAbort')
      .mockRejectedValueOnce(new Error('busy'))
      .mockReturnValue(new Promise(() => undefined))
    world.pass(51_000)
    await vi.advanceTimersByTimeAsync(5_000)
    await using tx = await coordinator.begin()
    expect([registrationsIn(world.home), calls.mock.calls.length]).toEqual([[registrationKeyOf(tx.gid)], 2])
    for (let minutes = 0; minutes < 300; minutes++) {
      world.pass(minute)
      await vi.advanceTimersByTimeAsync(1_000)
    }
    expect(calls.mock.calls.length).toBeLessThanOrEqual(101)
  })

  it("prepares nothing without a registration in the caller's log, and stores it itself if the timer has failed", async () => {
    const world = new World()
    let isDown = true
    const fault = (call: string) => (isDown && call === 'decideAbort' ? ('lost-before' as const) : null)
    const coordinator = await world.openWithOwnLog(new MemoryParticipant('home', world.home, { tables: {}, fault }))
    const decide = vi.fn(async () => registrationsIn(world.home))
    const commit = async () => {
      const tx = await coordinator.begin()
      await tx.database('wallet').insertMany('item', [{ id: 0 }])
      return tx.commit({ decide })
    }
    await expect(commit()).rejects.toMatchObject({ code: 'engine-unavailable' })
    expect(decide).not.toHaveBeenCalled()
    isDown = false
    const { gid, decided } = await commit()
    expect(decided).toEqual([registrationKeyOf(gid)])
  })

  it('registers once a minute, and not at all for transactions on one database', async () => {
    const world = new World()
    const coordinator = await world.open(world.home)
    await coordinator.transaction({ databases: ['home'] }, (tx) => tx.database('home').insertMany('item', [{ id: 0 }]))
    expect(registrationsIn(world.home)).toEqual([])
    for (const ms of [0, 0, minute, 0]) {
      world.pass(ms)
      await world.write(coordinator)
    }
    expect(registrationsIn(world.home)).toHaveLength(2)
  })

  it('prepares nothing without its registration, but still commits in one phase', async () => {
    const world = new World()
    const home = new MemoryParticipant('home', world.home, { tables: {}, fault: (call) => (call === 'decideAbort' ? 'lost-before' : null) })
    const coordinator = await world.open(home, 'after-decision')
    await expect(world.write(coordinator)).rejects.toMatchObject({ code: 'engine-unavailable' })
    expect(world.wallet.prepared.size).toBe(0)
    expect(coordinator.stats().callerAborts).toBe(0)
    await coordinator.transaction({}, (tx) => tx.database('home').insertMany('item', [{ id: 0 }]))
    expect(world.home.rows('item')).toEqual([{ id: 0 }])
  })

  it('begins a new block of gids without repeating a gid', () => {
    const gids = new GidSource({ deployment: 'shop', node: 'n' })
    const blocks = [1, 2, 3].map(() => {
      const pair = [gids.next('abcdef'), gids.next('abcdef')].map(blockOf)
      gids.endBlock()
      expect(pair[0]).toBe(pair[1])
      return pair[0]
    })
    expect(new Set(blocks).size).toBe(3)
  })
})
