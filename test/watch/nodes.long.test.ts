/** Tests live queries on real nodes, for each kind of home, through kills and takeovers. */
import { randomUUID } from 'node:crypto'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { describe, expect, test } from 'vitest'
import { z } from 'zod'
import { serve } from '../../src/edge/index.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { postgres } from '../../src/entries/postgres.ts'
import { pause } from '../../src/std/async/backoff.ts'
import { TcpProxy } from '../support/tcp-proxy.ts'
import { get, type Node, post, startNode } from '../cli/headrace.ts'
import { signalIfRunning } from '../../src/tools/dev-servers/signals.ts'
import { partsOf } from '../process/processes.ts'
import { afterTest, codeOf, startForTest, temporaryFolder } from '../support/apps.ts'
import { bundledMain, plantedBuild } from '../support/planted-build.ts'
import { newDatabase } from '../support/shared-servers.ts'
import { guardedApp } from './guarded.ts'
import { expectGuarded, expectHidden } from './guarded-checks.ts'
import { watchFaults } from './planted.ts'
import { type ScoresOptions, schema, scoresApp } from './scores.ts'
import { faultsOf, openShared, openStream, type TestStream, ticketFor } from './streams.ts'

const appFile = fileURLToPath(new URL('scores-node.ts', import.meta.url))
const guardedFile = fileURLToPath(new URL('guarded-node.ts', import.meta.url))
const names = ['a', 'b', 'c', 'd', 'e', 'f']

const add = async ({ url }: Node, name: string) => expect((await post(url, 'score.add', randomUUID(), { name })).status).toBe(200)
const check = (streams: readonly TestStream[], { url }: Node) =>
  faultsOf(streams, async (name) => (await get(`${url}/queries/score.get?name=${name}`)).body)
const watchAll = ({ url }: Node) => Promise.all([...names, ...names].map((name) => openStream(url, name)))
const treeOf = (pid: number): number[] => [pid, ...partsOf(pid, 'owner').flatMap(treeOf), ...partsOf(pid, 'reader')]

async function createDatabase(): Promise<string> {
  const url = await newDatabase('postgres')
  const participant = await postgres('scores', { url, schema }).connect()
  await participant.migrate()
  await participant.close()
  return url
}

function nodesOf(options: ScoresOptions, app = appFile) {
  const file = join(temporaryFolder(), 'loads')
  const environment = { SCORES_OPTIONS: JSON.stringify(options), SCORES_LOADS: file }
  writeFileSync(file, '')
  return {
    loadCount: () => readFileSync(file, 'utf8').split('\n').length - 1,
    async start(args: readonly string[] = [], build: { readonly main?: string } = {}): Promise<Node> {
      const node = await startNode(app, temporaryFolder(), args, { environment, ...build })
      afterTest(async () => expect((await node.stop()).stderr).not.toContain('HEADRACE_DEFECT'))
      return node
    },
  }
}

/** Changes all keys before, during and after the fault. */
async function writeDuring(node: Node, fault: () => unknown): Promise<void> {
  const write = (): Promise<unknown> => Promise.all(names.map((name) => add(node, name)))
  for (let round = 0; round < 20; round++) await Promise.all([write(), round === 10 && fault()])
}

/** Changes each key once, waits for the watchers, and returns the number of loads. */
async function loadsOfOneChange(node: Node, streams: readonly TestStream[], loadCount: () => number): Promise<number> {
  await expect.poll(() => streams.every(({ points }) => points.length > 0)).toBe(true)
  const [before, expected] = [loadCount(), streams.map(({ points }) => Number(points.at(-1)) + 1)]
  for (const name of names) await add(node, name)
  await expect.poll(() => streams.map(({ points }) => points.at(-1))).toEqual(expected)
  return loadCount() - before
}

test.each([
  ['one file and two edges', 1, ['--edges', '2']],
  ['partitions in files', 2, []],
])('with %s, watchers end at the truth although the reader and the owner are killed', async (_, partitions, args) => {
  const { start, loadCount } = nodesOf({ partitions, live: true })
  const node = await start(args)
  const streams = await watchAll(node)
  expect(await loadsOfOneChange(node, streams, loadCount)).toBe(names.length)
  for (const part of ['reader', 'owner'] as const) {
    await writeDuring(node, () => signalIfRunning(partsOf(node.child.pid as number, part)[0] as number, 'SIGKILL'))
    await expect.poll(() => check(streams, node)).toEqual([])
  }
})

/** Changes a key while its first load is running, and returns what the checker finds. */
async function changeDuringLoad(options: { readonly main?: string }): Promise<string[]> {
  const { start, loadCount } = nodesOf({})
  const node = await start([], options)
  await add(node, 'a')
  const opening = openStream(node.url, 'slow')
  await expect.poll(loadCount, { interval: 5 }).toBe(1)
  await add(node, 'slow')
  const stream = await opening
  if (options.main === undefined) await expect.poll(() => stream.points.at(-1)).toBe(1)
  else await pause(2_000)
  return check([stream], node)
}

test('a watcher gets a change that is committed during its first load', async () => {
  expect(await changeDuringLoad({})).toEqual([])
})

test('the checker finds a planted lost wake-up', async () => {
  const main = bundledMain(plantedBuild(temporaryFolder(), watchFaults['lost wake-up']))
  expect(await changeDuringLoad({ main })).toEqual(['a watcher of slow ends at 0, and the query returns 1'])
})

test('a stream whose access check hangs is ended', async () => {
  let checks = 0
  const check = async () => (++checks === 1 ? { tenant: 'ann' } : new Promise<null>(() => {}))
  const { app } = scoresApp({
    dataDir: temporaryFolder(),
    watchIdentityMs: 1_000,
    queryTimeoutMs: 20_000,
    identify: { headers: [], check },
  })
  const server = await serve(app, { port: 0, logLevel: 'silent' })
  afterTest(() => server.close())
  const stream = await openStream(server.url, 'a')
  await expect.poll(() => stream.isClosed).toBe(true)
  expect(stream.events.at(-1)).toContain('could not be checked')
})

test.each([1, 2])('with %i partitions in files, queries reject, and an internal query is hidden', async (partitions) => {
  await expectGuarded((await nodesOf({ partitions }, guardedFile).start()).url)
})

const missing = serverMissing('postgres')

describe.skipIf(missing !== null)(`on PostgreSQL${missing === null ? '' : ` (${missing})`}`, () => {
  test.each([
    ['one home', 'SIGSTOP', 1, 1, true],
    ['partitions that share tables and a key', 'SIGKILL', 2, 1, false],
    ['shards', 'SIGKILL', 2, 2, true],
  ] as const)(
    'with %s, two nodes share each load, and watchers end at the truth after %s of an owner',
    async (_, signal, partitions, count, live) => {
      const { start, loadCount } = nodesOf({ partitions, live, urls: await Promise.all(Array.from({ length: count }, createDatabase)) })
      const [first, second] = [await start(), await start()]
      const [onFirst, onSecond] = [await watchAll(first), await watchAll(second)]
      // A partition may still be moving to the second node, and a new owner loads each key once more.
      await expect.poll(() => loadsOfOneChange(second, [...onFirst, ...onSecond], loadCount)).toBe(names.length)
      const ticketsOfFirst = () => Promise.all(names.map((name) => ticketFor(first.url, name)))
      const sharedOnSecond = async () => {
        const { entries, response } = await openShared(second.url, await ticketsOfFirst())
        await expect.poll(() => entries.flat().length).toBe(names.length)
        response.destroy()
        return entries.flat().map((event) => typeof event)
      }
      await expect.poll(sharedOnSecond).toEqual(names.map(() => 'number'))
      const pids = treeOf(first.child.pid as number)
      const send = (name: NodeJS.Signals) => pids.map((pid) => signalIfRunning(pid, name))
      afterTest(() => send('SIGCONT'))
      await writeDuring(second, () => send(signal))
      await expect.poll(() => check(onSecond, second)).toEqual([])
      if (signal !== 'SIGSTOP') return
      send('SIGCONT')
      await expect.poll(() => check(onFirst, second)).toEqual([])
    },
  )

  test('an owner that is cut off from home ends its streams, so that they can go to another node', async () => {
    const url = new URL(await createDatabase())
    const proxy = await TcpProxy.to(Number(url.port))
    url.port = String(proxy.port)
    const stream = await openStream((await nodesOf({ urls: [url.href], queryTimeoutMs: 1_000, stopTimeoutMs: 1_000 }).start()).url, 'a')
    await pause(100)
    await proxy.close()
    await expect.poll(() => stream.isClosed).toBe(true)
    expect(stream.events.at(-1)).toMatch(/^retry: \d+\nevent: problem/)
  })

  test("during a deployment, a node applies its own rules for access, and does not pass on the owner's refusal of a new input", async () => {
    const urls = [await createDatabase()]
    await startForTest(scoresApp({ urls, nameLengthMax: 1 }).app)
    const { app, score } = scoresApp({ urls, caller: z.literal('admin') })
    await startForTest(app)
    expect(await codeOf(app.watch(score, { name: 'a' }, { caller: 'guest' }).next())).toBe('caller-refused')
    expect(await codeOf(app.watch(score, { name: 'long' }, { caller: 'admin' }).next())).toBe('not-ready')
  })

  test.each([
    ['one home', 1, 1],
    ['shards', 2, 2],
  ])('with %s on two nodes, queries reject, and an internal query is hidden', async (_, partitions, count) => {
    const { start } = nodesOf({ partitions, urls: await Promise.all(Array.from({ length: count }, createDatabase)) }, guardedFile)
    const [first, second] = [await start(), await start()]
    await expectGuarded(second.url)
    await expectHidden(first.url)
  })

  test.each([true, false])('a query is hidden on the node whose version makes it internal (on the owner: %s)', async (isOnOwner) => {
    const urls = [await createDatabase()]
    const [owner, standby] = [guardedApp({ urls, internal: isOnOwner }), guardedApp({ urls, internal: !isOnOwner })]
    for (const { app } of [owner, standby]) await startForTest(app)
    const server = await serve((isOnOwner ? owner : standby).app, { port: 0, logLevel: 'silent' })
    afterTest(() => server.close())
    await owner.set('a', 1)
    await expectHidden(server.url)
    expect((await standby.app.watch(standby.secret, { name: 'a' }).next()).value).toEqual({ points: 1 })
  })

  test('app.watch on a standby goes on after a handover', async () => {
    const urls = [await createDatabase()]
    const [owner, standby] = [scoresApp({ urls }), scoresApp({ urls })]
    for (const { app } of [owner, standby]) await startForTest(app)
    const results = standby.app.watch(standby.score, { name: 'a' })
    await results.next()
    await owner.app.stop()
    await standby.add('a')
    expect((await results.next()).value.points).toBe(1)
  })
})
