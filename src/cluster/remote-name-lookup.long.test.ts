/** Tests a node with an old version of the app that receives commands and queries of a newer version. */
import { describe, expect, it, onTestFinished } from 'vitest'
import { z } from 'zod'
import { skipSuffix } from '../../test/crash/disk.ts'
import { bulk } from '../../test/http/bulk-client.ts'
import { codeOf } from '../../test/support/apps.ts'
import { postgres } from '../databases/postgres/database.ts'
import { serve } from '../edge/server/serve.ts'
import { accept, type App, command, defineApp, query } from '../entries/index.ts'
import { serverMissing } from '../../test/support/dev-servers/servers.ts'
import { connectClient, createDatabase, nodes, startApp } from '../../test/support/cluster/harness.ts'

const sender = { tenant: 'default', caller: '', input: '{}' }

/** Starts a node whose app has the command 'old', plus the given commands and queries. */
async function node(url: string, nodeName: string, { commands = [] as string[], queries = [] as string[] } = {}): Promise<App> {
  const common = { input: z.object({}), databases: { counters: postgres('counters', { url }) } }
  const app = defineApp({
    name: 'versions',
    nodeName,
    commands: ['old', ...commands].map((name) => command(name, { ...common, key: () => 'k', run: async () => accept(nodeName) })),
    queries: queries.map((name) => query(name, { ...common, load: async () => nodeName })),
  })
  return (await startApp({ app })).app
}

/** Sends a command. Resolves to the name of the node that applied the command, or to the error code if the command was refused. */
function send({ link }: App, name: string, id: string): Promise<string> {
  return new Promise((resolve) => {
    const flags = { patient: false, prompt: false, again: false, suspect: false }
    link.take(
      { ...sender, ...flags, command: name, id },
      { settled: ({ body }) => resolve(JSON.parse(body).result), kept: () => {}, refused: ({ code }) => resolve(code) },
    )
  })
}

const runQuery = ({ link }: App, name: string): Promise<string> => link.ask({ ...sender, query: name })

const missing = serverMissing('postgres')
describe.skipIf(missing !== null)(`a node with an older app${skipSuffix(missing)}`, () => {
  it('holds back a new command until the newer node owns home, both as the owner and as a standby', async () => {
    const url = await createDatabase()
    const old = [await node(url, 'a'), await node(url, 'b')]
    const client = await connectClient(url)
    // This trigger discards the new node's request for ownership, so that the handover is delayed until the trigger is dropped.
    await client.query(`
      create function stay() returns trigger language plpgsql as $$ begin new.successor := null; return new; end $$;
      create trigger stay before update on headrace.headrace_home for each row execute function stay()`)
    await node(url, 'c', { commands: ['new'] })
    for (const { link } of old) expect(await link.outcome({ command: 'new', tenant: 'default', id: 'x' })).toEqual({ state: 'pending' })
    const results = old.map((app, place) => send(app, 'new', String(place)))
    for (const app of old) expect(await send(app, 'old', 'beside')).toBe('a')
    await client.query('drop trigger stay on headrace.headrace_home')
    expect(await Promise.all(results)).toEqual(['c', 'c'])
  })

  it('does not report a name as unknown if a node that has only just joined has that name', async () => {
    const url = await createDatabase()
    const old = await node(url, 'a')
    const client = await connectClient(url)
    await client.query(`
      insert into headrace.headrace_node (name, life, joined, beat, beat_at, draining, about)
      select 'b', 'b', joined + 1, 1, now(), false, (about::jsonb || '{"commands":["new"],"queries":["fresh"],"challenge":"b"}')::text
      from headrace.headrace_node`)
    expect(await Promise.all([send(old, 'new', '1'), codeOf(runQuery(old, 'fresh'))])).toEqual(['not-ready', 'not-ready'])
  })

  it('does not report a command of a newer, draining node as unknown, and neither does that node', async () => {
    const url = await createDatabase()
    const [old, newer] = [await node(url, 'a'), await node(url, 'b', { commands: ['new'] })]
    expect(await send(newer, 'new', '1')).toBe('b')
    await newer.link.operations.drain('b', true)
    for (const app of [old, newer])
      await expect.poll(() => nodes(app), { timeout: 15_000 }).toMatchObject([{ owner: true }, { owner: false }])
    const address = { command: 'new', tenant: 'default', id: '2' }
    for (const app of [old, newer]) {
      const lookups = [app.link.outcome(address), app.link.awaitOutcome(address, AbortSignal.timeout(15_000))]
      expect(await Promise.all([send(app, 'new', '3'), ...lookups.map(codeOf)])).toEqual(['not-ready', 'not-ready', 'not-ready'])
      // A resent command gets its stored outcome, even from an owner whose app does not define the command.
      expect(await send(app, 'new', '1')).toBe('b')
    }
    await newer.link.operations.drain('b', false)
    await expect.poll(() => send(old, 'new', '3'), { timeout: 15_000 }).toBe('b')
  })

  it('forwards a bulk request and a query to a newer owner, and refuses names that no node has', async () => {
    const url = await createDatabase()
    const old = await node(url, 'a')
    const server = await serve(old, { port: 0, logLevel: 'silent' })
    onTestFinished(() => server.close())
    await node(url, 'b', { commands: ['new'], queries: ['fresh'] })
    await expect.poll(() => nodes(old), { timeout: 15_000 }).toMatchObject([{ owner: false }, { owner: true }])
    const lines = [{ id: '1', input: {} }]
    expect(JSON.parse((await bulk(server.url, 'new', lines)).text)).toMatchObject({ status: 'committed', result: 'b' })
    expect(await runQuery(old, 'fresh')).toBe('"b"')
    expect(await bulk(server.url, 'none', lines)).toMatchObject({ status: 404, json: { code: 'command-unknown' } })
    expect([await send(old, 'none', '1'), await codeOf(runQuery(old, 'none'))]).toEqual(['command-unknown', 'query-unknown'])
  })

  it('reports a name as unknown after a single poll of home', async () => {
    const url = await createDatabase()
    const old = await node(url, 'a')
    const client = await connectClient(url)
    const heartbeatCount = async (): Promise<number> => Number((await client.query('select beat from headrace.headrace_node')).rows[0].beat)
    const refreshCounts: number[] = []
    // Regular heartbeats also increase the count. So repeat the measurement, and expect a difference of exactly 1 at least once.
    for (let n = 0; n < 20; n++) {
      const before = await heartbeatCount()
      expect(await send(old, 'none', '1')).toBe('command-unknown')
      refreshCounts.push((await heartbeatCount()) - before)
    }
    expect(refreshCounts).toContain(1)
  })

  it('shares its polls of home among all unknown names, and lets at most 1,000 requests wait for a poll', async () => {
    const url = await createDatabase()
    const old = await node(url, 'a')
    const client = await connectClient(url)
    const heartbeatCount = async (): Promise<number> => Number((await client.query('select beat from headrace.headrace_node')).rows[0].beat)
    const before = await heartbeatCount()
    const codes: string[] = []
    const sent = Array.from({ length: 1_200 }, async (_, n) => codes.push(await send(old, `none-${n % 600}`, '1')))
    await new Promise(setImmediate)
    expect(codes).toHaveLength(200)
    await Promise.all(sent)
    expect(new Set(codes)).toEqual(new Set(['command-unknown']))
    expect((await heartbeatCount()) - before).toBeLessThan(100)
  })
})
