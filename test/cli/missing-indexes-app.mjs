/** An app whose command and query read without an index. */
import { accept, command, defineApp, query, table } from 'headrace'
import { sqlite } from 'headrace/sqlite'
import { z } from 'zod'

const shop = sqlite('shop', { schema: 'create table if not exists bid (id integer primary key, lot text, bidder text)' })
const tables = { bids: table(shop, 'bid').key('id') }
const input = z.object({ lot: z.string() })

const place = command('place', {
  input,
  key: ({ lot }) => lot,
  tables,
  run: async ({ tables: { bids } }) => accept(await bids.count({ bidder: 'ann' })),
})
const list = query('list', { input, tables, load: ({ lot }, { bids }) => bids.find({ lot }) })

export default defineApp({ name: 'auction', commands: [place], queries: [list] })
