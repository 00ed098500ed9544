/** An app of each release starts unchanged on its data, also when that start is killed. */
import { fileURLToPath } from 'node:url'
import { describe, expect, onTestFinished, test } from 'vitest'
import { newFolder, rowsIn } from '../../../src/home/sqlite/files-harness.ts'
import { serverMissing } from '../../../src/testing/servers/binaries.ts'
import { headrace, onlyDocument, post, startNode } from '../../cli/headrace.ts'
import { sampled } from '../../support/sample.ts'
import { runSql } from '../dumps.ts'
import { releases } from '../releases.ts'
import { isServer, type Layout, layouts } from './layouts.ts'
import { inputs } from './orders.ts'
import { mustBeWhole, started, stored } from './stored.ts'

const file = (name: string): string => fileURLToPath(new URL(name, import.meta.url))
const missing = serverMissing('postgres') ?? serverMissing('mariadb')
const all = Object.keys(layouts) as Layout[]
const placesOf = (layout: Layout): string[] => Object.values(layouts[layout])

describe.skipIf(missing !== null)(`stored data${missing === null ? '' : ` (${missing})`}`, () => {
  test.for(releases.flatMap((release) => all.map((layout) => [release, layout] as const)))(
    'of %s, in the layout %s, is served by headrace start',
    async ([release, layout]) => {
      const data = await stored(release, layout)
      const named = release !== '81a1c7f' && layout === 'files' ? { HOME_DATABASE: 'orders' } : {}
      const node = await startNode(file('app.ts'), data.dataDir, [], {
        environment: { ...data.environment, ...named },
      })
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
      expect((stdout + stderr).match(/has taken over .*journal\.sqlite/g)?.length ?? 0).toBe(release === '81a1c7f' ? 1 : 0)
      await mustBeWhole(data, {}, ['fresh'])
    },
  )

  const pages = [1, 2, 3, 4, 5].map((page) => `journal.between-pages:${page}`)
  const cases = all.flatMap((layout) => {
    const files = placesOf(layout).filter((place) => !isServer(place))
    return [
      ...files.map((_, index) => `journal.after-redo:${index + 1}`),
      ...(placesOf(layout).some(isServer) ? ['recovery.after-decide', 'recovery.between-branches', 'transaction.before-forget'] : []),
      ...[...pages, 'journal.before-close', 'journal.before-decision', 'journal.after-decision'],
      // The start that follows gives the other files their marks.
      ...(layout === 'files' ? ['redo.before-apply', 'redo.between-files'] : []),
    ].map((point) => [layout, point] as const)
  })

  test.for(sampled(cases, 12, 'test/compatibility/apps/apps.long'))(
    'of a journal, in the layout %s, is there once after a kill at %s',
    async ([layout, point]) => {
      const data = await stored('81a1c7f', layout)
      const { signal, stderr } = await headrace(['run', file('start.ts')], {
        environment: { ...data.environment, HEADRACE_CRASH_POINT: point },
      })
      expect(signal, stderr).toBe('SIGKILL')
      await mustBeWhole(data)
    },
  )

  test('of a journal goes to PostgreSQL, where no node without it makes a home before, and any node has it after', async () => {
    const data = await stored('81a1c7f', 'postgres')
    const dataDir = newFolder()
    const elsewhere = { ...data, dataDir, environment: { ...data.environment, HEADRACE_DATA_DIR: dataDir } }
    await expect(started(elsewhere)).rejects.toMatchObject({ code: 'database-claimed' })
    await headrace(['run', file('start.ts')], { environment: { ...data.environment, HEADRACE_CRASH_POINT: 'journal.after-decision' } })
    // The release opens format 2 alone.
    expect(rowsIn(data.dataDir, 'journal', "select value from meta where name = 'format'")).not.toEqual([2])
    await mustBeWhole(elsewhere)
  })

  test('of a journal is rolled back on servers where it has no decision', async () => {
    const data = await stored('81a1c7f', 'servers')
    const { STOCK = '' } = data.environment
    const [{ gid } = {}] = await runSql(STOCK, 'select gid from pg_prepared_xacts where database = current_database()')
    const undecided = String(gid).replace('_1.', '_2.')
    await runSql(STOCK, `begin; insert into moves values (99, 'e', -9); prepare transaction '${undecided}'`)
    await mustBeWhole(data)
    expect(await runSql(STOCK, 'select gid from pg_prepared_xacts where database = current_database()')).toEqual([])
  })

  test('of a journal is shown by headrace tx, with its decision, before the first start', async () => {
    const data = await stored('81a1c7f', 'postgres')
    const listed = onlyDocument(await headrace(['tx', 'ls', file('app.ts'), '--json'], data))
    expect(JSON.stringify(listed)).toMatch(/"home":"journal".*"commit"/)
    await mustBeWhole(data)
  })
})
