/** An app with a separate port for operators, called by a client that sends `Headers` and query inputs that are not strings. */
import assert from 'node:assert/strict'
import { accept, command, defineApp, query } from 'headrace'
import { createClient } from 'headrace/client'
import { serve } from 'headrace/server'
import { z } from 'zod'

const adminToken = 'a token of at least thirty-two characters'

const greet = command('user.greet', {
  input: z.object({ name: z.string() }),
  key: ({ name }) => name,
  run: async ({ input, tenant }) => accept(`${input.name} of ${tenant}`),
})

const echo = query('input.echo', {
  input: z.object({ count: z.number(), isOpen: z.boolean(), note: z.null(), tags: z.array(z.string()), page: z.object({ size: z.int() }) }),
  load: async (input) => input,
})

const app = defineApp({
  name: 'shop',
  commands: [greet],
  queries: [echo],
  identify: { headers: ['x-team'], check: ({ headers }) => ({ tenant: String(headers['x-team']) }) },
  handlerTimeoutMs: 30_000,
})
const running = await serve(app, { port: 0, logLevel: 'silent', operations: { port: 0, token: adminToken, exclusive: true } })

const client = createClient<typeof app>({ urls: running.url, headers: new Headers({ 'x-team': 'red' }) })
const greeted = await client.user.greet({ name: 'ann' })
assert.equal(greeted.status === 'committed' && greeted.result, 'ann of red')
const replaced = await client.user.greet({ name: 'ann' }, { headers: [['X-Team', 'blue']] })
assert.equal(replaced.status === 'committed' && replaced.result, 'ann of blue')
const input = { count: 1.5, isOpen: false, note: null, tags: ['one'], page: { size: 10 } }
assert.deepEqual(await client.query.input.echo(input), input)

const statusOf = async (url: string) => (await fetch(url, { headers: { authorization: `Bearer ${adminToken}` } })).status
for (const path of ['/metrics', '/admin/doctor', '/admin/dead-events'])
  assert.deepEqual([path, await statusOf(running.operationsUrl + path), await statusOf(running.url + path)], [path, 200, 404])
await running.close()
