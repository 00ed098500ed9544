/** Tests `headrace doctor --url` on real nodes and database servers that have problems. The tests mostly wait, so they run concurrently. */
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { fileURLToPath } from 'node:url'
import { createConnection } from 'mysql2/promise'
import pg from 'pg'
import { describe, expect, type TestContext, test, vi } from 'vitest'
import { fetchAdmin } from '../../src/connections/admin/fetch-admin.ts'
import { mysql } from '../../src/entries/mysql.ts'
import { postgres } from '../../src/entries/postgres.ts'
import type { Finding, Report } from '../../src/link/doctor-report-contract.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { TcpProxy } from '../support/tcp-proxy.ts'
import { skipSuffix } from '../crash/disk.ts'
import { newDatabase } from '../support/shared-servers.ts'
import { get, headrace, type Node, onlyDocument, post, social, startNode, temporaryFolder } from './headrace.ts'

const app = fileURLToPath(new URL('doctor-app.mjs', import.meta.url))
const soon = { timeout: 60_000, interval: 250 }

async function started({ onTestFinished }: TestContext, url: string, more = {}, file = app): Promise<Node> {
  const folder = temporaryFolder()
  const environment = { SHOP_URL: url, ...more }
  const node = await startNode(file, folder.path, [], { environment })
  onTestFinished(async () => {
    await node.stop('SIGKILL')
    folder.drop()
  })
  return node
}

async function migrated(server: 'postgres' | 'mariadb'): Promise<string> {
  const url = await newDatabase(server)
  const schema = 'create table if not exists counter (id varchar(20) primary key, n bigint not null)'
  const participant = await (server === 'postgres' ? postgres : mysql)('shop', { url, schema }).connect()
  await participant.migrate()
  await participant.close()
  return url
}

async function session({ onTestFinished }: TestContext, url: string, name: string, text: string): Promise<pg.Client & { pid: number }> {
  const client = new pg.Client({ connectionString: url, application_name: name })
  client.on('error', () => {})
  onTestFinished(() => client.end())
  await client.connect()
  const { rows } = await client.query('select pg_backend_pid() as pid')
  await client.query(`begin; ${text}`)
  return Object.assign(client, { pid: rows[0].pid as number })
}

const add = (node: Node, id: string, headers = {}) => post(node.url, 'counter.add', randomUUID(), { id }, headers)
const later = { prefer: 'respond-async' }
const report = async ({ url }: Node): Promise<Report> => (await get(`${url}/admin/doctor`)).body as unknown as Report
const isWell = (node: Node) => vi.waitFor(async () => expect(await report(node)).toMatchObject({ ok: true, warnings: 0 }), soon)

/** Waits until the first finding in the doctor's report is an error of the given check, with text that matches `found`. */
function cause(node: Node, check: string, found: RegExp): Promise<Finding> {
  return vi.waitFor(async () => {
    const { findings } = await report(node)
    expect(findings[0], JSON.stringify(findings)).toMatchObject({ check, level: 'error', found: expect.stringMatching(found) })
    return findings[0] as Finding
  }, soon)
}

const noPostgres = serverMissing('postgres')
const noMariadb = serverMissing('mariadb')

describe.skipIf(noPostgres !== null)(`on PostgreSQL${skipSuffix(noPostgres)}`, () => {
  test('a standby names the session that locks a row, the owner logs start and end, and a dead node is reported', async (t) => {
    const url = await migrated('postgres')
    const owner = await started(t, url)
    const standby = await started(t, url)
    for (const id of ['hot', 'other']) await add(standby, id)
    await isWell(standby)
    await session(t, url, 'innocent', "update counter set n = 0 where id = 'other'")
    const holder = await session(t, url, 'report\u001b[2J', "select * from counter where id = 'hot' for update")
    await add(standby, 'hot', later)
    const held = await cause(standby, 'held-row', /^The key "hot" .* a row of 'counter' in 'shop'\. The lock is held by session/)
    expect(held.details?.['holders']).toMatchObject([
      { session: holder.pid, user: expect.any(String), state: 'idle in transaction', transactionMs: expect.any(Number) },
    ])
    const doctorResult = await headrace(['doctor', '--url', standby.url])
    expect([doctorResult.code, doctorResult.stdout.split('\n')[0]]).toEqual([1, expect.stringMatching(/✗ +held-row .*application 'report/)])
    expect(await owner.line(/Problem began \(held-row\)/)).toContain(`session ${holder.pid} `)

    await (await session(t, url, 'operator', /select pg_terminate_backend\(\d+\)/.exec(held.remedy ?? '')?.[0] ?? '')).query('commit')
    await isWell(standby)
    const well = await headrace(['doctor', '--json', '--url'], { environment: { HEADRACE_URL: standby.url } })
    expect([well.code, onlyDocument(well)]).toMatchObject([
      0,
      { ok: true, findings: expect.arrayContaining([expect.objectContaining({ check: 'owner' })]) },
    ])

    await standby.stop('SIGKILL')
    await cause(owner, 'nodes', /^No heartbeat from '/)
    await Promise.all([owner.line(/Problem ended \(held-row\)/), owner.line(/Problem began \(nodes\)/)])
  })

  test("a standby reports the owner's time and round trips per command, and the owner exports them as metrics", async (t) => {
    const url = await migrated('postgres')
    const owner = await started(t, url)
    const standby = await started(t, url)
    await add(standby, 'a')
    expect((await report(standby)).findings.find(({ check }) => check === 'commands')).toMatchObject({
      level: 'info',
      found: expect.stringMatching(/^Share of the owner's time .* 'counter\.add' .* round trips? each/),
      details: { commands: [{ command: 'counter.add' }] },
    })
    expect(await (await fetch(`${owner.url}/metrics`)).text()).toMatch(
      /^headrace_command_round_trips_total\{command="counter\.add"\} [1-9]/m,
    )
  })

  test('reports the session that locks a whole table, an unresponsive database, and a paused owner process', async (t) => {
    const url = await migrated('postgres')
    const proxy = await TcpProxy.to(Number(new URL(url).port))
    t.onTestFinished(() => proxy.close())
    const node = await started(t, url.replace(/:\d+\//, `:${proxy.port}/`))
    const migration = await session(t, url, 'migration', 'lock table counter')
    await add(node, 'a', later)
    await cause(node, 'held-row', /The lock is held by session \d+ \(.*application 'migration'/)
    await migration.query('rollback')
    await isWell(node)

    const { pid } = (await post(node.url, 'owner.pid', 'pid', {})).body['result'] as { pid: number }
    process.kill(pid, 'SIGSTOP')
    try {
      expect(await report(node)).toMatchObject({ ok: false, findings: [{ check: 'process', level: 'error' }, { level: 'unknown' }] })
    } finally {
      process.kill(pid, 'SIGCONT')
    }
    await isWell(node)

    proxy.hold('up', 'down')
    await cause(node, 'database', /^'shop' does not respond/)
  })

  test("still responds when the user's pool has no free connection", async (t) => {
    const node = await started(t, await migrated('postgres'), { OWN_POOL: '1' })
    post(node.url, 'pool.drain', 'drain', {}).catch(() => undefined)
    await cause(node, 'database', /no free connection/)
  })
})

describe.skipIf(noMariadb !== null)(`on MariaDB${skipSuffix(noMariadb)}`, () => {
  test('names the session that may hold a row lock, or the privilege that is needed to find the session', async (t) => {
    const url = await migrated('mariadb')
    const root = await createConnection(url)
    t.onTestFinished(() => root.end())
    const user = `doctor_${randomUUID().slice(0, 8)}`
    await root.query(`create user '${user}'@'%'`)
    await root.query(`grant all on ${new URL(url).pathname.slice(1)}.* to '${user}'@'%'`)
    const node = await started(t, url.replace(/\/\/[^@]*@/, `//${user}@`))
    await add(node, 'hot')
    const holder = await createConnection(url)
    t.onTestFinished(() => holder.end())
    await holder.query('begin')
    await holder.query("update counter set n = 0 where id = 'hot'")
    await add(node, 'hot', later)
    expect((await cause(node, 'held-row', /The lock holder is unknown/)).remedy).toContain('PROCESS')
    await root.query(`grant process on *.* to '${user}'@'%'`)
    const held = await cause(node, 'held-row', new RegExp(`The lock may be held by session ${holder.threadId} \\(user '`))
    expect(held.remedy).toContain(`kill ${holder.threadId}`)
  })
})

test('an address without the operator routes is reported as the wrong port', async (t) => {
  const node = await started(t, '', {}, social)
  const proxy = createServer((_request, response) => {
    fetchAdmin(`${node.url}/admin/nothing`)
      .then(async (upstream) => response.writeHead(upstream.status).end(await upstream.text()))
      .catch(() => response.destroy())
  })
  t.onTestFinished(() => void proxy.close())
  await once(proxy.listen(0, '127.0.0.1'), 'listening')
  const { stderr } = await headrace(['doctor', '--url', `:${(proxy.address() as AddressInfo).port}`])
  expect(stderr).toContain('Specify the operations port')
})
