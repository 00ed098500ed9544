/** The shared test suite for views that are declared with a key. */
import { expect, it } from 'vitest'
import { z } from 'zod'
import { errorOf, startForTest, temporaryFolder } from '../../apps.ts'
import { type Engine, openDatabase, type Step, startSteps } from '../../tables.ts'
import { accept, command, defineApp, query, table } from '../../../../src/entries/index.ts'
import { type Item, items } from './conformance.ts'

const schema = `${items}; create view total as select tag, count(*) as size from item group by tag; create view tagged as select * from item`
const several = /several rows with the same key \(tag\)/

export function viewsOn(engine: Engine): void {
  it('shows a command all earlier writes through a view, and refuses a get() that finds two rows', async () => {
    const { handle } = await openDatabase(engine, schema)
    const shop = await startSteps({
      item: table<Item>(handle, 'item').key('id'),
      total: table(handle, 'total', { readOnly: true }).key('tag'),
      tagged: table(handle, 'tagged', { readOnly: true }).key('tag'),
      appended: table(handle, 'total'),
    })
    const add =
      (id: number): Step =>
      async ({ item, total }) => {
        const before = await total.get('b')
        item.insert({ id, tag: 'b' })
        return accept([before.size, (await total.get('b')).size])
      }
    const results = await shop.batch(
      add(4),
      ({ tagged }) => tagged.get('a'),
      add(5),
      async ({ tagged }) => accept((await tagged.find({ tag: 'b' })).length),
      ({ tagged }) => tagged.nextId(),
    )
    expect(results).toEqual([[1, 2], expect.stringMatching(several), [2, 3], 3, expect.stringContaining('the table behind the view')])
  })

  it('reads a view in a query, and asks for readOnly if the view has a key', async () => {
    const appOf = async (readOnly: boolean) => {
      const { handle } = await openDatabase(engine, schema)
      const tables = { tagged: table<Item>(handle, 'tagged', { readOnly }).key('tag') }
      const get = query('get', { input: z.string(), tables, load: (tag, { tagged }) => tagged.get(tag) })
      const none = command('none', { input: z.null(), key: () => 1, run: () => accept() })
      return { get, app: defineApp({ name: 'views', dataDir: temporaryFolder(), commands: [none], queries: [get] }) }
    }
    expect((await errorOf(startForTest((await appOf(false)).app))).message).toMatch(/is a view.*readOnly: true/)
    const { app, get } = await appOf(true)
    await startForTest(app)
    expect([await app.query(get, 'b'), await app.query(get, 'c')]).toEqual([{ id: 3, n: 0, tag: 'b' }, null])
    expect((await errorOf(app.query(get, 'a'))).message).toMatch(several)
  })
}
