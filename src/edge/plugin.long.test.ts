/**
 * Tests that a server that fails to start leaves no process of its app running. Nothing would stop such a process, so
 * the program could not exit.
 */
import { writeFileSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import { fastify as createFastify } from 'fastify'
import { beforeEach, expect, test, vi } from 'vitest'
import { partsOf } from '../../test/process/processes.ts'
import { afterTest, temporaryFolder } from '../../test/support/apps.ts'
import { NodeProcesses } from '../process/node-processes.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { headrace } from './plugin.ts'
import { serve } from './server/serve.ts'

const app = fileURLToPath(new URL('../../test/process/app.mjs', import.meta.url))

beforeEach(() => {
  vi.stubEnv('HEADRACE_DATA_DIR', temporaryFolder())
  return () => vi.unstubAllEnvs()
})

test('the plugin stops the processes of its app if its options are refused', async () => {
  const server = createFastify({ pluginTimeout: 0 })
  afterTest(() => server.close())
  server.register(headrace, { app, operations: { port: 0, token: 'short' } })
  await expect(server.ready()).rejects.toMatchObject({ code: 'option-invalid' })
  expect(partsOf(process.pid, 'owner')).toEqual([])
})

test.for(['at its start', 'later'])(
  'the plugin emits a warning and fails /livez if its app fails %s',
  { timeout: 120_000 },
  async (when) => {
    const folder = temporaryFolder()
    const file = `${folder}/app.mjs`
    const end = `if (process.argv[1].includes('reader-main')) process.exit(7)`
    writeFileSync(file, `export { default } from '${app}'\n${when === 'later' ? '' : end}`)
    const warned = vi.spyOn(process, 'emitWarning').mockReturnValue()
    afterTest(() => warned.mockRestore())
    const server = createFastify({ pluginTimeout: 0 })
    afterTest(() => server.close())
    const node = new NodeProcesses({ file, log: server.log })
    const failure = Promise.withResolvers<HeadraceError>()
    if (when === 'later') Object.assign(node, { failure: failure.promise })
    await server.register(headrace, { app: node as never })
    const status = async (path: string): Promise<number> => (await server.inject(path)).statusCode
    if (when === 'later') {
      await node.start()
      expect(await status('/livez')).toBe(200)
      failure.resolve(new HeadraceError('fenced'))
    }
    const { code, message } = await node.failure
    await expect.poll(() => status('/livez')).toBe(503)
    expect(warned).toHaveBeenCalledExactlyOnceWith(expect.stringContaining(message.slice(0, 20)), { code })
  },
)

test('serve stops the processes of its app if `register` throws', async () => {
  const register = (): never => {
    throw new Error('no')
  }
  await expect(serve(app, { port: 0, logLevel: 'silent', register })).rejects.toThrow('no')
  await expect.poll(() => partsOf(process.pid, 'owner')).toEqual([])
})

test('a node whose reader has failed stops its owner, which would otherwise keep home open', async () => {
  const file = `${temporaryFolder()}/app.mjs`
  writeFileSync(file, `export { default } from '${app}'\nif (process.argv[1].includes('reader-main')) process.exit(7)`)
  const node = new NodeProcesses({ file, log: createFastify().log })
  afterTest(() => node.stop())
  await node.failure
  await expect.poll(() => partsOf(process.pid, 'owner')).toEqual([])
})
