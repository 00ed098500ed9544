/**
 * Tests transfers between PostgreSQL and MariaDB whose decisions are stored in an etcd cluster with three members,
 * while the coordinator or the etcd leader fails.
 */
import { spawn } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { headrace, onlyDocument, temporaryFolder } from '../../../../test/cli/headrace.ts'
import { leaderFaults } from '../../../../test/support/etcd-faults.ts'
import { refusingAddress } from '../../../../test/support/refusing-address.ts'
import { newDatabase } from '../../../../test/support/shared-servers.ts'
import { mysql } from '../../../entries/mysql.ts'
import { postgres } from '../../../entries/postgres.ts'
import { pause } from '../../../std/async/backoff.ts'
import { fieldOf } from '../../../std/errors/thrown-values.ts'
import { type EtcdCluster, etcdctl, serverMissing, startEtcd, startEtcdCluster } from '../../../../test/support/dev-servers/servers.ts'
import { createCoordinator } from '../coordinator/coordinator.ts'
import type { Coordinator, CoordinatorOptions } from '../coordinator-contract.ts'
import type { Doubt } from '../coordinator/in-doubt.ts'
import { etcdDecisions } from './decisions.ts'

const missing = serverMissing('etcd') ?? serverMissing('postgres') ?? serverMissing('mariadb')
const schema = `create table if not exists account (name varchar(40) primary key, balance bigint not null);
  create table if not exists entry (id varchar(40) primary key, amount bigint not null)`
const names = ['p', 'm']
/** The deployment name is random because XA transaction ids must be unique across the whole MariaDB server. */
const deployment = `e${randomBytes(4).toString('hex')}`

describe.skipIf(missing !== null)(`transactions with their decisions in etcd${missing === null ? '' : ` (${missing})`}`, () => {
  let cluster: EtcdCluster
  let urls: { readonly p: string; readonly m: string }
  let count = 0
  const handles = () => [postgres('p', { url: urls.p, schema }), mysql('m', { url: urls.m, schema })]

  beforeAll(async () => {
    cluster = await startEtcdCluster()
    urls = { p: await newDatabase('postgres'), m: await newDatabase('mariadb') }
    for (const handle of handles()) {
      const participant = await handle.connect()
      await participant.migrate()
      const branch = await participant.begin({ gid: `setup${deployment}_${handle.name}`, statementTimeoutMs: 20_000 })
      await branch.database.insertMany('account', [{ name: 'x', balance: 0 }])
      await branch.commit()
      await participant.close()
    }
  })
  afterAll(() => cluster.stop())

  async function coordinatorAt(url: string, options: Partial<CoordinatorOptions> = {}): Promise<Coordinator> {
    const log = etcdDecisions('quorum', { url })
    const coordinator = await createCoordinator({ deployment, databases: handles(), logs: [log], home: 'quorum', ...options })
    onTestFinished(() => coordinator.close().then(() => log.close()))
    return coordinator
  }

  const transfer = (coordinator: Coordinator, id: string): Promise<unknown> =>
    coordinator.transaction({}, (tx) => Promise.all(names.map((name) => tx.database(name).insertMany('entry', [{ id, amount: 1 }]))))

  /**
   * Waits until no transaction is in doubt and etcd stores no commit decision. Checks that both databases contain the
   * same transfers, and returns their ids.
   */
  async function settled(coordinator: Coordinator): Promise<Set<string>> {
    const { logs, prefix } = coordinator.deployment
    const left = async (): Promise<unknown[]> => {
      await coordinator.recover()
      const stored = (await logs.get('quorum')?.decisions(prefix, 10_000)) ?? []
      return [...(await coordinator.doubts()), ...stored.filter(({ verdict }) => verdict === 'commit')]
    }
    await expect.poll(left, { interval: 200 }).toEqual([])
    const idsIn = async (name: string): Promise<string[]> =>
      (await coordinator.deployment.participant(name).reader.sql<{ id: string }>`select id from entry`).map(({ id }) => id).sort()
    const ids = await idsIn('p')
    expect(await idsIn('m'), 'all or none').toEqual(ids)
    return new Set(ids)
  }

  /** Runs one transfer in a child process that is killed at the crash point `point`. Returns the id of the transfer. */
  async function killedAt(point: string): Promise<string> {
    const databases = [
      { name: 'p', engine: 'postgres', url: urls.p },
      { name: 'm', engine: 'mysql', url: urls.m },
    ]
    const spec = { mode: 'work', databases, home: 'quorum', etcdUrl: cluster.url, transfers: 1, from: ++count, limits: { deployment } }
    const child = spawn(
      process.execPath,
      [fileURLToPath(new URL('../../../../test/support/transaction/worker.mjs', import.meta.url)), JSON.stringify(spec)],
      {
        stdio: ['ignore', 'ignore', 'inherit'],
        env: { ...process.env, HEADRACE_CRASH_POINT: `transaction.${point}:1` },
      },
    )
    expect((await once(child, 'exit'))[1]).toBe('SIGKILL')
    return `t${spec.from}`
  }

  const points = [
    ['before-decision', false],
    ['after-decision', true],
    ['between-prepares', false],
    ['between-commits', true],
    ['before-forget', true],
  ] as const
  it.each(points)('are resolved by recovery when the coordinator is killed at %s', async (point, isCommitted) => {
    const id = await killedAt(point)
    const ids = await settled(await coordinatorAt(cluster.url, { graceMs: 0, forgetEveryMs: 10 }))
    expect(ids.has(id)).toBe(isCommitted)
  })

  it('are shown and resolved by headrace tx', async () => {
    const id = await killedAt('after-decision')
    const urlArgs = ['--url', `p=${urls.p}`, '--url', `m=${urls.m}`]
    const list = async (...args: string[]) => {
      const ended = await headrace(['tx', 'ls', ...args, '--deployment', deployment, '--json'])
      return { code: ended.code, ...onlyDocument<{ doubts: Doubt[] }>(ended) }
    }
    const folder = temporaryFolder()
    onTestFinished(() => folder.drop())
    const exporting = join(folder.path, 'databases.ts')
    writeFileSync(
      exporting,
      `import { etcdDecisions } from 'headrace/etcd'
      import { postgres } from 'headrace/postgres'
      export const p = postgres('p', { url: '${urls.p}' })
      export const quorum = etcdDecisions('quorum', { url: '${cluster.url}' })`,
    )
    const decided = { code: 1, doubts: [{ state: 'unfinished', home: 'quorum', verdict: 'commit' }] }
    expect(await list(exporting, '--url', `m=${urls.m}`)).toMatchObject(decided)
    expect(await list(...urlArgs, '--url', `quorum=etcd://${refusingAddress}`)).toMatchObject({ code: 3, away: [{ name: 'quorum' }] })
    const all = [...urlArgs, '--url', `quorum=${cluster.url}`]
    const listed = await list(...all)
    expect(listed).toMatchObject(decided)
    const resolve = (verdict: string) => headrace(['tx', 'resolve', listed.doubts[0]?.gid ?? '', verdict, ...all, '--yes'])
    expect((await resolve('abort')).stderr).toContain("decided 'commit'")
    expect((await resolve('commit')).code).toBe(0)
    expect(await settled(await coordinatorAt(cluster.url, { graceMs: 0 }))).toContain(id)
  })

  /**
   * Starts a transfer whose coordinator pauses after it has stored the commit decision, in an etcd log with the prefix
   * 'shop/'. The returned `exporting` is the path of a module that exports this log.
   */
  async function decidedUnderPrefix() {
    const log = etcdDecisions('quorum', { url: cluster.url, prefix: 'shop/', timeoutMs: 20_000 })
    const [decided, goesOn] = [Promise.withResolvers<string>(), Promise.withResolvers<void>()]
    const begin = log.beginDecision?.bind(log)
    log.beginDecision = async (gid) => {
      const commit = await begin?.(gid)
      return async (participants) => {
        await commit?.(participants)
        decided.resolve(gid)
        await goesOn.promise
      }
    }
    const own = `${deployment}${(++count).toString(36)}`
    const limits = { recovery: false, timeoutMs: 120_000, phase2WaitMs: 20_000 }
    const coordinator = await createCoordinator({ deployment: own, databases: handles(), logs: [log], home: 'quorum', ...limits })
    const transferring = transfer(coordinator, `t${count}`)
    const folder = temporaryFolder()
    onTestFinished(async () => {
      goesOn.resolve()
      await transferring
      await coordinator.close()
      await log.close()
      folder.drop()
    })
    const exporting = join(folder.path, 'databases.ts')
    writeFileSync(
      exporting,
      `import { etcdDecisions } from 'headrace/etcd'
      import { postgres } from 'headrace/postgres'
      export const p = postgres('p', { url: '${urls.p}' })
      export const quorum = etcdDecisions('quorum', { url: 'etcd://${refusingAddress}', prefix: 'shop/' })`,
    )
    return { gid: await decided.promise, own, exporting, urlArgs: ['--url', `m=${urls.m}`, '--url', `quorum=${cluster.url}`] }
  }

  it('are looked up under the prefix of the exported log when headrace tx gets another URL for that log', async () => {
    const { gid, exporting, urlArgs } = await decidedUnderPrefix()
    const output = await headrace(['tx', 'show', gid, exporting, ...urlArgs, '--json'])
    expect(onlyDocument(output)).toMatchObject({ state: 'unfinished', verdict: 'commit' })
    expect((await headrace(['tx', 'resolve', gid, 'abort', exporting, ...urlArgs, '--yes'])).stderr).toContain("decided 'commit'")
  })

  it('are neither listed nor rolled back by headrace tx with a log that their deployment has never used', async () => {
    const { gid, own, exporting, urlArgs } = await decidedUnderPrefix()
    const byUrls = ['--url', `p=${urls.p}`, ...urlArgs]
    for (const words of [
      ['resolve', gid, 'abort', ...byUrls, '--yes'],
      ['ls', exporting, ...urlArgs, '--prefix', 'other/', '--deployment', own],
    ])
      expect(await headrace(['tx', ...words])).toMatchObject({ code: 2, stderr: expect.stringContaining('has never used') })
    const output = await headrace(['tx', 'show', gid, ...byUrls, '--prefix', 'shop/', '--json'])
    expect(onlyDocument(output)).toMatchObject({ verdict: 'commit', branches: [{ state: 'prepared' }, { state: 'prepared' }] })
  })

  for (const [name, fault] of Object.entries(leaderFaults))
    it(`are atomic, and their callers receive correct results, while the etcd leader is ${name}`, async () => {
      // The grace period is short, so that each coordinator aborts transactions of the other coordinators while they wait for etcd.
      const limits = { graceMs: 300, recoveryIntervalMs: 200, transactionsMax: 3 }
      const coordinators = await Promise.all(cluster.members.map((member) => coordinatorAt(cluster.urlFrom(member), limits)))
      const isCommittedById = new Map<string, boolean>()
      const commits = coordinators.map(() => 0)
      let isRunning = true
      const callers = [...coordinators.entries(), ...coordinators.entries()].map(async ([index, coordinator]) => {
        for (; isRunning; await pause(5)) {
          const id = `t${++count}`
          const end = await transfer(coordinator, id).then(
            () => 'committed',
            (error: unknown) =>
              fieldOf(error, 'code') === 'transaction-unknown'
                ? coordinator.ended(String(fieldOf(fieldOf(error, 'details'), 'gid')))
                : 'aborted',
          )
          if (end !== 'unknown') isCommittedById.set(id, end === 'committed')
          if (end === 'committed') commits[index] = (commits[index] ?? 0) + 1
        }
      })
      const waitForProgress = async (): Promise<void> => {
        const before = [...commits]
        await expect.poll(() => Math.min(...commits.map((done, index) => done - (before[index] ?? 0)))).toBeGreaterThan(10)
      }
      try {
        await waitForProgress()
        const heal = await fault(cluster, await cluster.leader())
        await waitForProgress().finally(heal)
        await waitForProgress()
      } finally {
        isRunning = false
        await Promise.all(callers)
      }
      const ids = await settled(coordinators[0] as Coordinator)
      expect([...isCommittedById].filter(([id, isCommitted]) => ids.has(id) !== isCommitted)).toEqual([])
    })

  it('are refused when etcd is out of space, and leave no branch prepared', async () => {
    const full = await startEtcd({ args: ['--quota-backend-bytes', '262144'] })
    onTestFinished(() => full.stop())
    const limits = { recovery: false, phase2WaitMs: 20_000 }
    // `running` gets the out-of-space error from etcd during its commit. `starting` gets the error before its first prepare.
    const [running, starting] = [await coordinatorAt(full.url, limits), await coordinatorAt(full.url, limits)]
    await transfer(running, 'room')
    const fill = () => etcdctl(full, 'put', 'filler', 'x'.repeat(60_000)).catch((error: unknown) => fieldOf(error, 'stderr'))
    await expect.poll(fill).toMatch(/space exceeded/)
    for (const coordinator of [running, starting]) {
      await expect(transfer(coordinator, 'full')).rejects.toMatchObject({
        code: 'engine-refused',
        message: expect.stringMatching(/Compact/),
      })
      expect(await coordinator.doubts()).toEqual([])
    }
  })
})
