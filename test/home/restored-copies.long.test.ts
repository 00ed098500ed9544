/**
 * Tests that a copy of home calls no `perform` until an operator allows it, and that the live home is never mistaken
 * for a copy.
 */
import { execFile } from 'node:child_process'
import { cpSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { describe, expect, onTestFinished, test } from 'vitest'
import { z } from 'zod'
import type { DatabaseHandle } from '../../src/databases/contract.ts'
import { programPath } from '../../src/tools/dev-servers/binaries.ts'
import { serverMissing, startPostgres } from '../support/dev-servers/servers.ts'
import { postgres } from '../../src/entries/postgres.ts'
import { sqlite } from '../../src/entries/sqlite.ts'
import { accept, command, defineApp, followUp } from '../../src/entries/index.ts'
import { headrace } from '../cli/headrace.ts'
import { runSql } from '../compatibility/dumps.ts'
import { skipSuffix } from '../crash/disk.ts'
import { startForTest, temporaryFolder } from '../support/apps.ts'
import { newDatabase } from '../support/shared-servers.ts'

const run = promisify(execFile)
const missing = serverMissing('postgres')

/** A data folder, or the URL of a PostgreSQL database. */
type Place = { readonly dataDir: string } | { readonly url: string }

/** Starts an app whose orders send a timer and a call of `perform`. Both are due after `afterMs`. */
async function startShop(place: Place) {
  const shop: DatabaseHandle = 'url' in place ? postgres('shop', place) : sqlite('shop')
  const [charged, released] = [[] as string[], new Set<string>()]
  const shared = { input: z.string(), key: (order: string) => order, databases: { shop } }
  const charge = command('charge', { ...shared, perform: async ({ input }) => charged.push(input), run: () => accept() })
  const release = command('release', { ...shared, internal: true, run: ({ input }) => accept(released.add(input).size) })
  const placeOrder = command('order', {
    ...shared,
    input: z.object({ order: z.string(), afterMs: z.number() }),
    key: ({ order }) => order,
    run: ({ input: { order, afterMs } }) =>
      accept(null, { send: [followUp(charge, order, { afterMs }), followUp(release, order, { afterMs: afterMs + 1 })] }),
  })
  const dataDir = 'dataDir' in place ? place.dataDir : temporaryFolder()
  const app = await startForTest(defineApp({ name: 'shop', commands: [placeOrder, charge, release], dataDir }))
  const order = (name: string, afterMs = 0) => app.submit(placeOrder, { order: name, afterMs })
  return { app, order, charged, released }
}

/** Stores an order whose two follow-ups are not due during the test. */
async function withPendingOrder<T extends Place>(place: T): Promise<T> {
  const { app, order } = await startShop(place)
  await order('pending', 3_600_000)
  await app.stop()
  return place
}

let orders = 0

async function expectLive(place: Place): Promise<void> {
  const { app, order, charged } = await startShop(place)
  const name = `order-${++orders}`
  await order(name)
  await expect.poll(() => charged).toEqual([name])
  await expect.poll(() => app.followUps.list()).toMatchObject({ total: 2, isPerformPaused: false })
  await app.stop()
}

/** Expects that timers run and `perform` waits, also after a restart, and that `allowPerform` ends this for good. */
async function expectCopy(place: Place): Promise<void> {
  const names = [`order-${++orders}`, `order-${++orders}`]
  for (const name of names) {
    const { app, order, charged, released } = await startShop(place)
    await order(name)
    await expect.poll(() => released).toContain(name)
    expect([charged, (await app.followUps.list()).isPerformPaused]).toEqual([[], true])
    if (name === names.at(-1)) {
      await app.followUps.allowPerform()
      await expect.poll(() => charged.toSorted()).toEqual(names.toSorted())
      await expect.poll(() => app.followUps.list()).toMatchObject({ total: 2 })
    }
    await app.stop()
  }
  await expectLive(place)
}

async function succeeds(...args: string[]): Promise<void> {
  const { code, stderr } = await headrace(args)
  expect(code, stderr).toBe(0)
}

describe('a home in a SQLite file', () => {
  test('calls no perform after a backup is restored or started, until an operator allows it', async () => {
    const live = await withPendingOrder({ dataDir: temporaryFolder() })
    const [backup, elsewhere] = [join(temporaryFolder(), 'backup'), temporaryFolder()]
    const running = await startShop(live)
    await succeeds('backup', backup, '--data', live.dataDir)
    await running.app.stop()
    await expectLive(live)

    await succeeds('restore', backup, '--data', elsewhere)
    await expectCopy({ dataDir: elsewhere })
    await succeeds('restore', backup, '--data', live.dataDir, '--replace')
    await expectCopy(live)
    await expectCopy({ dataDir: backup })
  })

  test('calls no perform in a copy of its data folder, and goes on calling it through a symbolic link', async () => {
    const live = await withPendingOrder({ dataDir: temporaryFolder() })
    const [copy, link] = [temporaryFolder(), join(temporaryFolder(), 'link')]
    cpSync(live.dataDir, copy, { recursive: true })
    await expectCopy({ dataDir: copy })
    symlinkSync(live.dataDir, link)
    await expectLive({ dataDir: link })
    await expectLive(live)
  })
})

describe.skipIf(missing !== null)(`a home in PostgreSQL${skipSuffix(missing)}`, () => {
  async function liveHome(url: string): Promise<{ readonly url: string }> {
    const participant = await postgres('shop', { url }).connect()
    await participant.migrate()
    await participant.close()
    return withPendingOrder({ url })
  }

  test('calls no perform after a dump is restored, even into the same database, until an operator allows it', async () => {
    const live = await liveHome(await newDatabase('postgres'))
    const file = join(temporaryFolder(), 'shop.dump')
    await run(programPath('pg_dump'), ['--format=custom', `--file=${file}`, live.url])
    await expectLive(live)
    for (const url of [await newDatabase('postgres'), live.url]) {
      await run(programPath('pg_restore'), ['--clean', '--if-exists', `--dbname=${url}`, file])
      await expectCopy({ url })
    }
  })

  test('calls no perform on another server that has assigned the same OIDs, unless pg_upgrade has created that server', async () => {
    const home = await liveHome(await newDatabase('postgres'))
    /** Makes the recorded location that of a server with another identifier, which is older by a number of major versions. */
    const recordOtherServer = (olderBy: number) =>
      runSql(
        home.url,
        `update headrace.headrace_home set location =
          regexp_replace(location, '^[^/]+/[^/]+', '1/' || split_part(location, '/', 2)::integer - ${olderBy})`,
      )
    await recordOtherServer(0)
    await expectCopy(home)
    await recordOtherServer(1)
    await expectLive(home)
    expect(await runSql(home.url, "select from headrace.headrace_home where location like '1/%'")).toEqual([])
  })

  test('goes on calling perform after its tables are rewritten, or moved to another schema', async () => {
    const live = await liveHome(await newDatabase('postgres'))
    await runSql(live.url, 'vacuum full headrace.headrace_home')
    await succeeds('migrate', '--url', `shop=${live.url}`, '--schema', 'ops')
    expect(await runSql(live.url, 'select from ops.headrace_follow_up')).toHaveLength(2)
    await expectLive(live)
  })

  test('goes on calling perform on a promoted standby', async () => {
    const primary = await startPostgres()
    onTestFinished(() => primary.stop())
    await liveHome(primary.url)
    const standby = await startPostgres({ follows: primary })
    onTestFinished(() => standby.stop())
    await runSql(standby.url, 'select pg_promote()')
    await expectLive({ url: standby.url })
  })
})
