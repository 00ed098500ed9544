/** A server that does not start leaves no process of its app: nobody would close it, and the program could not end. */
import { writeFileSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import { fastify as createFastify } from 'fastify'
import { beforeEach, expect, test, vi } from 'vitest'
import { partsOf } from '../../test/node/processes.ts'
import { afterTest, temporaryFolder } from '../../test/support/apps.ts'
import { Node } from '../node/node.ts'
import { headrace } from './plugin.ts'
import { serve } from './serve.ts'

const app = fileURLToPath(new URL('../../test/node/app.mjs', import.meta.url))

beforeEach(() => {
  vi.stubEnv('HEADRACE_DATA_DIR', temporaryFolder())
  return () => vi.unstubAllEnvs()
})

test('a plugin that is refused ends the processes of its app', async () => {
  const server = createFastify({ pluginTimeout: 0 })
  afterTest(() => server.close())
  server.register(headrace, { app, operations: { port: 0, token: 'short' } })
  await expect(server.ready()).rejects.toMatchObject({ code: 'option-invalid' })
  expect(partsOf(process.pid, 'owner')).toEqual([])
})

test('serve ends them when `register` throws', async () => {
  const register = (): never => {
    throw new Error('no')
  }
  await expect(serve(app, { port: 0, logLevel: 'silent', register })).rejects.toThrow('no')
  await expect.poll(() => partsOf(process.pid, 'owner')).toEqual([])
})

test('a node whose reader has failed keeps no owner, which would keep home', async () => {
  const file = `${temporaryFolder()}/app.mjs`
  writeFileSync(file, `export { default } from '${app}'\nif (process.argv[1].includes('reader-main')) process.exit(7)`)
  const node = new Node({ file, log: createFastify().log })
  afterTest(() => node.stop())
  await node.failure
  await expect.poll(() => partsOf(process.pid, 'owner')).toEqual([])
})
