/** Tests what the doctor reports on PostgreSQL for the different ways in which a lock can be held. */
import { randomUUID } from 'node:crypto'
import { describe, expect, test, vi } from 'vitest'
import { onFinished } from '../../../test/support/concurrent.ts'
import { sendCommand } from '../../../test/support/apps.ts'
import type { App } from '../../process/app-contract.ts'
import { diagnose } from './app-health-diagnostics.ts'
import type { Finding } from '../../link/doctor-report-contract.ts'
import { forward } from '../../link/forward.ts'
import { connectClient, countingApp, createDatabase, startApp } from '../../../test/support/cluster/harness.ts'
import { serverMissing, skipped } from '../../../test/support/dev-servers/servers.ts'

const missing = serverMissing('postgres')
const add = (app: App) => sendCommand(app, 'counter.add', { id: 'hot' })
const lockRow = "update counter set n = 0 where id = 'hot'"

async function running(url: string): Promise<App> {
  const { app } = await startApp(countingApp(url, { retryMaxMs: 500, stopTimeoutMs: 500 }))
  await add(app).outcome
  return app
}

/** The app must know the trigger before it is slow. A new one makes the batch run again, and fire it before the commit. */
async function withSlowCommits(url: string): Promise<App> {
  const client = await connectClient(url)
  const sleeping = (seconds: number) =>
    `create or replace function slowly() returns trigger language plpgsql as 'begin perform pg_sleep(${seconds}); return null; end'`
  await client.query(
    `${sleeping(0)}; create constraint trigger slowly after insert on step initially deferred for each row execute function slowly()`,
  )
  const app = await running(url)
  await client.query(sleeping(4))
  return app
}

async function holding(url: string, text: string): Promise<number> {
  const client = await connectClient(url)
  const { rows } = await client.query('select pg_backend_pid() as pid')
  await client.query(`begin; ${text}`)
  return rows[0].pid
}

/** Starts to read the table `report` in a session that looks like an app query, without waiting for the result. */
async function reading(url: string): Promise<void> {
  const client = await connectClient(url)
  await client.query("set application_name = 'headrace:counters:reads'")
  client.query('select from report').catch(() => undefined)
}

/** Sends a command, and waits until the doctor's first finding matches `found`. */
function cause(app: App, found: RegExp): Promise<Finding> {
  add(app)
  const firstFinding = async (): Promise<Finding> => {
    const { findings } = await diagnose(forward(() => app.link).operations)
    expect(findings[0]?.found, JSON.stringify(findings)).toMatch(found)
    return findings[0] as Finding
  }
  return vi.waitFor(firstFinding, { timeout: 30_000, interval: 250 })
}

// The tests run concurrently, because each test must wait until a problem has lasted long enough to be reported.
describe.skipIf(missing !== null).concurrent(`on PostgreSQL${missing === null ? '' : skipped(missing)}`, () => {
  test('names a long-running reader that blocks the deletion of expired outcomes, while commands continue', async () => {
    const url = await createDatabase()
    const reader = await holding(url, "set application_name = 'pg_dump'; select from headrace.headrace_outcome_3")
    const { app } = await startApp(countingApp(url, { outcomeRetentionMs: 1_000 }))
    const named = await cause(app, new RegExp(`headrace_outcome_3 .* The lock is held by session ${reader} .*application 'pg_dump'`))
    expect(named).toMatchObject({ check: 'clean-up', level: 'warn', remedy: expect.stringContaining(`pg_terminate_backend(${reader})`) })
    await add(app).outcome
  })

  test('names all sessions that share a lock as possible holders', async () => {
    const url = await createDatabase()
    const app = await running(url)
    const share = 'select * from counter for share'
    const [first, second] = [await holding(url, share), await holding(url, share)]
    await cause(app, new RegExp(`may be held by session ${first} .*, or session ${second} `))
  })

  test.each([
    ['locks a table of that name in another schema', 'lock table archive.counter in share mode'],
    ['locks a row of a table of that name in another schema', 'update archive.counter set n = 0'],
    ['keeps a query of the app waiting', 'lock table step in access share mode; lock table report'],
  ])('does not name an unrelated session that %s', async (_, text) => {
    const url = await createDatabase()
    const app = await running(url)
    await (await connectClient(url)).query('create schema archive; create table archive.counter as table counter; create table report ()')
    await holding(url, text)
    await reading(url)
    const pid = await holding(url, lockRow)
    const { details } = await cause(app, /The key "hot" .* held by session/)
    expect(details?.['holders']).toMatchObject([{ session: pid, isSure: true }])
  })

  test('does not blame an unrelated session for a slow commit', async () => {
    const url = await createDatabase()
    const app = await withSlowCommits(url)
    await (await connectClient(url)).query('create table report ()')
    await holding(url, 'lock table report')
    await reading(url)
    expect((await cause(app, /for their commit|Commits are slow/)).found).not.toContain('held by')
  })

  test('reports the name of a prepared transaction that holds the lock', async () => {
    const url = await createDatabase()
    const app = await running(url)
    const [client, name] = [await connectClient(url), `left ${randomUUID()}`]
    await client.query(`begin; ${lockRow}; prepare transaction '${name}'`)
    onFinished(async () => void (await client.query(`rollback prepared '${name}'`)))
    expect((await cause(app, new RegExp(`is held by a transaction .*prepared as '${name}'`))).remedy).toContain('prepared transaction')
  })

  test("names another role's session without the statistics privilege, and says which privilege would show more", async () => {
    const url = await createDatabase()
    const role = `doctor_${randomUUID().slice(0, 8)}`
    const privileges = `grant all on all tables in schema public, headrace to ${role}; grant all on schema headrace to ${role}`
    await (await connectClient(url)).query(`create role ${role} login; ${privileges}`)
    const app = await running(url.replace(/\/\/[^@]*@/, `//${role}@`))
    const pid = await holding(url, `savepoint inside; ${lockRow}`)
    await cause(app, new RegExp(`is held by session ${pid} \\(user '.*pg_read_all_stats`))
  })

  test('reports a lock on a Headrace table as a problem of home', async () => {
    const url = await createDatabase()
    const app = await running(url)
    const pid = await holding(url, 'lock table headrace.headrace_home in share mode')
    expect(await cause(app, new RegExp(`is held by session ${pid} `))).toMatchObject({ check: 'home', level: 'error' })
  })

  test('reports a commit that does not finish as a problem of home', async () => {
    const app = await withSlowCommits(await createDatabase())
    expect(await cause(app, /waited .* for their commit|Commits are slow/)).toMatchObject({ check: 'home' })
  })
})
