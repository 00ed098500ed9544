/**
 * Tests the Fastify plugin when it loads an app from a file, inside the user's existing server, and a handler of that
 * app loops forever.
 */
import { fileURLToPath } from 'node:url'
import { fastify as createFastify } from 'fastify'
import { expect, test } from 'vitest'
import { headrace } from '../../src/edge/index.ts'
import { get, post, temporaryFolder } from '../cli/headrace.ts'
import { partsOf } from './processes.ts'

const app = fileURLToPath(new URL('app.mjs', import.meta.url))

test('an app loaded from a file runs in separate processes, so an endless handler does not block the server', async ({
  onTestFinished,
}) => {
  const folder = temporaryFolder()
  onTestFinished(() => folder.drop())
  process.env['HEADRACE_DATA_DIR'] = folder.path
  onTestFinished(() => void delete process.env['HEADRACE_DATA_DIR'])
  const server = createFastify()
  onTestFinished(() => server.close())
  server.get('/mine', async () => ({ mine: true }))
  await server.register(headrace, { app, prefix: '/hr' })
  const url = await server.listen({ host: '127.0.0.1', port: 0 })
  await expect.poll(async () => (await get(`${url}/hr/readyz`)).status).toBe(200)
  const bad = post(`${url}/hr`, 'note.add', 'bad', { fault: 'loop' })
  for (let n = 0; n < 20; n++) expect(await get(`${url}/mine`)).toMatchObject({ body: { mine: true } })
  expect(await bad).toMatchObject({ status: 500, body: { code: 'handler-died' } })
  expect(await post(`${url}/hr`, 'note.add', 'good', {})).toMatchObject({ status: 200 })
  expect(partsOf(process.pid, 'owner')).toHaveLength(1)
  await server.close()
  expect(partsOf(process.pid, 'owner')).toEqual([])
})
