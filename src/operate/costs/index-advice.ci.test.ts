import { expect, test } from 'vitest'
import { z } from 'zod'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { type Engine, openDatabase } from '../../../test/support/tables.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { accept, command, defineApp, query, table } from '../../entries/index.ts'

interface Bid {
  id: number
  lot: number
  amount: number
  note: string
}

const rows = Array.from({ length: 1_010 }, (_, id) => `(${id}, ${id < 1_000 ? 1 : 2}, ${id}, 'x')`)
// MariaDB sorts even with an index on the amount, because the amount and the key have different directions.
const schemaOf = (
  engine: Engine,
): string => `create table bid (id integer primary key, lot int, amount int, note text); create index by_lot on bid (lot${engine === 'mariadb' ? ', amount' : ''});
  create table draft (id integer primary key, lot int, amount int, note text); insert into bid values ${rows.join(', ')}`

for (const engine of ['sqlite', 'postgres', 'mariadb'] as const) {
  const missing = engine === 'sqlite' ? null : serverMissing(engine)
  test.skipIf(missing !== null)(
    `${engine}: names each read without an index, until its statement has run${skipSuffix(missing)}`,
    async () => {
      const { handle, runExternal } = await openDatabase(engine, schemaOf(engine))
      const tables = { bids: table<Bid>(handle, 'bid').key('id'), drafts: table<Bid>(handle, 'draft').key('id') }
      const input = z.object({ lot: z.int() })
      const place = command('place', {
        input,
        key: ({ lot }) => lot,
        tables,
        async run({ input: { lot }, tables: { bids, drafts } }) {
          await bids.find({ lot }, { orderBy: { amount: 'desc' }, limit: 2 })
          await bids.count({ note: 'y' })
          await drafts.find({ lot })
          // An index serves each of these.
          await Promise.all([
            bids.count(),
            bids.count({ lot, amount: { gt: 1 } }),
            bids.find({}, { limit: 1 }),
            bids.find({ lot }, { limit: 1 }),
          ])
          return accept()
        },
      })
      const list = query('list', { input, tables, load: ({ lot }, { drafts }) => drafts.count({ amount: { gte: lot } }) })
      const app = await startForTest(defineApp({ name: 'auction', dataDir: temporaryFolder(), commands: [place], queries: [list] }))
      const findings = async () => ((await app.link.operations.troubles()) ?? []).filter(({ check }) => check === 'missing-index')
      const texts = async () => (await findings()).map(({ level, found }) => `${level} ${found}`)

      await app.submit(place, { lot: 2 })
      await app.query(list, { lot: 2 })
      const scans = [
        "warn Command 'place' reads 'bid' by note. No index serves that read, so it scans the table.",
        "info Command 'place' reads 'draft' by lot. No index serves that read, so it scans the table.",
        "info Query 'list' reads 'draft' by amount. No index serves that read, so it scans the table.",
      ]
      // The doctor does not wait for a slow check.
      const patience = { timeout: 20_000 }
      await expect.poll(texts, patience).toEqual(scans)
      await app.submit(place, { lot: 1 })
      const sort = "warn Command 'place' reads 'bid' by lot, amount, id. No index has that order, so each read sorts at least 1000 rows."
      await expect.poll(texts, patience).toEqual([sort, ...scans])

      for (const { details } of await findings()) await runExternal(String(details?.['statement']))
      await expect.poll(texts, patience).toEqual([])
    },
  )
}
