/**
 * Checks that an unchanged app starts on the data that each release stored, even if the first start is killed partway
 * through. Release 0.1.0 stored its state in a journal (`journal.sqlite`), which the first start imports into home.
 */
import { cpSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { postgres } from 'headrace/postgres'
import { describe, expect, onTestFinished, test } from 'vitest'
import { holdEpochLock, lockIdOf } from '../../../src/databases/postgres/epoch-locks.ts'
import type { PostgresParticipant } from '../../../src/databases/postgres/participant.ts'
import { insertHome, selectHomeUnlocked } from '../../../src/home/postgres/statements.ts'
import { initialRotation } from '../../../src/home/postgres/table-rotation.ts'
import { newFolder, rowsIn, tamper } from '../../support/home/sqlite/homes.ts'
import { homesIn } from '../../../src/home/sqlite/read-only-home.ts'
import { serverMissing } from '../../support/dev-servers/servers.ts'
import { headrace, onlyDocument, post, startNode } from '../../cli/headrace.ts'
import { isNightly, nightly } from '../../support/tiers.ts'
import { everyPair } from '../../support/every-pair.ts'
import { runSql } from '../dumps.ts'
import { type Release, releases } from '../releases.ts'
import { isServer, type Layout, layouts } from './layouts.ts'
import { inputs } from './orders.ts'
import { shop } from './shop.ts'
import { expectDataIntact, type StoredApp, startStoredApp, loadStoredApp } from './stored.ts'

const file = (name: string): string => fileURLToPath(new URL(name, import.meta.url))
const missing = serverMissing('postgres') ?? serverMissing('mariadb')
const all = Object.keys(layouts) as Layout[]
const placesOf = (layout: Layout): string[] => Object.values(layouts[layout])

describe.skipIf(missing !== null)(`stored data${missing === null ? '' : ` (${missing})`}`, () => {
  const isInMiddle = (release: Release): boolean => release !== releases[0] && release !== releases.at(-1)
  /** Of a release in the middle, CI opens one layout with home in SQLite, and one with home in PostgreSQL. */
  const layoutsOf = (release: Release): readonly Layout[] => (isInMiddle(release) && !isNightly ? ['files', 'postgres'] : all)
  const stores = releases.flatMap((release) => layoutsOf(release).map((layout) => [release, layout] as const))
  /**
   * Starting a node is slow, so only some cases start a node: every layout of 0.1.0, and for later releases one layout
   * with home in SQLite and one with home in PostgreSQL. CI starts no node for a release in the middle.
   */
  const startsNode = ([release, layout]: (typeof stores)[number]): boolean =>
    release === '0.1.0' || ((isNightly || !isInMiddle(release)) && (layout === 'file' || layout === 'postgres'))

  test.for(stores.filter((each) => !startsNode(each)))('of %s, in the layout %s, is opened by the app', async ([release, layout]) => {
    await expectDataIntact(await loadStoredApp(release, layout), layout === 'files' ? { HOME_DATABASE: 'orders' } : {})
  })

  test.for(stores.filter(startsNode))('of %s, in the layout %s, is served by headrace start', async ([release, layout]) => {
    const data = await loadStoredApp(release, layout)
    const node = await startNode(file('app.ts'), data.dataDir, [], { environment: data.environment })
    onTestFinished(() => void node.child.kill('SIGKILL'))
    const again = await fetch(`${node.url}/commands/order.buy`, {
      method: 'POST',
      headers: { 'content-type': 'application/json', 'idempotency-key': 'sold' },
      body: JSON.stringify(inputs.sold, null, 2),
    })
    expect(await again.text()).toBe(JSON.stringify(data.answers.sold))
    expect((await post(node.url, 'order.buy', 'fresh', { sku: 'a', units: 1 })).body).toMatchObject({ result: { left: 6 } })
    const { code, stdout, stderr } = await node.stop()
    expect(code).toBe(0)
    expect((stdout + stderr).match(/has taken over .*journal\.sqlite/g)?.length ?? 0).toBe(release === '0.1.0' ? 1 : 0)
    await expectDataIntact(data, {}, ['fresh'])
  })

  const pages = [1, 2, 3, 4, 5].map((page) => `journal.between-pages:${page}`)
  /** The environment that makes the app explicitly name its PostgreSQL database as home. */
  const named = { HOME_DATABASE: 'stock' }
  const cases = [...all.map((layout) => [layout, {}] as const), ['postgres', named] as const].flatMap(([layout, more]) => {
    const files = placesOf(layout).filter((place) => !isServer(place))
    return [
      ...files.map((_, index) => `journal.after-redo:${index + 1}`),
      ...(placesOf(layout).some(isServer) ? ['recovery.after-decide', 'recovery.between-branches', 'transaction.before-forget'] : []),
      ...[...pages, 'journal.before-close', 'journal.before-decision', 'journal.after-decision'],
      // After the import, startup writes a marker into each SQLite file other than home, so it also reaches these crash points.
      ...(layout === 'files' ? ['redo.before-apply', 'redo.between-files'] : []),
    ].map((point) => [layout, more, point] as const)
  })

  async function killAt(point: string, { environment }: StoredApp, more: object): Promise<void> {
    const { signal, stderr } = await headrace(['run', file('start.ts')], {
      environment: { ...environment, ...more, HEADRACE_CRASH_POINT: point },
    })
    expect(signal, stderr).toBe('SIGKILL')
  }

  const pairs = everyPair(cases, ([layout, more, point]) => [point, String(more === named), String(placesOf(layout).some(isServer))])

  test.for([['files', {}, 'journal.before-decision'] as const, ['postgres', named, 'journal.between-pages:3'] as const, ...nightly(pairs)])(
    'of a journal, in the layout %s with %o, is imported exactly once after a kill at %s',
    async ([layout, more, point]) => {
      const data = await loadStoredApp('0.1.0', layout)
      await killAt(point, data, more)
      await expectDataIntact(data, more)
    },
  )

  test("of a journal with one PostgreSQL database stays in a file, coexists with another app's home, and allows a new database", async () => {
    const data = await loadStoredApp('0.1.0', 'postgres')
    const other = await startStoredApp(data, { HEADRACE_DATA_DIR: newFolder() }, { name: 'billing' })
    await other.app.stop()
    await expectDataIntact(data)
    expect(homesIn(data.dataDir)).toEqual([join(data.dataDir, 'home.sqlite')])
    const { app, buy } = await startStoredApp(data, { ORDERS: 'orders' })
    expect(await app.submit(buy, inputs.sold, { id: 'sold' })).toEqual(data.answers.sold)
  })

  describe('of a journal, for an app that names PostgreSQL as its home,', () => {
    test('is available to every node once home commits the import, and until then nodes without the journal are refused', async () => {
      const data = await loadStoredApp('0.1.0', 'postgres')
      const dataDir = newFolder()
      const elsewhere = { ...data, dataDir, environment: { ...data.environment, HEADRACE_DATA_DIR: dataDir } }
      await expect(startStoredApp(elsewhere)).rejects.toMatchObject({ code: 'database-claimed' })
      await killAt('journal.after-decision', data, named)
      // Release 0.1.0 opens only a journal of format 2, so a different format locks that release out.
      expect(rowsIn(data.dataDir, 'journal', "select value from meta where name = 'format'")).not.toEqual([2])
      await expectDataIntact(elsewhere)
    })

    test('is not imported if its outcomes would come too close to outcomesMax', async () => {
      const data = await loadStoredApp('0.1.0', 'postgres')
      const columns = 'hash, status, digest, body, position, partition, at, crc'
      const more = 'with recursive more (i) as (select 1 union all select i + 1 from more where i < 600)'
      tamper(
        data.dataDir,
        'journal',
        `${more} insert into outcome (id, ${columns}) select id || i, ${columns} from more, outcome where n = 1`,
      )
      await expect(startStoredApp(data, named, { outcomesMax: 1_000 })).rejects.toThrow('raise it to at least 1212')
      await (await startStoredApp(data, named, { outcomesMax: 1_212 })).app.stop()
    })

    test('is refused if a copy from before the import is restored', async () => {
      const [data, backup] = [await loadStoredApp('0.1.0', 'postgres'), newFolder()]
      cpSync(data.dataDir, backup, { recursive: true })
      await expectDataIntact(data, named)
      const putBack = { environment: { ...data.environment, HEADRACE_DATA_DIR: backup } }
      await expect(startStoredApp(putBack, named)).rejects.toThrow('a copy that was put back')
      await expect(startStoredApp(putBack)).rejects.toThrow('a copy that was put back')
    })

    /** Leaves a PostgreSQL session open in the middle of the transaction that creates home, as happens when a node loses power. */
    async function leftSession({ dataDir, environment }: StoredApp, isTakeover: boolean): Promise<void> {
      const [identity] = rowsIn(dataDir, 'journal', "select value from meta where name = 'deployment'") as [string]
      const participant = (await postgres('stock', { url: environment['STOCK'] ?? '' }).connect()) as PostgresParticipant
      onTestFinished(() => participant.close())
      await participant.query([selectHomeUnlocked()])
      await participant.applyPendingSteps(60_000)
      const branch = await participant.begin({ gid: 'home', statementTimeoutMs: 60_000 })
      onTestFinished(() => branch.abort())
      const held = { owner: '', epoch: 1, batch: 0, position: 0, openMs: 0, rotation: initialRotation, tried: null, closed: true }
      await branch.query([...(isTakeover ? [holdEpochLock(lockIdOf(identity), 0)] : []), insertHome('shop', identity, '', '', held, null)])
    }

    test('is imported even if a power failure has left the session of the previous attempt open', async () => {
      const data = await loadStoredApp('0.1.0', 'postgres')
      await leftSession(data, true)
      await expectDataIntact(data, named)
    })

    test('does not delay a stop while the import waits for the database', async () => {
      const data = await loadStoredApp('0.1.0', 'postgres')
      await leftSession(data, false)
      const { app } = shop({ ...data.environment, ...named }, { statementTimeoutMs: 3_600_000 })
      const refused = expect(app.start()).rejects.toMatchObject({ code: 'stopping' })
      const waits = "select from pg_stat_activity where datname = current_database() and wait_event = 'transactionid'"
      await expect.poll(() => runSql(data.environment['STOCK'] ?? '', waits)).toHaveLength(1)
      await app.stop()
      await refused
    })
  })

  test('of a journal has its prepared transactions rolled back if the journal has no decision for them', async () => {
    const data = await loadStoredApp('0.1.0', 'servers')
    const { STOCK = '' } = data.environment
    const [{ gid } = {}] = await runSql(STOCK, 'select gid from pg_prepared_xacts where database = current_database()')
    const undecided = String(gid).replace('_1.', '_2.')
    await runSql(STOCK, `begin; insert into moves values (99, 'e', -9); prepare transaction '${undecided}'`)
    await expectDataIntact(data)
    expect(await runSql(STOCK, 'select gid from pg_prepared_xacts where database = current_database()')).toEqual([])
  })

  test('of a journal is refused by headrace tx before the first start, because only the journal has its decisions', async () => {
    const data = await loadStoredApp('0.1.0', 'postgres')
    const listed = onlyDocument(await headrace(['tx', 'ls', file('app.ts'), '--json'], data))
    expect(listed).toMatchObject({ error: { code: 'data-missing', hint: expect.stringContaining('Start the app once') as string } })
    await expectDataIntact(data)
  })
})
