/** Runs recovery with another etcd log than the log that a transaction used. */
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { captureWarnings } from '../../../../test/support/warnings.ts'
import type { DecisionLog } from '../../../databases/participant-contract.ts'
import { etcdctl, type Server, serverMissing, startEtcd } from '../../../../test/support/dev-servers/servers.ts'
import { memory } from '../../../entries/memory.ts'
import { createCoordinator } from '../coordinator/coordinator.ts'
import { homeTag, parseGid, registeredHomeTag } from '../coordinator/global-transaction-id.ts'
import { acceptedVerdicts } from '../coordinator/inspect.ts'
import { registrationKeyOf } from '../coordinator/registrations.ts'
import { etcdDecisions } from './decisions.ts'

const missing = serverMissing('etcd')
const names = ['a', 'b']
/** The gids of a crashed coordinator of this version, and of version 0.4.0. */
const gids = { current: `shop_n_crashed1_${registeredHomeTag('quorum')}_1`, released: `shop_n_crashed1_${homeTag('quorum')}_1` }

describe.skipIf(missing !== null)(`recovery with a log in etcd${missing === null ? '' : ` (${missing})`}`, () => {
  let server: Server
  let worlds = 0
  beforeAll(async () => {
    server = await startEtcd()
  })
  afterAll(() => server.stop())

  async function world() {
    const root = `world-${++worlds}/`
    const databases = await Promise.all(names.map((name) => memory(name, { tables: { item: { key: 'id' } }, canDecide: false }).connect()))
    onTestFinished(async () => void (await Promise.all(databases.map((database) => database.close()))))
    const open = async (prefix: string) => {
      const log = etcdDecisions('quorum', { url: server.url, prefix: root + prefix, timeoutMs: 20_000 })
      const coordinator = await createCoordinator({
        deployment: 'shop',
        databases,
        logs: [log],
        home: 'quorum',
        recovery: false,
        graceMs: 0,
      })
      onTestFinished(() => coordinator.close().then(() => log.close()))
      const write = (id: number): Promise<string> =>
        coordinator.transaction({}, async (tx) => {
          for (const name of names) await tx.database(name).insertMany('item', [{ id }])
          return tx.gid
        })
      return { log, coordinator, write }
    }
    /** Leaves both branches of row 1 prepared, as a coordinator does that dies before or after its decision. */
    const crash = async (log: DecisionLog, gid: string, isDecided: boolean): Promise<void> => {
      if (gid === gids.current) await log.decideAbort(registrationKeyOf(gid), names)
      const commit = await log.beginDecision?.(gid)
      // The retirement record stands for the decisions that a released coordinator leaves behind.
      if (gid === gids.released) await log.decideAbort(gid.replace(/1$/, '0'), [])
      for (const database of databases) {
        const branch = await database.begin({ gid, statementTimeoutMs: 20_000 })
        await branch.database.insertMany('item', [{ id: 1 }])
        await branch.prepare()
      }
      if (isDecided) await commit?.(names)
    }
    const rows = (id: number) => Promise.all(databases.map(async ({ reader }) => (await reader.selectIn('item', 'id', [id])).length))
    return { root, databases, open, crash, rows }
  }

  describe.each(Object.entries(gids))('for a branch of a %s coordinator', (_, gid) => {
    it.each(['empty', 'used by another coordinator'])('stops if the prefix is wrong and %s', async (state) => {
      const [{ open, crash, rows }, warnings] = [await world(), captureWarnings(/HEADRACE_WRONG_LOG/)]
      const [right, wrong] = [await open('right/'), await open('wrong/')]
      await crash(right.log, gid, true)
      if (state !== 'empty') await wrong.write(2)

      await wrong.coordinator.recover()
      const report = await wrong.coordinator.recover()
      expect(report).toMatchObject({ resolved: [], waiting: [gid], away: { quorum: { code: 'decision-log-differs' } } })
      expect(warnings).toEqual([expect.stringMatching(/prefix is wrong/)])
      const doubts = await wrong.coordinator.doubts()
      expect(doubts).toMatchObject([{ gid, state: 'home-unknown', message: warnings[0] }])
      expect(doubts.flatMap(acceptedVerdicts)).toEqual([])
      for (const verdict of ['abort', 'commit'] as const)
        await expect(wrong.coordinator.resolveDoubt(gid, verdict)).rejects.toMatchObject({ code: 'decision-log-differs' })

      await right.coordinator.recover()
      expect(await rows(1)).toEqual([1, 1])
    })

    it('rolls back an undecided transaction in the right log', async () => {
      const { open, crash } = await world()
      await crash((await open('right/')).log, gid, false)
      expect((await (await open('right/')).coordinator.recover()).resolved).toMatchObject(names.map(() => ({ gid, end: 'aborted' })))
    })
  })

  it('stops at the branch of a released coordinator under a wrong prefix that another released coordinator has used', async () => {
    const [{ open, crash, rows }] = [await world(), captureWarnings(/HEADRACE_WRONG_LOG/)]
    const [right, wrong] = [await open('right/'), await open('wrong/')]
    await crash(right.log, gids.released, true)
    await (await wrong.log.beginDecision?.(gids.released.replace('crashed1', 'stranger')))?.([])
    expect(await wrong.coordinator.recover()).toMatchObject({ resolved: [], waiting: [gids.released] })
    await right.coordinator.recover()
    expect(await rows(1)).toEqual([1, 1])
  })

  it('stops if etcd was emptied, and a running coordinator then commits nothing', async () => {
    const [{ root, open, crash, rows }] = [await world(), captureWarnings(/HEADRACE_WRONG_LOG/)]
    const { log, coordinator, write } = await open('right/')
    await write(2)
    await crash(log, gids.current, true)
    await etcdctl(server, 'del', '--prefix', root)
    await expect(write(3)).rejects.toMatchObject({ code: 'decision-log-differs' })
    expect(await coordinator.recover()).toMatchObject({ resolved: [], waiting: [gids.current] })
    await (await open('right/')).write(3)
    expect(await rows(3)).toEqual([1, 1])
  })

  it('never lets a released coordinator decide a new transaction, because it does not know the tag of the gid', async () => {
    const { write } = await (await world()).open('right/')
    expect(parseGid(await write(1))?.home).not.toBe(homeTag('quorum'))
  })
})
