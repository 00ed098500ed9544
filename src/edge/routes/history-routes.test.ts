import Fastify from 'fastify'
import { expect, test } from 'vitest'
import { afterTest } from '../../../test/support/apps.ts'
import type { Link } from '../../link/contract.ts'
import { ScriptApp } from '../../../test/support/owner/follow-ups/script-app.ts'
import { adminRoutes } from './admin.ts'

const token = 'a-token-of-some-length'
const paths = ['/commands', '/commands/story?ref=tables/ann/a%2Fb', '/activity', '/agenda']

async function serveAdmin(link: Link) {
  const server = Fastify()
  afterTest(() => server.close())
  await server.register(adminRoutes, { link, token, prefix: '/admin' })
  return async (path: string, authorization = `Bearer ${token}`) => {
    const response = await server.inject({ url: `/admin${path}`, headers: { authorization } })
    return { status: response.statusCode, body: response.json<unknown>() }
  }
}

test('serves the documents of the contracts, only to operators, and names each bad parameter', async () => {
  const script = await ScriptApp.start('sqlite', { schedules: { daily: { cron: '0 13 * * *', timezone: 'Europe/Berlin' } } })
  await script.submit({ tag: 'a', send: [{ tag: 'b', afterMs: 1_000 }] }, 'tables', { id: 'a/b', tenant: 'ann' })
  const get = await serveAdmin(script.app.link)
  const outcomePath = '/commands/outcome?command=tables&id=a%2Fb&tenant=ann'

  expect(
    await Promise.all([...paths, outcomePath, `/agenda?from=${Date.UTC(9999, 0)}`].map(async (path) => (await get(path)).body)),
  ).toMatchObject([
    { commands: [{ id: 'a/b', tenant: 'ann' }], scanned: 1, older: null },
    { id: 'a/b', scheduled: [{ input: '{"tag":"b"}' }] },
    { hotKeys: [], commands: [{ command: 'tables' }], queries: [] },
    { followUps: [{ input: '{"tag":"b"}' }], more: false },
    { id: 'a/b', status: 'committed' },
    { followUps: [], total: 1 },
  ])
  for (const [path, words] of Object.entries({
    '/commands?limit=0': 'limit must be',
    '/commands?status=done': 'status must be one of',
    '/commands?before=x': 'before must be',
    '/commands?before=o1.1&key=k': 'before must be',
    '/commands/story': 'ref is required',
    '/activity?after=-1': 'after must be',
    '/agenda?from=9000000000000000': 'from must be',
    '/agenda?limit=0': 'limit must be',
  }))
    expect(await get(path), path).toMatchObject({ status: 400, body: { detail: expect.stringContaining(words) as string } })
  for (const path of [...paths, outcomePath]) expect((await get(path, '')).status).toBe(403)
})
