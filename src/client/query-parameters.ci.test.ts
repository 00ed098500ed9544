/** Tests that the client can send every input that `app.query` accepts. */
import { expect, test } from 'vitest'
import { z } from 'zod'
import { afterTest, temporaryFolder } from '../../test/support/apps.ts'
import { serve } from '../edge/server/serve.ts'
import { sqlite } from '../entries/sqlite.ts'
import { defineApp, query } from '../entries/index.ts'
import { createClient } from './index.ts'
import { parametersOf } from './query-parameters.ts'

async function open() {
  let loads = 0
  const echo = <Schema extends z.ZodType>(name: string, input: Schema) => query(name, { input, load: (value) => value })
  const queries = [
    echo('any', z.unknown()),
    echo('typed', z.object({ page: z.number().optional(), ids: z.array(z.string()).min(1).optional() })),
    echo('text', z.object({ page: z.string().transform(Number), after: z.string().optional() })),
    echo('split', z.object({ ids: z.preprocess((text) => (text as string).split(','), z.array(z.string())) })),
    query('cached', {
      input: z.object({ page: z.coerce.number() }),
      databases: { db: sqlite('db') },
      key: ({ page }) => `page:${page}`,
      load: () => ++loads,
    }),
  ]
  const app = defineApp({ name: 'echo', commands: [], queries, dataDir: temporaryFolder() })
  const server = await serve(app, { port: 0, logLevel: 'silent' })
  afterTest(() => server.close())
  return { app, url: server.url, any: queries[0] as ReturnType<typeof echo>, remote: createClient({ urls: server.url }).query }
}

test('a query receives the same input as through app.query, and equal inputs share a cached result', async () => {
  const { app, url, any, remote } = await open()
  const fields = [{ a: 2, b: false, c: null, d: undefined }, { a: [] }, { a: ['x'] }, { a: [1, null] }, { a: { b: [new Date(0)] } }]
  for (const input of [...fields, 7, 'a', null, [1]]) expect(await remote.any(input)).toEqual(await app.query(any, input))
  expect([
    await remote.cached({ page: 2 }),
    await remote.cached({ page: '2' }),
    await (await fetch(`${url}/queries/cached?page=2`)).json(),
  ]).toEqual([1, 1, 1])
})

test('a schema that expects strings receives strings, and other validation errors describe the original input', async () => {
  const { remote } = await open()
  expect(await remote.text({ page: 2, after: null })).toEqual({ page: 2 })
  expect(await remote.split({ ids: ['a'] })).toEqual({ ids: ['a'] })
  expect(await remote.any({ id: 2n ** 64n })).toEqual({ id: '18446744073709551616' })
  await expect(remote.typed({ page: true })).rejects.toThrow('received boolean')
  await expect(remote.typed({ ids: [] })).rejects.toMatchObject({ code: 'input-invalid' })
})

test('the error for an input that is too long for a URL states the size of the input', async () => {
  const { remote } = await open()
  for (const length of [20_000, 900_000, 2_000_000])
    await expect(remote.any({ a: 'x'.repeat(length) }, { timeoutMs: 10_000 })).rejects.toThrow(`takes ${length + 2} bytes in the URL`)
})

const ring: Record<string, unknown> = {}
ring['a'] = ring

test.each([
  [{ a: { b: [new Set()] } }, 'input.a.b.0 is a Set'],
  [{ a: () => 1 }, 'input.a is a Function'],
  [new URLSearchParams(), 'input is a URLSearchParams'],
  [ring, 'circular'],
  [undefined, 'needs an input'],
])('an input that JSON cannot represent is refused with the reason: %#', (input, why) => expect(() => parametersOf(input)).toThrow(why))
