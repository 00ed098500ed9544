import { afterAll, beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { refusingAddress } from '../../../../test/support/refusing-address.ts'
import { type InterceptedRequest, type RequestProxy, startRequestProxy } from '../../../../test/support/connections/etcd/request-proxy.ts'
import { memory } from '../../../entries/memory.ts'
import { detach } from '../../../std/async/detach.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { etcdctl, type Server, serverMissing, startEtcd } from '../../../../test/support/dev-servers/servers.ts'
import { createCoordinator } from '../coordinator/coordinator.ts'
import type { Transaction } from '../coordinator-contract.ts'
import { type EtcdDecisions, etcdDecisions } from './decisions.ts'

const missing = serverMissing('etcd')

async function yearAgo<T>(work: () => Promise<T>): Promise<T> {
  const clock = vi.spyOn(Date, 'now').mockReturnValue(Date.now() - 365 * 86_400_000)
  return work().finally(() => clock.mockRestore())
}

/**
 * Intercepts the request that contains `text`, and every retry of that request. After `release`, the next retry reaches
 * the server. `deliver` forwards the first intercepted request.
 */
async function hold(relay: RequestProxy, text: string): Promise<{ deliver(): Promise<void>; release(): void }> {
  const first = await relay.intercept(text)
  const all: InterceptedRequest[] = []
  const keep = async (caught: InterceptedRequest): Promise<void> => {
    all.push(caught)
    return keep(await relay.intercept(text))
  }
  detach(keep(first))
  return {
    deliver: first.deliver,
    release() {
      detach(relay.intercept('a text that no request has'))
      for (const caught of all) caught.cut()
    },
  }
}

describe.skipIf(missing !== null)(`decisions on etcd${missing === null ? '' : ` (${missing})`}`, () => {
  let server: Server
  beforeAll(async () => {
    server = await startEtcd()
  })
  afterAll(() => server.stop())

  function open(name: string, url = server.url): EtcdDecisions {
    const log = etcdDecisions(name, { url, timeoutMs: 20_000 })
    onTestFinished(() => log.close())
    return log
  }
  const begun = async (log: EtcdDecisions, gid: string) => {
    const commit = await log.beginDecision?.(gid)
    return () => commit?.(['a', 'b']) ?? Promise.reject(new Error('it begins no decision'))
  }
  const gidsOf = async (log: EtcdDecisions, prefix = '', limit = 1_000) => (await log.decisions(prefix, limit)).map(({ gid }) => gid)

  it('are determined by the first writer', async () => {
    const [coordinator, recovery] = [open('first'), open('first')]
    await (await begun(coordinator, 'x_1'))()
    expect(await recovery.decideAbort('x_1', ['a'])).toMatchObject({ gid: 'x_1', verdict: 'commit', participants: ['a', 'b'] })
    expect(await recovery.decideAbort('x_2', ['a'])).toMatchObject({ verdict: 'abort' })
    await expect((await begun(coordinator, 'x_2'))()).rejects.toMatchObject({ code: 'transaction-aborted' })
    expect(await coordinator.decision('x_2')).toMatchObject({ verdict: 'abort' })
    expect(await coordinator.decision('x_3')).toBe(null)
  })

  it('are listed by prefix, oldest first, and any number of them can be deleted in one call', async () => {
    const log = open('listed')
    for (const gid of ['x_2', 'y_1', 'x_1', 'x_3']) await log.decideAbort(gid, [])
    expect(await gidsOf(log, 'x_', 2)).toEqual(['x_2', 'x_1'])
    expect(await gidsOf(open('list'))).toEqual([])
    await log.forget(Array.from({ length: 300 }, (_, number) => `x_${299 - number}`))
    expect(await gidsOf(log)).toEqual(['y_1'])
  })

  it('record whether a deployment has ever begun a decision, even if none of its decisions is stored', async () => {
    const [log, other] = [open('used'), open('used')]
    await log.decideAbort('shop_n_abcdefgh_abcdef_1', [])
    expect(await other.wasUsedBy('shop')).toBe(false)
    await begun(log, 'shop_n_abcdefgh_abcdef_2')
    expect([await other.wasUsedBy('shop'), await other.wasUsedBy('sho'), await open('unused').wasUsedBy('shop')]).toEqual([
      true,
      false,
      false,
    ])
  })

  it('commit once when the response is lost', async () => {
    const relay = await startRequestProxy(server.port)
    const commit = await begun(open('lost', relay.url), 'x_1')
    const [catching, committing] = [relay.intercept('x_1'), commit()]
    const caught = await catching
    await caught.deliver()
    caught.cut()
    await expect(committing).resolves.toBeUndefined()
  })

  it('are reported as unknown when the request was sent but no response arrived', async () => {
    const relay = await startRequestProxy(server.port)
    const log = open('unknown', relay.url)
    const commit = await begun(log, 'x_1')
    const [catching, committing] = [relay.intercept('x_1'), commit().catch((error: unknown) => error)]
    await catching
    await log.close()
    expect(await committing).toMatchObject({ code: 'transaction-unknown', details: { gid: 'x_1' } })
  })

  it('are not recreated by a request that arrives after they were deleted', async () => {
    const relay = await startRequestProxy(server.port)
    const [log, other] = [open('late', relay.url), open('late')]
    const [commit, commitOfOther] = [await begun(log, 'x_1'), await begun(other, 'x_2')]
    const [catching, committing] = [relay.intercept('x_1'), commit()]
    const caught = await catching
    caught.cut()
    await committing
    await log.forget(['x_1'])
    await caught.deliver()
    await commitOfOther()
    expect(await gidsOf(log)).toEqual(['x_2'])
  })

  it('are not recreated by a retried request after another client, which has written nothing, deleted them', async () => {
    const relay = await startRequestProxy(server.port)
    const [log, other] = [open('repeated', relay.url), open('repeated')]
    const commit = await begun(log, 'x_1')
    const [holding, committing] = [hold(relay, '"commit"'), commit().catch((error: unknown) => error)]
    const held = await holding
    await held.deliver()
    await other.forget(['x_1'])
    held.release()
    expect(await committing).toMatchObject({ code: 'transaction-unknown' })
    expect(await gidsOf(other)).toEqual([])
  })

  it('refuse a late commit from a dead coordinator, even after the abort decision was deleted', async () => {
    const relay = await startRequestProxy(server.port)
    const [dead, recovery, next] = [open('dead', relay.url), open('dead'), open('dead')]
    const commit = await begun(dead, 'x_1')
    const [catching, committing] = [relay.intercept('"commit"'), commit().catch(() => {})]
    const caught = await catching
    await dead.close()
    await committing
    await recovery.decideAbort('x_1', [])
    await next.forget(['x_1'])
    await caught.deliver()
    expect(await gidsOf(next)).toEqual([])
  })

  it('cause no retries in other processes when they are deleted by the client that received their responses', async () => {
    const log = open('plain')
    await (await begun(log, 'x_1'))()
    await begun(log, 'x_2')
    await log.forget(['x_1', 'x_2'])
    expect(await etcdctl(server, 'get', 'headrace/decision/plain/repeats')).toBe('')
  })

  it('to abort never expire, and deleting one does not disturb a commit in progress', async () => {
    const [coordinator, recovery] = [open('old'), open('old')]
    const commit = await begun(coordinator, 'x_1')
    await yearAgo(() => Promise.all(['x_2', 'y_1'].map((gid) => recovery.decideAbort(gid, []))))
    await gidsOf(recovery)
    await recovery.forget(['x_2'])
    expect(await gidsOf(recovery)).toEqual(['y_1'])
    await commit()
  })

  describe('that the recovery of another process completes and deletes', () => {
    /**
     * Sets up a coordinator that deletes no decisions itself. The recovery of another process has already deleted one
     * of its decisions, and has thereby marked the coordinator as retired.
     */
    async function world(name: string, url: string) {
      const [log, logOfOther] = [open(name, url), open(name)]
      const handles = ['a', 'b'].map((each) => memory(each, { tables: { item: { key: 'id' } }, canDecide: false }))
      const databases = await Promise.all(handles.map((handle) => handle.connect()))
      const shared = { deployment: 'shop', databases, home: name, recovery: false, timeoutMs: 60_000, settleWaitMs: 20_000 }
      const coordinator = await createCoordinator({ ...shared, logs: [log], forgetEveryMs: 60_000 })
      const other = await createCoordinator({ ...shared, logs: [logOfOther], graceMs: 0, forgetEveryMs: 10 })
      onTestFinished(async () => {
        await Promise.all([coordinator.close(), other.close()])
        await Promise.all(databases.map((database) => database.close()))
      })
      let runs = 0
      const run = () =>
        coordinator.transaction({}, (tx) => {
          const id = ++runs
          return Promise.all(['a', 'b'].map((each) => tx.database(each).insertMany('item', [{ id }])))
        })
      const commits = async () => (await logOfOther.decisions('', 100)).filter(({ verdict }) => verdict === 'commit')
      const recovered = () => other.recover().then(() => expect.poll(commits).toEqual([]))
      const rows = () => Promise.all(databases.map(async ({ reader }) => (await reader.selectIn('item', 'id', [1, 2, 3])).length))
      await run()
      const decideAbort = logOfOther.decideAbort.bind(logOfOther)
      vi.spyOn(logOfOther, 'decideAbort').mockImplementationOnce((...args) => yearAgo(() => decideAbort(...args)))
      await recovered()
      return { log, logOfOther, other, run, commits, recovered, rows }
    }

    it('commit once when the response is lost, however long ago their coordinator was marked as retired', async () => {
      const { log, logOfOther, run, recovered, rows } = await world('twice', server.url)
      await logOfOther.forget(['shop_1'])
      await gidsOf(log)
      const begin = log.beginDecision?.bind(log)
      vi.spyOn(log as Required<EtcdDecisions>, 'beginDecision').mockImplementationOnce(async (gid) => {
        const commit = await begin?.(gid)
        return async (participants) => {
          await commit?.(participants)
          await recovered()
          throw new HeadraceError('transaction-unknown', 'The answer is lost.')
        }
      })
      await expect(run()).rejects.toMatchObject({ code: 'transaction-unknown' })
      expect(await rows()).toEqual([2, 2])
    })

    it('are not recreated when their coordinator retries its request', async () => {
      const relay = await startRequestProxy(server.port)
      const { log, other, run, commits, recovered, rows } = await world('again', relay.url)
      await gidsOf(log)
      const [holding, running] = [hold(relay, '"commit"'), run().catch((error: unknown) => error)]
      const held = await holding
      await held.deliver()
      await recovered()
      held.release()
      expect(await running).toMatchObject({ code: 'transaction-unknown' })
      expect(await commits()).toEqual([])
      expect(await rows()).toEqual([2, 2])
      await expect.poll(() => other.doubts()).toEqual([])
    })
  })

  describe('used by a coordinator', () => {
    async function world(url: string) {
      const log = open('quorum', url)
      const databases = ['a', 'b'].map((name) => memory(name, { tables: { item: { key: 'id' } }, canDecide: false }))
      const coordinator = await createCoordinator({ deployment: 'shop', databases, logs: [log], home: 'quorum', retriesMax: 1 })
      onTestFinished(() => coordinator.close())
      const write = async (tx: Pick<Transaction, 'database' | 'explain'>, ...names: string[]) => {
        for (const name of names) await tx.database(name).insertMany('item', [{ id: 1 }])
        return tx.explain().protocol
      }
      const rows = () =>
        Promise.all(
          ['a', 'b'].map(async (name) => (await coordinator.deployment.participant(name).reader.selectIn('item', 'id', [1])).length),
        )
      return { log, coordinator, write, rows }
    }

    it('commit a transaction whose databases cannot store decisions, and are deleted afterwards', async () => {
      const { log, coordinator, write, rows } = await world(server.url)
      const forget = vi.spyOn(log, 'forget')
      expect(await coordinator.transaction({}, (tx) => write(tx, 'a', 'b'))).toBe('two-phase')
      expect(await rows()).toEqual([1, 1])
      await expect.poll(() => forget.mock.calls.length).toBe(1)
      await expect.poll(() => gidsOf(log, 'shop_')).toEqual([])
    })

    it('cause a full rollback while etcd is unavailable, but are not needed if only one database is written', async () => {
      const { coordinator, write, rows } = await world(`etcd://${refusingAddress}`)
      await expect(coordinator.transaction({}, (tx) => write(tx, 'a', 'b'))).rejects.toMatchObject({ code: 'engine-unavailable' })
      expect(await rows()).toEqual([0, 0])
      expect(await coordinator.transaction({}, (tx) => write(tx, 'a'))).toBe('one-phase')
      expect(await rows()).toEqual([1, 0])
    })

    it('refuse a commit with a decide function', async () => {
      const { coordinator, write, rows } = await world(server.url)
      const tx = await coordinator.begin()
      await write(tx, 'a', 'b')
      await expect(tx.commit({ decide: async () => {} })).rejects.toThrow(/without decide/)
      expect(await rows()).toEqual([0, 0])
    })
  })
})
