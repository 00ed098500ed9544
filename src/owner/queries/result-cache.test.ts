import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { afterTest, codeOf, Gates, startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { accept, command, defineApp, query } from '../../entries/index.ts'

const admin = { caller: { role: 'admin' } }

/** The app has a public and a private query with the same key. Each result names its query and the number of changes. */
async function started(pause: (query: string) => unknown = () => {}) {
  let changes = 0
  const loads: string[] = []
  const shared = (name: string) => ({
    input: z.string(),
    key: (id: string) => id,
    async load() {
      const result = `${name} ${changes}`
      loads.push(result)
      await pause(name)
      return result
    },
  })
  // The cache calls its own default namespace 'main'.
  const open = query('main', shared('open'))
  const secret = query('secret', { ...shared('secret'), caller: z.object({ role: z.literal('admin') }) })
  const change = command('change', {
    input: z.string(),
    key: (id) => id,
    databases: { store: sqlite('store') },
    invalidates: (id) => [id],
    run: () => accept(++changes),
  })
  const app = await startForTest(defineApp({ name: 'club', commands: [change], queries: [open, secret], dataDir: temporaryFolder() }))
  const both = (id = 'a') => Promise.all([app.query(secret, id, admin), app.query(open, id)])
  return { app, open, secret, change, loads, both }
}

describe('two queries with the same key', () => {
  it('have their own loads and cached results, and one invalidation drops both', async () => {
    const { app, secret, change, loads, both } = await started()
    const id = 'k'.repeat(512)
    for (let round = 0; round < 2; round++) expect(await both(id)).toEqual(['secret 0', 'open 0'])
    expect(await codeOf(app.query(secret, id, { caller: { role: 'guest' } }))).toBe('caller-refused')
    await app.submit(change, id)
    for (let round = 0; round < 2; round++) expect(await both(id)).toEqual(['secret 1', 'open 1'])
    expect(loads).toHaveLength(4)
  })

  it('cache no load that began before an invalidation', async () => {
    const gates = new Gates()
    const { app, change, both } = await started((name) => gates.pass(name))
    const early = both()
    await Promise.all([gates.reached('open'), gates.reached('secret')])
    await app.submit(change, 'a')
    gates.open('open')
    gates.open('secret')
    await early
    expect(await both()).toEqual(['secret 1', 'open 1'])
  })

  it('send each watcher the results of its own query, also after the other watcher has left', async () => {
    const { app, open, secret, change } = await started()
    const streams = [app.watch(secret, 'a', admin), app.watch(open, 'a')] as const
    for (const stream of streams) afterTest(() => stream.return?.())
    const next = async () => [(await streams[0].next()).value, (await streams[1].next()).value]
    expect(await next()).toEqual(['secret 0', 'open 0'])
    await app.submit(change, 'a')
    expect(await next()).toEqual(['secret 1', 'open 1'])
    await streams[0].return?.()
    await app.submit(change, 'a')
    expect((await streams[1].next()).value).toBe('open 2')
  })
})
