/** Tests a home in PostgreSQL that decides for another database. That database is in memory, and fails on demand. */
import { afterEach, describe, expect, it, onTestFinished } from 'vitest'
import { collectEvents } from '../../../test/support/apps.ts'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { TcpProxy } from '../../../test/support/tcp-proxy.ts'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { cleanUp, healers, RemoteDatabase } from '../../../test/support/server-homes.ts'
import { postgres } from '../../databases/postgres/database.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { codeOf } from '../../../test/support/assertions.ts'
import type { SharedHome } from '../cluster-contract.ts'
import type { Committed, DecidingHome, Home, HomeOptions } from '../contract.ts'
import { openHome, shareHome } from '../open.ts'
import { opened, store } from '../../../test/support/home/postgres/homes.ts'
import { entryOf, outcomeOf, recordOf } from '../../../test/support/home/harness.ts'

const missing = serverMissing('postgres')
afterEach(cleanUp)

const optionsOf = (url: string, wallet: RemoteDatabase): HomeOptions => ({
  app: 'unit',
  dataDir: '/nowhere',
  databases: [postgres('stock', { url }), wallet.handle],
  home: 'stock',
  databaseWaitMs: 0,
  statementTimeoutMs: 30_000,
  outcomeRetentionMs: 86_400_000,
  queue: null,
})

async function setUp() {
  const { url, sql } = await store()
  const state = { isDown: false, failsPhase2: false }
  const refuse = (): Promise<never> => Promise.reject(new HeadraceError('engine-unavailable', 'Down.', { details: { connecting: true } }))
  const wallet = new RemoteDatabase('wallet', (participant) => {
    const [commitPrepared, decideAbort] = [participant.commitPrepared.bind(participant), participant.decideAbort.bind(participant)]
    return Object.assign(participant, {
      commitPrepared: (gid: string) => (state.isDown || state.failsPhase2 ? refuse() : commitPrepared(gid)),
      decideAbort: (gid: string, names: readonly string[]) => (state.isDown ? refuse() : decideAbort(gid, names)),
    })
  })
  healers.push(() => Object.assign(state, { isDown: false, failsPhase2: false }))
  const options = optionsOf(url, wallet)
  const open = async (change: Partial<HomeOptions> = {}, more: HomeOptions['databases'] = []) =>
    (await opened(openHome({ ...options, databases: [...options.databases, ...more], ...change }))) as DecidingHome
  const stockIds = async () => (await sql('select id from item order by id')).map(({ id }) => id)
  return { url, state, wallet, options, open, sql, stockIds }
}

async function begin(home: Home, number: number, names = ['stock', 'wallet']): Promise<() => Promise<Committed>> {
  const entry = entryOf(number)
  const batch = await home.begin(names, [entry.id])
  for (const name of names) await batch.database(name).insertMany('item', [{ id: entry.id, n: number }])
  return () => batch.commit(recordOf({ position: number, outcomes: [outcomeOf(entry)], stale: [`key-${number}`] }))
}

const write = async (...args: Parameters<typeof begin>): Promise<Committed> => (await begin(...args))()
const idsOf = (...numbers: number[]): string[] => numbers.map((number) => entryOf(number).id)

describe.skipIf(missing !== null)(`a home in PostgreSQL with another database${skipSuffix(missing)}`, () => {
  it('makes other nodes drop the cached results of a batch until, and once after, the other database shows it', async () => {
    const { state, options, open } = await setUp()
    const home = await open()
    const node = (await shareHome({ ...options, isRestart: true }, { name: 'b', life: 'b' })) as SharedHome
    onTestFinished(() => node.close())
    let { seen } = await node.invalidatedSince(null)
    const dropped = async () => {
      const result = await node.invalidatedSince(seen)
      seen = result.seen
      return [...new Set(result.keys)]
    }
    state.failsPhase2 = true
    const { visible } = await write(home, 1)
    expect([await dropped(), await dropped()]).toEqual([['key-1'], ['key-1']])
    state.failsPhase2 = false
    await visible
    await home.probe()
    expect([await dropped(), await dropped()]).toEqual([['key-1'], []])
    // Without a further commit, the owner removes the record by itself.
    await write(home, 2)
    await expect.poll(dropped, { interval: 20 }).toEqual([])
  })

  it('gets a new owner while that database is down, which finishes the inherited batch before it writes there', async () => {
    const { state, wallet, open, stockIds } = await setUp()
    const first = await open()
    state.isDown = true
    await write(first, 1)
    wallet.kill()
    const second = await open()
    const [inherited] = second.inherited ?? []
    expect(inherited).toMatchObject({ databases: ['wallet'], ids: idsOf(1), stale: ['key-1'] })
    await write(second, 2, ['stock'])
    await expect(write(second, 3)).rejects.toMatchObject({ code: 'engine-unavailable', details: { away: 'wallet' } })
    state.isDown = false
    expect(await inherited?.ended).toBe(true)
    expect(wallet.ids()).toEqual(idsOf(1))
    await expect.poll(() => write(second, 3), { interval: 20 }).toBeDefined()
    expect([await stockIds(), wallet.ids()]).toEqual([idsOf(1, 2, 3), idsOf(1, 3)])
  })

  it('does not start without that database before it has accepted a command', async () => {
    const { state, open } = await setUp()
    state.isDown = true
    expect(await codeOf(open())).toBe('engine-unavailable')
  })

  it('leaves the branch of a fenced commit to the next owner, and lets no former owner write a decision', async () => {
    const { wallet, open, sql, stockIds } = await setUp()
    const first = await open()
    const commit = await begin(first, 1)
    await sql("update headrace.headrace_home set owner = 'other', newer_owner = 'other', epoch = epoch + 1")
    expect(await codeOf(commit())).toBe('fenced')
    expect(await codeOf(first.decisions.decideAbort('any', []))).toBe('fenced')
    expect(wallet.store.prepared.size).toBe(1)
    await open({ databaseWaitMs: 10_000 })
    expect([await stockIds(), wallet.ids(), wallet.store.prepared.size]).toEqual([[], [], 0])
  })

  it('catches up in one further takeover after home has lost many takeovers, and logs that', async () => {
    const { url, open, sql } = await setUp()
    const notices = collectEvents('headrace:notice')
    const databases = [postgres('stock', { url }), postgres('audit', { url: (await store()).url })]
    await (await open({ databases })).close()
    await sql('update headrace.headrace_home set epoch = 200')
    const former = await open({ databases })
    await write(former, 1, ['stock', 'audit'])
    // An owner that is still open would restore its epoch with its next commit.
    await former.close()
    await sql('update headrace.headrace_home set epoch = 1')
    expect(await codeOf(open({ databases }))).toBe('epoch-outdated')
    expect(notices.map(({ message }) => message)).toContainEqual(expect.stringContaining('has seen a later owner'))
    await write(await open({ databases }), 2, ['stock', 'audit'])
  })

  it('keeps a branch prepared if the response to its decision is lost, and another node takes over', async () => {
    const { url, state, wallet, open } = await setUp()
    const proxy = await TcpProxy.to(Number(new URL(url).port))
    onTestFinished(() => proxy.close())
    const stock = postgres('stock', { url: url.replace(/:\d+\//, `:${proxy.port}/`) })
    const home = (await opened(openHome({ ...optionsOf(url, wallet), databases: [stock, wallet.handle] }))) as DecidingHome
    const commit = await begin(home, 1)
    const stopped = Promise.withResolvers<void>()
    let deciding: unknown = null
    proxy.beforeEachPiece(({ data, direction, connection, hold }) => {
      if (direction === 'up' && data.includes('key-1')) deciding = connection
      else if (direction === 'down' && connection === deciding) {
        hold()
        proxy.cut()
        stopped.resolve()
      }
    })
    const committing = codeOf(commit())
    await stopped.promise
    state.isDown = true
    const [inherited] = (await open()).inherited ?? []
    proxy.heal()
    expect([await committing, wallet.store.prepared.size]).toEqual(['fenced', 1])
    state.isDown = false
    await inherited?.ended
    expect(wallet.ids()).toEqual(idsOf(1))
  })

  it('takes over a database, and applies other batches, while a third database does not respond', async () => {
    const { state, wallet, open } = await setUp()
    let isSilent = false
    const audit = new RemoteDatabase('audit', (participant) => {
      for (const method of ['prepared', 'marker', 'commitPrepared'] as const) {
        const call = participant[method].bind(participant)
        Object.assign(participant, { [method]: (gid: string) => (isSilent ? new Promise(() => {}) : call(gid)) })
      }
      return participant
    })
    const first = await open({}, [audit.handle])
    isSilent = state.failsPhase2 = true
    await write(first, 1, ['wallet', 'audit'])
    await expect(write(first, 2, ['audit'])).rejects.toMatchObject({ details: { away: 'audit' } })
    wallet.kill()
    state.failsPhase2 = false
    await write(await open({}, [audit.handle]), 2)
    expect(wallet.ids()).toEqual(idsOf(1, 2))
  })

  it('lets a node start while another database is read-only, but not if that database lacks its tables', async () => {
    const { options, url } = await setUp()
    const audit = await store()
    await audit.sql(`alter database ${new URL(audit.url).pathname.slice(1)} set default_transaction_read_only = on`)
    const join = (auditUrl: string) =>
      shareHome({ ...options, databases: [postgres('stock', { url }), postgres('audit', { url: auditUrl })] }, { name: 'b', life: 'b' })
    await (await join(audit.url))?.close()
    expect(await codeOf(join(await newDatabase('postgres')))).toBe('tables-missing')
  })
})
