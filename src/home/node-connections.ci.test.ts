/** Tests that a node stays within the connections that it announces, and that the doctor compares them with the server's limits. */
import { Socket } from 'node:net'
import { expect, it, onTestFinished, vi } from 'vitest'
import { z } from 'zod'
import { skipSuffix } from '../../test/crash/disk.ts'
import { collectEvents, startForTest, stateOf, temporaryFolder } from '../../test/support/apps.ts'
import { newDatabase } from '../../test/support/shared-servers.ts'
import { connectClient } from '../../test/support/cluster/harness.ts'
import { mysql } from '../databases/mysql/database.ts'
import type { ParticipantHandle } from '../databases/participant-contract.ts'
import { postgres } from '../databases/postgres/database.ts'
import { serverMissing } from '../../test/support/dev-servers/servers.ts'
import { accept, type App, type AppDefinition, command, defineApp, query, table } from '../entries/index.ts'
import { diagnose } from '../operate/doctor/app-health-diagnostics.ts'

const schema = 'create table if not exists post (id varchar(20) primary key, likes integer not null)'

function social(database: ParticipantHandle, options: Partial<AppDefinition> = {}) {
  const common = {
    input: z.object({ post: z.string() }),
    key: ({ post }: { post: string }) => post,
    tables: { posts: table<{ id: string; likes: number }>(database, 'post').key('id') },
  }
  const like = command('like', {
    ...common,
    run({ input, tables: { posts } }) {
      posts.upsert({ id: input.post, likes: 1 }, { add: ['likes'] })
      return accept()
    },
  })
  const likes = query('likes', { ...common, load: async ({ post }, { posts }) => (await posts.get(post))?.likes })
  const app = defineApp({ name: 'social', commands: [like], queries: [likes], dataDir: temporaryFolder(), ...options })
  return { app, like, likes }
}

async function migrated(handle: ParticipantHandle): Promise<ParticipantHandle> {
  for (const each of handle.shards ?? [handle]) {
    const participant = await each.connect()
    await participant.migrate()
    await participant.close()
  }
  return handle
}

/** Returns a function that reports the most sockets that this process had open at once to the server of `url`. */
function watchSockets(url: string): () => number {
  const { connect } = Socket.prototype
  const sockets: Socket[] = []
  let peak = 0
  const spy = vi.spyOn(Socket.prototype, 'connect').mockImplementation(function (this: Socket, ...args) {
    const [target] = args.flat() as unknown as [{ port?: number }]
    if (String(target.port ?? target) === new URL(url).port) sockets.push(this)
    peak = Math.max(peak, sockets.filter(({ destroyed }) => !destroyed).length)
    return connect.apply(this, args)
  })
  onTestFinished(() => spy.mockRestore())
  return () => peak
}

const doctor = (app: App) => diagnose(app.link.operations)
const findingOf = async (app: App) => (await doctor(app)).findings.find(({ check }) => check === 'database-connections')
const byPost = { partitionBy: 'post' }

for (const [name, sizes, options, max] of [
  ['too low a poolMax', { poolMax: 1, readersMax: 1 }, {}, 4],
  ['serializable', { poolMax: 4, readersMax: 2, isolation: 'serializable' }, {}, 6],
  ['partitions', { poolMax: 9, readersMax: 1 }, { partitions: 2, ...byPost }, 9],
  ['shards', { poolMax: 5, readersMax: 1 }, byPost, 6],
  ['MySQL', { poolMax: 3 }, {}, 8],
] as const) {
  const server = name === 'MySQL' ? 'mariadb' : 'postgres'
  const missing = serverMissing(server)
  it.skipIf(missing !== null)(`a busy node with ${name} stays within the connections that it announces${skipSuffix(missing)}`, async () => {
    const url = await newDatabase(server)
    const urls = name === 'shards' ? [url, await newDatabase(server)] : [url]
    const database =
      name === 'MySQL'
        ? mysql('db', { url, schema, ...sizes })
        : postgres('db', { ...(name === 'shards' ? { urls } : { url }), schema, ...sizes })
    const { app, like, likes } = social(await migrated(database), options)
    const notices = collectEvents('headrace:notice')
    const peak = watchSockets(url)
    await startForTest(app)
    for (let round = 0; round < 3; round++) {
      const ids = Array.from({ length: 30 }, (_, index) => `${round}-${index}`)
      const work = ids.map(async (id) => {
        await app.submit(like, { post: id }, { id })
        return Promise.all([app.query(likes, { post: id }), stateOf(app, 'like', id), stateOf(app, 'like', `unknown-${id}`)])
      })
      const [report, ...results] = await Promise.all([doctor(app), ...work])
      expect(results.map(([count]) => count)).toEqual(ids.map(() => 1))
      expect(report.findings).toContainEqual(expect.objectContaining({ check: 'database-connections', level: 'ok' }))
    }
    expect(peak()).toBeGreaterThan(2)
    expect(peak()).toBeLessThanOrEqual(max * urls.length)
    expect((await app.link.describe()).connections).toMatchObject([{ database: 'db', max }])
    expect(notices.filter(({ details }) => details?.['check'] === 'database-connections')).toMatchObject([
      { level: sizes.poolMax === 1 ? 'warn' : 'info', message: expect.stringContaining(`at most ${max} connections`) },
    ])
  })
}

const missing = serverMissing('postgres')

it.skipIf(missing !== null).each(['read committed', 'serializable'] as const)(
  `lookups that hang leave the batch its connections, with the lowest poolMax and %s${skipSuffix(missing)}`,
  async (isolation) => {
    const url = await newDatabase('postgres')
    const patient = { connectTimeoutMs: 600_000, statementTimeoutMs: 600_000 }
    const { app, like } = social(await migrated(postgres('db', { url, schema, poolMax: 1, isolation, ...patient })))
    await startForTest(app)
    const [locker, observer] = [await connectClient(url), await connectClient(url)]
    await locker.query('begin; lock table headrace.headrace_dead_letter')
    let hasEnded = false
    const lookups = Promise.any([1, 2, 3].map(() => app.deadLetters.list().finally(() => (hasEnded = true))))
    await expect.poll(async () => (await observer.query('select from pg_locks where not granted')).rowCount).toBeGreaterThan(0)
    expect((await app.submit(like, { post: 'a' })).status).toBe('committed')
    expect(hasEnded).toBe(false)
    await locker.query('rollback')
    await lookups
  },
)

it.skipIf(missing !== null)(`the doctor warns when the nodes together may exceed a limit of the server${skipSuffix(missing)}`, async () => {
  const url = await newDatabase('postgres')
  const database = await migrated(postgres('db', { url, schema }))
  const client = await connectClient(url)
  const limitTo = (max: number) => client.query(`alter database "${new URL(url).pathname.slice(1)}" connection limit ${max}`)
  await limitTo(20)
  onTestFinished(async () => void (await limitTo(-1)))
  const first = await startForTest(social(database, { nodeName: 'a' }).app)
  expect(await findingOf(first)).toMatchObject({
    level: 'ok',
    found:
      "A node opens at most 14 connections to 'db'. With 1 node, the app may use 14 of the 20 that the connection limit of the database allows.",
  })
  const second = await startForTest(social(database, { nodeName: 'b' }).app)
  expect(await findingOf(second)).toMatchObject({
    level: 'warn',
    details: { needed: 28, allowed: 20 },
    remedy: expect.stringContaining('poolMax'),
  })
})

it.skipIf(missing !== null)(
  `the doctor adds up the shards that share a server, and counts no queries for an app without them${skipSuffix(missing)}`,
  async () => {
    const urls = [await newDatabase('postgres'), await newDatabase('postgres')]
    const app = await startForTest(social(await migrated(postgres('db', { urls, schema })), { ...byPost, queries: [] }).app)
    expect(await findingOf(app)).toMatchObject({ details: { max: 6, needed: 12 } })
  },
)
