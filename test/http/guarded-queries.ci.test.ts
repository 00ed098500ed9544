/** Tests internal queries and the rejections of queries in one process. `test/watch/nodes.long.test.ts` covers processes and nodes. */
import { expect, test } from 'vitest'
import { z } from 'zod'
import { serve } from '../../src/edge/server/serve.ts'
import { type App, defineApp, type HeadraceError, query, reject } from '../../src/entries/index.ts'
import { afterTest, codeOf, collectEvents, errorOf, Gates, startForTest, temporaryFolder } from '../support/apps.ts'
import { guardedApp } from '../watch/guarded.ts'
import { expectGuarded, expectHidden } from '../watch/guarded-checks.ts'

async function started(options: Parameters<typeof guardedApp>[0] = {}) {
  const guarded = guardedApp({ dataDir: temporaryFolder(), ...options })
  await startForTest(guarded.app)
  return guarded
}

test('over HTTP, clients get rejections, and cannot reach an internal query, also while the app watches it', async () => {
  const { app, secret, set } = await started()
  const server = await serve(app, { port: 0, logLevel: 'silent' })
  afterTest(() => server.close())
  await expectGuarded(server.url)
  await set('a', 1)
  const results = app.watch(secret, { name: 'a' })
  expect([await app.query(secret, { name: 'a' }), (await results.next()).value]).toEqual([{ points: 1 }, { points: 1 }])
  await expectHidden(server.url)
  await set('a', 2)
  expect((await results.next()).value).toEqual({ points: 2 })
})

test('one rejection ends all watchers of a key, and is no failure', async () => {
  const { app, score, set, loads } = await started()
  const events = collectEvents('headrace:query')
  await set('a', 1)
  const watchers = Array.from({ length: 20 }, () => app.watch(score, { name: 'a' }))
  await Promise.all(watchers.map((each) => each.next()))
  const ends = Promise.all(watchers.map((each) => errorOf(each.next())))
  await set('a', 0)
  for (const end of await ends)
    expect(end).toMatchObject({ code: 'query-rejected', message: 'a has no points.', details: { reason: 'no-points' } })
  expect(loads).toHaveLength(2)
  expect(events.map(({ ok }) => ok)).toEqual([true, true])
})

test('a rejection that was loaded before a commit reaches no caller who came after the commit', async () => {
  const gates = new Gates()
  const { app, score, set } = await started({ afterRead: (_, points) => points === 0 && gates.pass('load') })
  const early = codeOf(app.watch(score, { name: 'a' }).next())
  await gates.reached('load')
  await set('a', 1)
  const late = app.watch(score, { name: 'a' }).next()
  const message = { query: score.name, tenant: 'default', caller: '', input: '{"name":"a"}' }
  const onOtherEdge = app.link.watch({ ...message, poll: { key: ':a', digest: null, waits: false } })
  expect(await app.query(score, { name: 'a' })).toEqual({ points: 1 })
  gates.open('load')
  expect([await early, (await late).value, (await onOtherEdge)?.result?.body]).toEqual(['query-rejected', { points: 1 }, '{"points":1}'])
})

test('only a rejection that load returns rejects a query', async () => {
  const input = z.string()
  const inner = query('inner', { input, internal: true, load: () => reject('private') })
  const lookalike = query('lookalike', { input, load: () => ({ ...reject('data', 'Just data.') }) })
  const callInner = (): Promise<unknown> => app.query(inner, '')
  const careless = query('careless', { input, load: callInner })
  const inSchema = query('schema', { input: input.refine(async () => callInner()), load: () => 0 })
  const careful = query('careful', {
    input,
    load: () => callInner().catch(({ details }: HeadraceError) => reject(`${details?.['reason']}!`)),
  })
  const queries = [inner, lookalike, careless, inSchema, careful]
  const app: App = await startForTest(defineApp({ name: 'nested', commands: [], queries, dataDir: temporaryFolder() }))
  expect(await app.query(lookalike, '')).toEqual({ accepted: false, code: 'data', detail: 'Just data.' })
  expect([await codeOf(app.query(careless, '')), await codeOf(app.query(inSchema, ''))]).toEqual(['query-failed', 'handler-failed'])
  expect(await errorOf(app.query(careful, ''))).toMatchObject({ code: 'query-rejected', details: { reason: 'private!' } })
})
