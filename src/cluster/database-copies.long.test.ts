/** Tests nodes that run on a copy of a home database while another node still runs on the original. */
import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { skipSuffix } from '../../test/crash/disk.ts'
import { codeOf } from '../../test/support/apps.ts'
import { programPath } from '../tools/dev-servers/binaries.ts'
import { type Server, serverMissing, startPgbouncer, startPostgres } from '../../test/support/dev-servers/servers.ts'
import { connectClient, countingApp, migrateDatabase, nodes, startApp } from '../../test/support/cluster/harness.ts'

const missing = serverMissing('postgres') ?? serverMissing('pgbouncer')

describe.skipIf(missing !== null)(`a copy of home${skipSuffix(missing)}`, () => {
  let server: Server
  let pooler: Server
  beforeAll(async () => {
    server = await startPostgres({ args: ['-c', 'wal_level=logical'] })
    pooler = await startPgbouncer({ postgresUrl: server.url, sessionsMax: 8 })
  })
  afterAll(async () => {
    await pooler?.stop()
    await server?.stop()
  })

  const at = (database: string, { url } = server): string => Object.assign(new URL(url), { pathname: `/${database}` }).href
  const rows = async (database: string, text: string): Promise<unknown[]> => (await (await connectClient(at(database))).query(text)).rows
  const counted = (database: string): Promise<unknown[]> => rows(database, 'select id from counter order by id')

  async function original(database: string) {
    await rows('postgres', `create database ${database}`)
    await migrateDatabase(at(database))
    const node = await startApp(countingApp(at(database, pooler), { nodeName: 'web' }))
    await node.app.link.operations.reached('http://127.0.0.1:1')
    await node.app.submit(node.add, { id: 'before' })
    return node
  }

  async function dump(from: string, to: string, ...options: string[]): Promise<void> {
    await rows('postgres', `create database ${to}`)
    const { stdout } = await promisify(execFile)(programPath('pg_dump'), [...options, at(from)])
    const restoring = promisify(execFile)(programPath('psql'), ['-q', '-v', 'ON_ERROR_STOP=1', at(to)])
    restoring.child.stdin?.end(stdout)
    await restoring
  }

  it('gets its own owner, which does not contact or list as live any node of the original or of another copy', async () => {
    const production = await original('shop')
    await expect
      .poll(() => rows('shop', 'select about from headrace.headrace_node'))
      .toEqual([{ about: expect.stringContaining('http://') }])
    await dump('shop', 'staging')
    for (const name of ['laptop', 'twin']) await rows('postgres', `create database ${name} template staging`)
    const run = async (database: string, nodeName: string, through: Server): Promise<void> => {
      const { app, add } = await startApp(countingApp(at(database, through), { nodeName }))
      const [listed] = await Promise.all([nodes(app), app.submit(add, { id: database })])
      expect(await counted(database)).toEqual([{ id: 'before' }, { id: database }])
      expect(listed.filter(({ name, url, state }) => name !== nodeName && (url !== null || state !== 'gone'))).toEqual([])
    }
    await Promise.all([run('staging', 'other', pooler), run('laptop', 'other', server), run('twin', 'web', pooler)])
    await production.app.submit(production.add, { id: 'later' })
    expect(await counted('shop')).toEqual([{ id: 'before' }, { id: 'later' }])
    expect(await nodes(production.app)).toMatchObject([{ name: 'web', owner: true, epoch: 1 }])
  })

  it("does not contact the original's node, even if logical replication keeps copying that node's heartbeats", async () => {
    await original('source')
    await dump('source', 'follower', '--schema-only')
    await rows('source', 'create publication everything for all tables')
    await rows('source', `select pg_create_logical_replication_slot('follower', 'pgoutput')`)
    const follower = await connectClient(at('follower'))
    await follower.query(`create subscription follower connection '${at('source')}' publication everything with (create_slot = false)`)
    onTestFinished(async () => void (await follower.query('alter subscription follower disable')))
    const isIn = `select from pg_subscription_rel join pg_class on oid = srrelid where relname in ('headrace_home', 'headrace_node') and srsubstate in ('s', 'r')`
    await expect.poll(async () => (await follower.query(isIn)).rowCount, { timeout: 30_000 }).toBe(2)
    const { app, add } = await startApp(countingApp(at('follower', pooler), { nodeName: 'other', stopTimeoutMs: 100 }))
    const result = codeOf(app.submit(add, { id: 'follower' }))
    expect(await nodes(app)).toContainEqual(expect.objectContaining({ name: 'web', state: 'gone', url: null }))
    await app.stop()
    await result
    expect(await counted('source')).toEqual([{ id: 'before' }])
  })
})
