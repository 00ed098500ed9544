/** Runs recovery with another home than the home that a transaction used. */
import { join } from 'node:path'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { temporaryFolder } from '../../../test/support/apps.ts'
import { captureWarnings } from '../../../test/support/warnings.ts'
import { MemoryParticipant, MemoryStore } from '../../entries/memory.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { processClock } from '../clock.ts'
import type { Coordinator, CoordinatorOptions } from '../coordinator-contract.ts'
import { createCoordinator } from './coordinator.ts'
import { GidSource, blockOf, parseGid } from './global-transaction-id.ts'

const minute = 60_000
const newStore = (name: string): MemoryStore => new MemoryStore(name, { item: { key: 'id' } })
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
  async open(home: MemoryStore | CoordinatorOptions['databases'][number], crashes?: 'after-decision') {
    const losing = (...calls: string[]) => ({
      tables: {},
      fault: (call: string) => (calls.includes(call) ? ('lost-before' as const) : null),
    })
    const coordinator = await createCoordinator({
      deployment: 'shop',
      databases: [
        home instanceof MemoryStore ? new MemoryParticipant('home', home, losing()) : home,
        new MemoryParticipant('wallet', this.wallet, crashes ? losing('commitPrepared', 'rollbackPrepared') : losing()),
      ],
      home: 'home',
      recovery: false,
      clock: { ...processClock, now: () => performance.now() + this.#elapsedMs },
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
    const newFile = () =>
      sqlite('home', { file: join(temporaryFolder(), 'home.sqlite'), schema: 'create table item (id integer primary key)' })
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

  it('deletes the registrations of crashed coordinators, except while a branch needs them', async () => {
    const world = new World()
    await world.write(await world.open(world.home))
    await world.write(await world.open(world.home, 'after-decision'))
    await expect.poll(() => world.wallet.prepared.size).toBe(1)
    const waiting = await createCoordinator({
      deployment: 'shop',
      databases: [world.home, world.wallet].map((store) => new MemoryParticipant(store.name, store, { tables: {} })),
      recovery: false,
      graceMs: 60 * minute,
    })
    onTestFinished(() => waiting.close())
    world.pass(61 * minute)
    await waiting.recover()
    expect(registrationsIn(world.home)).toHaveLength(1)
    await world.write(await world.open(world.home))
    await (await world.open(world.home)).recover()
    expect(registrationsIn(world.home)).toEqual([expect.not.stringContaining(blockOf([...world.wallet.markers.keys()][0] as string))])
  })
})

describe('a coordinator', () => {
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
