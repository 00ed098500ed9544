/**
 * Tests the subcommands for an app whose home moves to PostgreSQL, or is there already and decides for other databases.
 * src/home/move/move.long.test.ts tests what the move keeps and refuses.
 */
import { chmodSync, cpSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import type { MoveResult } from '../../src/tools/cli/migrate/home-move.ts'
import { startPostgres } from '../../src/tools/dev-servers/postgres.ts'
import type { Server } from '../support/dev-servers/servers.ts'
import { newFolder, rowsIn } from '../support/home/sqlite/homes.ts'
import { moveCrashPointNames } from '../../src/std/crash-point.ts'
import type { Doubt } from '../../src/components/transaction/coordinator/in-doubt.ts'
import { expectDataIntact, loadStoredApp, type StoredApp, startStoredApp } from '../compatibility/apps/stored.ts'
import { releasesSince } from '../compatibility/releases.ts'
import { collectEvents } from '../support/apps.ts'
import { refusingAddress } from '../support/refusing-address.ts'
import { newDatabase } from '../support/shared-servers.ts'
import { onPostgres, runAppKilledAt } from './databases.ts'
import { headrace, onlyDocument, startNode, temporaryFolder } from './headrace.ts'
import { type Migration, missing } from './migration.ts'

const shopFile = fileURLToPath(new URL('../compatibility/apps/app.ts', import.meta.url))
const named = { HOME_DATABASE: 'stock' }

async function migrate(file: string, environment: Record<string, string>, ...args: string[]) {
  const ended = await headrace(['migrate', file, '--json', ...args], { environment })
  return { ...onlyDocument<Migration & { home?: MoveResult }>(ended), code: ended.code, text: ended.stderr }
}

/** An app on two databases. HOME_DATABASE names 'stock' as home, or with a URL a database that no command uses. */
const appText = `
  import { accept, command, defineApp } from 'headrace'
  import { postgres } from 'headrace/postgres'
  const any = { '~standard': { version: 1, vendor: 'test', validate: (value) => ({ value }) } }
  const { STOCK_URL, WALLET_URL, HOME_DATABASE } = process.env
  const schema = 'create table if not exists entry (id text primary key)'
  const [stock, wallet] = [postgres('stock', { url: STOCK_URL, schema }), postgres('wallet', { url: WALLET_URL, schema })]
  const move = command('move', {
    input: any, key: () => 'k', databases: { stock, wallet },
    async run({ id, databases }) {
      for (const database of [databases.stock, databases.wallet]) await database.insertMany('entry', [{ id }])
      return accept()
    },
  })
  const home = !HOME_DATABASE ? undefined : HOME_DATABASE === 'stock' ? stock : postgres('state', { url: HOME_DATABASE })
  export default defineApp({ name: 'moves', commands: [move], home })`

describe.skipIf(missing !== null)(`a home that moves to PostgreSQL${missing === null ? '' : ` (${missing})`}`, () => {
  const migrateShop = (data: StoredApp, ...args: string[]) => migrate(shopFile, { ...data.environment, ...named }, ...args)

  test('is only reported by --check and --only, and is missed with a wrong --data', async () => {
    const data = await loadStoredApp('0.3.0', 'servers')
    const path = join(data.dataDir, 'home.sqlite')
    const bytes = readFileSync(path)
    const wrong = await migrateShop(data, '--data', newFolder())
    expect(wrong).toMatchObject({ code: 1, ok: false, home: { state: 'refused', error: { code: 'database-claimed' } } })
    expect(wrong.text).toContain("pass the app's data directory with --data")
    const checked = await migrateShop(data, '--check')
    expect(checked).toMatchObject({ code: 1, home: { state: 'pending', file: path } })
    expect(checked.text).toMatch(/The move of .* is pending.\n.*without --check/)
    expect(await migrateShop(data, '--only', 'stock')).toMatchObject({ code: 0, home: { state: 'pending' } })
    expect(readFileSync(path).equals(bytes)).toBe(true)
    await expectDataIntact(data)
  })

  test.for(releasesSince('0.2.0'))('has all data of release %s, and is found without home', async (release) => {
    const data = await loadStoredApp(release, 'servers')
    const { STOCK = '' } = data.environment
    const moved = await migrate(
      shopFile,
      { ...data.environment, ...named, STOCK: `postgres://${refusingAddress}/x` },
      '--url',
      `stock=${STOCK}`,
    )
    expect(moved, moved.text).toMatchObject({ code: 0, home: { state: 'moved', counts: { dead: 2 } } })
    // Earlier releases refuse a format that is higher than theirs.
    expect(rowsIn(data.dataDir, 'home', 'select format from headrace_home')).toEqual(['headrace-mark-7002'])
    const notices = collectEvents('headrace:notice')
    await expectDataIntact(data)
    expect(notices.filter(({ level }) => level === 'error')).toEqual([])
    const again = await migrate(shopFile, data.environment, '--check')
    expect(again).not.toHaveProperty('home')
    expect(
      again.databases[0]?.findings.map(({ name }) => name),
      'stock is checked as home',
    ).not.toContain('prepare')
    const backup = await headrace(['backup', join(newFolder(), 'copy'), '--data', data.dataDir])
    expect(backup.stderr).toContain('has moved to PostgreSQL.')
  })

  test.for(['recovery.between-branches', ...moveCrashPointNames])(
    'is in one place after a kill at %s, and a second run finishes',
    async (point) => {
      const data = await loadStoredApp('0.3.0', 'servers')
      const environment = { ...data.environment, ...named, HEADRACE_CRASH_POINT: point }
      expect((await headrace(['migrate', shopFile], { environment })).signal).toBe('SIGKILL')
      const isInPostgres = point === 'move.after-decision'
      const isClosed = isInPostgres || point === 'move.after-close' || point === 'move.before-decision'
      const [format] = rowsIn(data.dataDir, 'home', 'select format from headrace_home')
      expect(format === 'headrace-mark-7001').toBe(isClosed)
      const refusal = /run headrace migrate/i
      if (isInPostgres) await (await startStoredApp(data)).app.stop()
      else await expect(startStoredApp(data, named)).rejects.toThrow(refusal)
      if (!isClosed) await (await startStoredApp(data)).app.stop()
      else if (!isInPostgres) await expect(startStoredApp(data)).rejects.toThrow(refusal)
      expect(await migrateShop(data)).toMatchObject({ code: 0, home: { state: 'moved' } })
      await expectDataIntact(data, named)
    },
  )

  test('comes from a journal of 0.1.0 at the first start, even if the app has other servers', async () => {
    const data = await loadStoredApp('0.1.0', 'servers')
    expect(await migrateShop(data)).toMatchObject({ code: 0, home: { state: 'journal' } })
    await expectDataIntact(data, named)
  })

  test("comes from the app's former SQLite database, if --data names that file", async () => {
    const data = await loadStoredApp('0.3.0', 'file')
    const [STOCK, path] = [await newDatabase('postgres'), join(data.dataDir, 'shop.sqlite')]
    chmodSync(path, 0o600)
    const onServer = { ...data, environment: { ...data.environment, STOCK } }
    expect((await migrateShop(onServer)).text).toContain(`add --data ${path}`)
    const moves = rowsIn(data.dataDir, 'shop', "select format('insert into moves values (%d, %Q, %d)', position, sku, units) from moves")
    const orders = rowsIn(data.dataDir, 'shop', "select format('insert into orders values (%d, %Q, %Q)', position, id, tenant) from orders")
    await onPostgres(STOCK, ...[...moves, ...orders].map(String))
    expect(await migrateShop(onServer, '--data', path)).toMatchObject({ code: 0, home: { state: 'moved' } })
    await expect(startStoredApp(data)).rejects.toMatchObject({ code: 'home-moved' })
    await expectDataIntact(onServer)
  })

  describe('on a server without prepared transactions', () => {
    const folder = temporaryFolder()
    const file = join(folder.path, 'app.mjs')
    let server: Server
    beforeAll(async () => {
      writeFileSync(file, appText)
      server = await startPostgres({ maxPreparedTransactions: 0 })
    })
    afterAll(async () => {
      await server?.stop()
      folder.drop()
    })

    test('passes the checks, decides for headrace tx, and is not released', async () => {
      const dataDir = newFolder()
      const before = { STOCK_URL: await newDatabase('postgres'), WALLET_URL: await newDatabase('postgres'), HEADRACE_DATA_DIR: dataDir }
      const environment = { ...before, HOME_DATABASE: server.url }
      const tx = (...args: string[]) => headrace(['tx', ...args, file, '--json'], { environment })
      const doubts = async () => onlyDocument<{ doubts: Doubt[] }>(await tx('ls')).doubts
      const entries = () => onPostgres(before.WALLET_URL, 'select id from entry order by id')
      expect(await migrate(file, before)).toMatchObject({ code: 0 })
      await runAppKilledAt('transaction.after-decision', { file, dataDir, id: 'a', environment: before })
      const copy = newFolder()
      cpSync(dataDir, copy, { recursive: true })
      expect(await migrate(file, environment)).toMatchObject({ code: 0, home: { state: 'moved', counts: { outcomes: 1 } } })
      expect(await entries()).toEqual([{ id: 'a' }])

      await runAppKilledAt('transaction.after-decision', { file, dataDir, id: 'b', environment })
      // The copy lacks the decision, and must not roll the branches back.
      const onCopy = await headrace(['start', file, '--port', '0', '--data', copy], { environment: before })
      expect(onCopy.stderr).toContain('refuses epoch')
      const [decided] = await doubts()
      expect(decided).toMatchObject({ state: 'unfinished', verdict: 'commit' })
      const gid = decided?.gid ?? ''
      expect(await tx('resolve', gid, 'abort', '--yes')).toMatchObject({ code: 1, stderr: expect.stringContaining("decided 'commit'") })
      const blind = await tx('resolve', gid, 'abort', '--yes', '--url', `state=postgres://${refusingAddress}/x`)
      expect(blind).toMatchObject({ code: 3, stderr: expect.stringContaining("may be the app's home") })

      await runAppKilledAt('transaction.before-decision', { file, dataDir, id: 'c', environment })
      const [undecided] = await doubts()
      expect(undecided).toMatchObject({ state: 'undecided' })
      expect(await tx('resolve', undecided?.gid ?? '', 'abort', '--yes')).toMatchObject({ code: 0 })
      expect(await entries()).toEqual([{ id: 'a' }, { id: 'b' }])

      const node = await startNode(file, dataDir, [], { environment })
      onTestFinished(() => void node.child.kill('SIGKILL'))
      expect(onlyDocument(await tx('resolve', gid, 'abort', '--yes'))).toMatchObject({ error: { code: 'node-runs' } })
      await node.stop()
      const { databases } = await migrate(file, environment, '--release', '--yes')
      expect(databases).toMatchObject([{ released: true }, { released: true }, { name: 'state', released: false }])
    })
  })
})
