/** Tests how an operator looks up the outcome of a tenant's command. */
import Fastify from 'fastify'
import { expect, test } from 'vitest'
import { z } from 'zod'
import { command, defineApp, reject } from '../../src/entries/index.ts'
import { headrace as plugin } from '../../src/edge/plugin.ts'
import { freePort } from '../../src/std/net/free-port.ts'
import { afterTest, startForTest, temporaryFolder } from '../support/apps.ts'
import { headrace } from './headrace.ts'

test("finds another tenant's outcome with the admin token, and otherwise says which tenant was searched", async () => {
  const token = 'a-token-of-16-or-more'
  const buy = command('buy', { input: z.object({}), key: () => 'k', run: () => reject('limit-reached') })
  const app = defineApp({
    name: 'seats',
    commands: [buy],
    dataDir: temporaryFolder(),
    identify: { headers: ['x-user'], check: ({ headers }) => ({ tenant: headers['x-user'] ?? 'anonymous' }) },
  })
  const [server, operationsPort] = [Fastify(), await freePort()]
  afterTest(() => server.close())
  await server.register(plugin, { app, operations: { port: operationsPort, token } })
  await startForTest(app)
  const url = await server.listen({ port: 0, host: '127.0.0.1' })
  await app.submit(buy, {}, { id: 'k1', tenant: 'ann' })
  await app.submit(buy, {}, { id: 'k2' })
  const get = async (...args: string[]) => {
    const { code, stdout, stderr } = await headrace(['outcomes', 'get', 'buy', ...args])
    return `${code} ${stdout}${stderr}`.replace(/\s+/g, ' ')
  }
  const operator = ['--url', `:${operationsPort}`, '--admin-token', token]

  expect(await get('k1', ...operator, '--tenant', 'ann')).toMatch(/^0 .*limit-reached/)
  expect(await get('k2', ...operator)).toMatch(/^0 .*limit-reached/)
  expect(await get('k1', ...operator, '--tenant', 'bob')).toMatch(/^1 .*The tenant "bob" has no outcome(?!.*operations port)/)
  expect(await get('k1', '--url', url)).toMatch(/^1 .*The tenant "anonymous" has no outcome.*--tenant/)
  expect(await get('k1', '--url', url, '--tenant', 'ann')).toMatch(/^1 .*operations port/)
  expect(await get('k1', '--url', url, '--tenant', 'default')).toMatch(/^1 .*The tenant "anonymous"/)
  expect(await get('k1', '--url', `:${operationsPort}`, '--admin-token', `${token}?`, '--tenant', 'ann')).toMatch(/^1 (?!.*limit-reached)/)
  expect(await (await fetch(`${url}/outcomes/buy/k1`)).text()).not.toMatch(/\bann\b|never accepted/)
})
