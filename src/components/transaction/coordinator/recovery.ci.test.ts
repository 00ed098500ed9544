import { afterEach, describe, expect, it } from 'vitest'
import type { Database } from '../../../databases/contract.ts'
import { listen } from '../../../std/diagnostics.ts'
import { type MemoryCall, type MemoryFault, MemoryParticipant, MemoryStore } from '../../../entries/memory.ts'
import { parseGid } from './global-transaction-id.ts'
import { createCoordinator } from './coordinator.ts'
import type { Coordinator, CoordinatorOptions } from '../coordinator-contract.ts'
import { listDoubts, resolveDoubt, showDoubt } from './in-doubt.ts'
import { openDeployment } from './deployment-databases.ts'

const names = ['a', 'b', 'c'] as const
const open: Coordinator[] = []
afterEach(async () => {
  await Promise.all(open.splice(0).map((each) => each.close()))
})

interface Node {
  readonly coordinator: Coordinator
  readonly clients: MemoryParticipant[]
  kill(): void
}

/** A deployment with in-memory databases, which any number of simulated processes can share. */
class Deployment {
  readonly stores: readonly MemoryStore[] = names.map((name) => new MemoryStore(name, { t: { key: 'id', rows: [{ id: 'x', n: 10 }] } }))

  clients(fault: (name: string, call: MemoryCall) => MemoryFault | null = () => null): MemoryParticipant[] {
    return this.stores.map((store) => new MemoryParticipant(store.name, store, { tables: {}, fault: (call) => fault(store.name, call) }))
  }

  async node(options: Partial<CoordinatorOptions> = {}, fault?: (name: string, call: MemoryCall) => MemoryFault | null): Promise<Node> {
    const clients = this.clients(fault)
    const coordinator = await createCoordinator({
      deployment: 'test',
      databases: clients,
      recovery: false,
      graceMs: 0,
      retriesMax: 0,
      forgetEveryMs: 1,
      closeTimeoutMs: 0,
      settleWaitMs: 20,
      phase2WaitMs: 20,
      finishMaxMs: 20,
      ...options,
    })
    open.push(coordinator)
    return {
      coordinator,
      clients,
      kill: () => {
        for (const each of clients) each.kill()
      },
    }
  }

  get values(): unknown[] {
    return this.stores.map((store) => store.rows('t')[0]?.['n'])
  }

  get prepared(): string[] {
    return this.stores.flatMap((store) => [...store.prepared.keys()].map(() => store.name))
  }

  /**
   * Runs a transaction in a simulated process, and kills that process at its n-th database call of the given kind.
   * `visit` is n. The process loses all of its connections.
   */
  async die(call: MemoryCall, visit: number): Promise<void> {
    let visits = 0
    const ref: { node?: Node } = {}
    ref.node = await this.node({}, (_, which) => {
      if (which === call) visits += 1
      if (which === call && visits === visit) ref.node?.kill()
      return null
    })
    await ref.node.coordinator.transaction({}, take).catch(() => undefined)
    ref.node.kill()
    open.splice(open.indexOf(ref.node.coordinator), 1)
    await ref.node.coordinator.close()
  }
}

async function take(tx: { database(name: string): Database }): Promise<void> {
  await Promise.all(names.map((name) => tx.database(name).addMany('t', 'id', [{ id: 'x', n: -1 }])))
}

describe('recovery', () => {
  it('commits or rolls back all branches of a process that died at any of its calls', async () => {
    for (const call of ['prepare', 'commit', 'commitPrepared'] as const) {
      for (const visit of [1, 2]) {
        const deployment = new Deployment()
        await deployment.die(call, visit)
        const { coordinator } = await deployment.node()
        await coordinator.recover()
        expect(deployment.prepared, `${call} ${visit}`).toEqual([])
        expect(new Set(deployment.values).size, `${call} ${visit}: ${deployment.values.join(' ')}`).toBe(1)
        expect(await coordinator.doubts()).toEqual([])
      }
    }
  })

  it('continues the work of another recovery process that died', async () => {
    for (const call of ['prepared', 'decision', 'decideAbort', 'rollbackPrepared'] as const) {
      for (const visit of [1, 2]) {
        const deployment = new Deployment()
        await deployment.die('prepare', 2)
        let visits = 0
        const ref: { node?: Node } = {}
        ref.node = await deployment.node({}, (_, which) => {
          if (which === call) visits += 1
          if (which === call && visits === visit) ref.node?.kill()
          return null
        })
        await ref.node.coordinator.recover()
        const { coordinator } = await deployment.node()
        await coordinator.recover()
        expect(deployment.prepared, `${call} ${visit}`).toEqual([])
        expect(deployment.values).toEqual([10, 10, 10])
      }
    }
  })

  it('aborts a live transaction of another coordinator if it decides first, and that coordinator retries', async () => {
    const deployment = new Deployment()
    const other = await deployment.node()
    let meddle = true
    const { coordinator } = await deployment.node({ retriesMax: 1, retryBaseMs: 1 })
    const events: (string | null)[] = []
    const stop = listen('headrace:transaction', ({ code, end }) => events.push(code ?? end))
    const home = deployment.stores[0] as MemoryStore
    const { beginCommit } = home
    const recovering: Promise<unknown>[] = []
    home.beginCommit = (session, decision) => {
      // All branches are prepared, and the commit decision is about to be stored. Another process stores an abort decision first.
      if (meddle) {
        meddle = false
        home.decideAbort(session.gid, ['b', 'c'])
        recovering.push(other.coordinator.recover())
      }
      beginCommit.call(home, session, decision)
    }
    await coordinator.transaction({}, take)
    await Promise.all(recovering)
    stop()
    expect(events).toEqual(['transaction-aborted', 'committed'])
    expect(deployment.values).toEqual([9, 9, 9])
  })

  it('does not touch running transactions of its own coordinator or of other deployments', async () => {
    const deployment = new Deployment()
    const { coordinator } = await deployment.node()
    const otherDeployment = await deployment.node({ deployment: 'test2' })
    const reports: unknown[] = []
    const commits = deployment.stores[0] as MemoryStore
    const { beginCommit } = commits
    const passes: Promise<unknown>[] = []
    commits.beginCommit = (session, decision) => {
      passes.push(coordinator.recover().then((report) => reports.push(report)))
      beginCommit.call(commits, session, decision)
    }
    await coordinator.transaction({}, take)
    await otherDeployment.coordinator.transaction({}, take)
    await Promise.all(passes)
    expect(reports).toHaveLength(2)
    for (const report of reports) expect(report).toMatchObject({ resolved: [], heuristics: [], waiting: [] })
    expect(deployment.values).toEqual([8, 8, 8])
  })

  it('waits for graceMs before it resolves the branches of another coordinator', async () => {
    const deployment = new Deployment()
    await deployment.die('prepare', 2)
    let now = 0
    const clock = { now: () => now, pause: (ms: number) => new Promise<void>((resolve) => setTimeout(resolve, Math.min(ms, 5))) }
    const { coordinator } = await deployment.node({ graceMs: 1_000, clock })
    const first = await coordinator.recover()
    expect(first.waiting.length).toBeGreaterThan(0)
    now = 999
    expect(await coordinator.recover()).toMatchObject({ oldestMs: 999, resolved: [] })
    now = 1_000
    expect((await coordinator.recover()).waiting).toEqual([])
    expect(deployment.prepared).toEqual([])
  })

  it('waits while home is unavailable, and resolves the transaction when home is available again', async () => {
    const deployment = new Deployment()
    await deployment.die('commit', 1)
    const home = deployment.stores[0] as MemoryStore
    home.crash()
    const { coordinator } = await deployment.node()
    const report = await coordinator.recover()
    expect(report.waiting).toHaveLength(1)
    expect(report.away).toHaveProperty('a')
    expect(await coordinator.doubts()).toEqual([expect.objectContaining({ state: 'away', home: 'a' })])
    home.restart()
    await coordinator.recover()
    expect(deployment.prepared).toEqual([])
    expect(deployment.values).toEqual([10, 10, 10])
  })

  it('runs automatically, and resolves the remaining branches soon after their databases are available again', async () => {
    const deployment = new Deployment()
    await deployment.die('commit', 1)
    deployment.stores[1]?.crash()
    await deployment.node({ recovery: true, recoveryIntervalMs: 20, finishBaseMs: 1 })
    await expect.poll(() => deployment.prepared).toEqual(['b'])
    deployment.stores[1]?.restart()
    await expect.poll(() => deployment.prepared).toEqual([])
    expect(deployment.values).toEqual([10, 10, 10])
  })

  it('deletes confirmed decisions of dead coordinators, but retains an abort because a commit may arrive late', async () => {
    const deployment = new Deployment()
    const home = deployment.stores[0] as MemoryStore
    const { coordinator } = await deployment.node()
    await deployment.die('prepare', 2)
    await coordinator.recover()
    await deployment.die('commitPrepared', 1)
    await coordinator.recover()
    await coordinator.recover()
    const decisions = () => [...home.decisions.values()].filter(({ gid }) => parseGid(gid) !== null)
    await expect.poll(() => decisions().map(({ verdict }) => verdict)).toEqual(['abort', 'abort'])
    // One of the two records is the transaction's abort decision. The other record marks a coordinator incarnation as retired.
    expect([...home.decisions.keys()].filter((gid) => gid.endsWith('_0'))).toHaveLength(1)
    expect(deployment.stores[1]?.markers.size).toBeLessThanOrEqual(1)
    const knowing = await deployment.node({ isRetired: () => true })
    await knowing.coordinator.recover()
    await expect.poll(() => decisions().filter(({ gid }) => !gid.endsWith('_0'))).toEqual([])
  })

  it('reports a branch whose home is not connected to this coordinator, and does not resolve it', async () => {
    const deployment = new Deployment()
    await deployment.die('commitPrepared', 1)
    const before = deployment.prepared
    expect(before.length).toBeGreaterThan(0)
    const some = await createCoordinator({ deployment: 'test', databases: deployment.clients().slice(1), recovery: false, graceMs: 0 })
    open.push(some)
    const report = await some.recover()
    expect(report.homeless.length).toBe(1)
    expect(deployment.prepared).toEqual(before)
    expect(await some.doubts()).toEqual([expect.objectContaining({ state: 'home-unknown', home: null })])
    const whole = await deployment.node()
    await whole.coordinator.recover()
    expect(deployment.values).toEqual([9, 9, 9])
  })
})

describe('the loss of home', () => {
  /**
   * Sets up a transaction that is committed in database `b` and still prepared in database `c`. Database `a`, which
   * stored the commit decision, is permanently lost.
   */
  const half = async (): Promise<{ deployment: Deployment; left: MemoryParticipant[]; gid: string }> => {
    const deployment = new Deployment()
    await deployment.die('commitPrepared', 2)
    expect(deployment.prepared).toEqual(['c'])
    const [gid = ''] = (deployment.stores[2] as MemoryStore).prepared.keys()
    return { deployment, left: deployment.clients().slice(1), gid }
  }

  it('still shows a committed branch, and an operator cannot roll back the other branches', async () => {
    const { deployment, left, gid } = await half()
    const opened = await openDeployment({ deployment: 'test', databases: left })
    expect(await showDoubt(opened, gid)).toMatchObject({
      verdict: 'commit',
      branches: expect.arrayContaining([
        expect.objectContaining({ participant: 'b', state: 'committed' }),
        expect.objectContaining({ participant: 'c', state: 'prepared' }),
      ]),
    })
    await expect(resolveDoubt(opened, gid, 'abort')).rejects.toThrow(/b committed it/)
    await resolveDoubt(opened, gid, 'commit')
    expect(deployment.values).toEqual([9, 9, 9])
  })

  it('does not stop recovery, which uses the markers of the other databases as proof of the commit', async () => {
    const { deployment, left, gid } = await half()
    const some = await createCoordinator({ deployment: 'test', databases: left, recovery: false, graceMs: 0 })
    open.push(some)
    expect((await some.recover()).resolved).toEqual([{ gid, participant: 'c', end: 'committed' }])
    expect(deployment.values).toEqual([9, 9, 9])
  })

  it('does not cause a rollback of a partly committed transaction when home returns without its decisions', async () => {
    const { deployment, gid } = await half()
    ;(deployment.stores[0] as MemoryStore).decisions.clear()
    const { coordinator } = await deployment.node()
    await expect(coordinator.resolveDoubt(gid, 'abort')).rejects.toThrow(/committed it/)
    await coordinator.recover()
    expect(deployment.values).toEqual([9, 9, 9])
  })

  it('lets an operator roll back only after every database has confirmed that it did not commit', async () => {
    const { deployment, left, gid } = await half()
    ;(deployment.stores[1] as MemoryStore).crash()
    const opened = await openDeployment({ deployment: 'test', databases: left })
    await expect(resolveDoubt(opened, gid, 'abort')).rejects.toThrow(/no response from b/)
  })
})

describe('resolving a branch manually', () => {
  it('against a commit decision is detected, and is reported until an operator clears the entry', async () => {
    const deployment = new Deployment()
    await deployment.die('commitPrepared', 1)
    const [gid] = [...(deployment.stores[1] as MemoryStore).prepared.keys()]
    const session = deployment.stores[1]?.prepared.get(gid as string)?.session
    if (session !== undefined) deployment.stores[1]?.end(session)
    const { coordinator } = await deployment.node()
    for (let pass = 0; pass < 3; pass += 1) {
      expect((await coordinator.recover()).heuristics).toEqual([{ gid, participant: 'b' }])
    }
    expect(deployment.values).toEqual([9, 10, 9])
    // Another process finds the same inconsistency, using only the data in the databases.
    const opened = await openDeployment({ deployment: 'test', databases: deployment.clients() })
    expect(await listDoubts(opened)).toEqual([
      expect.objectContaining({
        gid,
        state: 'heuristic',
        home: 'a',
        decision: expect.objectContaining({ verdict: 'commit' }),
        branches: expect.arrayContaining([expect.objectContaining({ participant: 'b', state: 'gone' })]),
      }),
    ])
    await expect(resolveDoubt(opened, gid as string, 'abort')).rejects.toThrow("decided 'commit'")
    await resolveDoubt(opened, gid as string, 'forget')
    expect(await showDoubt(opened, gid as string)).toBeNull()
    expect((await coordinator.recover()).heuristics).toEqual([])
  })

  it('leaves an entry that cannot be cleared while another branch is prepared, which would then be rolled back', async () => {
    const deployment = new Deployment()
    await deployment.die('commitPrepared', 1)
    const [ended, left] = deployment.stores.slice(1) as [MemoryStore, MemoryStore]
    const [gid = ''] = ended.prepared.keys()
    const session = ended.prepared.get(gid)?.session
    if (session !== undefined) ended.end(session)
    const opened = await openDeployment({ deployment: 'test', databases: deployment.clients() })
    expect(await showDoubt(opened, gid)).toMatchObject({ state: 'heuristic' })
    await expect(resolveDoubt(opened, gid, 'forget')).rejects.toThrow(`not ended in ${left.name} (prepared)`)
    await resolveDoubt(opened, gid, 'commit')
    expect(left.rows('t')[0]?.['n']).toBe(9)
    await resolveDoubt(opened, gid, 'forget')
    expect(await showDoubt(opened, gid)).toBeNull()
  })

  it('against an abort decision is also detected', async () => {
    const deployment = new Deployment()
    await deployment.die('prepare', 2)
    const store = deployment.stores.find((each) => each.prepared.size > 0) as MemoryStore
    const [gid = ''] = store.prepared.keys()
    store.endPrepared(gid, 'committed')
    ;(deployment.stores[0] as MemoryStore).decideAbort(gid, [store.name])
    const { coordinator } = await deployment.node()
    expect((await coordinator.recover()).heuristics).toEqual([{ gid, participant: store.name }])
    expect(await coordinator.doubts()).toEqual([expect.objectContaining({ gid, state: 'heuristic' })])
  })

  it('is refused if home responds with an error, because home may still commit', async () => {
    const deployment = new Deployment()
    await deployment.die('commit', 1)
    const { coordinator } = await deployment.node({}, (_, call) => (call === 'decideAbort' ? 'refused' : null))
    const [gid = ''] = (deployment.stores[1] as MemoryStore).prepared.keys()
    await expect(coordinator.resolveDoubt(gid, 'abort')).rejects.toMatchObject({ code: 'sql-busy' })
    expect(deployment.prepared).toEqual(['b', 'c'])
  })

  it('is required when home is permanently lost, because recovery does not decide by itself', async () => {
    const deployment = new Deployment()
    await deployment.die('commitPrepared', 1)
    const home = deployment.stores[0] as MemoryStore
    const { coordinator } = await deployment.node()
    const [gid = ''] = (deployment.stores[1] as MemoryStore).prepared.keys()
    home.crash()
    await coordinator.recover()
    expect(deployment.prepared.length).toBeGreaterThan(0)
    await coordinator.resolveDoubt(gid, 'commit')
    expect(deployment.prepared).toEqual([])
    expect(deployment.values.slice(1)).toEqual([9, 9])
    await expect(coordinator.resolveDoubt('test_n_aaaaaaaa_nohome_1', 'abort')).rejects.toThrow('not in doubt')
  })
})
