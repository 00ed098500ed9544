/**
 * Tests the Fastify plugin when it loads an app from a file, inside the user's existing server. The processes of the
 * app must live exactly as long as the server.
 */
import { existsSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fastify as createFastify, type FastifyInstance } from 'fastify'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { headrace } from '../../src/edge/index.ts'
import { get, post, temporaryFolder } from '../cli/headrace.ts'
import { useSteppedClock } from '../support/stepped-clock.ts'

test('the plugin is ready only once it can identify callers', async ({ onTestFinished }) => {
  const folder = temporaryFolder()
  onTestFinished(() => folder.drop())
  const file = join(folder.path, 'app.ts')
  const reads = join(folder.path, 'reads')
  // The app delays the start of the authenticator, which runs the reader program, until the test creates the file `reads`.
  writeFileSync(
    file,
    `import { existsSync } from 'node:fs'
    import { accept, command, defineApp } from 'headrace'
    if (process.argv[1].includes('reader')) while (!existsSync('${reads}')) await new Promise((resolve) => setTimeout(resolve, 50))
    const input = { '~standard': { version: 1, vendor: 'test', validate: (value) => ({ value }) } }
    const who = command('who.sends', { input, key: () => 'k', run: ({ tenant }) => accept(tenant) })
    const identify = { headers: [], check: () => ({ tenant: 'ann' }) }
    export default defineApp({ name: 'late', commands: [who], identify, dataDir: '${folder.path}/data' })`,
  )
  const server = createFastify()
  onTestFinished(() => server.close())
  await server.register(headrace, { app: file })
  const url = await server.listen({ host: '127.0.0.1', port: 0 })
  await expect.poll(async () => (await get(`${url}/openapi.json`)).status, { timeout: 60_000 }).toBe(200)
  expect(await get(`${url}/readyz`)).toMatchObject({ status: 503, body: { detail: 'The app is starting.' } })
  writeFileSync(reads, '')
  await expect.poll(async () => (await get(`${url}/readyz`)).status, { timeout: 60_000 }).toBe(200)
  expect(await post(url, 'who.sends', 'a', {})).toMatchObject({ status: 200, body: { result: 'ann' } })
})

test("the plugin applies the app's jsonDepthMax from the first command on", async ({ onTestFinished }) => {
  const folder = temporaryFolder()
  onTestFinished(() => folder.drop())
  const file = join(folder.path, 'app.ts')
  // The app keeps the reader process from ever finishing its start.
  writeFileSync(
    file,
    `import { accept, command, defineApp, query } from 'headrace'
    if (process.argv[1].includes('reader')) await new Promise((resolve) => setTimeout(resolve, 600_000))
    const input = { '~standard': { version: 1, vendor: 'test', validate: (value) => ({ value }) } }
    const save = command('tree.save', { input, key: () => 'k', run: () => accept() })
    const height = query('tree.height', { input, load: () => 1 })
    export default defineApp({ name: 'deep', commands: [save], queries: [height], jsonDepthMax: 200, dataDir: '${folder.path}/data' })`,
  )
  const server = createFastify()
  onTestFinished(() => server.close())
  await server.register(headrace, { app: file })
  const url = await server.listen({ host: '127.0.0.1', port: 0 })
  const deep: unknown = JSON.parse('['.repeat(150) + ']'.repeat(150))
  const status = async (): Promise<number> => (await post(url, 'tree.save', 'a', deep)).status
  await expect.poll(status).not.toBe(503)
  expect(await status()).toBe(200)
})

test('an app file that loads slowly does not delay the start of the server', async ({ onTestFinished }) => {
  const folder = temporaryFolder()
  onTestFinished(() => folder.drop())
  const file = join(folder.path, 'app.ts')
  const loads = join(folder.path, 'loads')
  writeFileSync(
    file,
    `import { existsSync } from 'node:fs'
    import { defineApp } from 'headrace'
    while (!existsSync('${loads}')) await new Promise((resolve) => setTimeout(resolve, 50))
    export default defineApp({ name: 'slow', commands: [], dataDir: '${folder.path}/data' })`,
  )
  const server = createFastify({ pluginTimeout: 3_000 })
  onTestFinished(() => server.close())
  await server.register(headrace, { app: file })
  const url = await server.listen({ host: '127.0.0.1', port: 0 })
  expect(await get(`${url}/readyz`)).toMatchObject({ status: 503 })
  writeFileSync(loads, '')
  await expect.poll(async () => (await get(`${url}/readyz`)).status, { timeout: 60_000 }).toBe(200)
})

describe('an app file that fails to load after the plugin has been registered', () => {
  const registered = async (server: FastifyInstance): Promise<{ fail: () => void }> => {
    const folder = temporaryFolder()
    onTestFinished(() => folder.drop())
    const file = join(folder.path, 'app.ts')
    const fails = join(folder.path, 'fails')
    writeFileSync(
      file,
      `import { existsSync } from 'node:fs'
      while (!existsSync('${fails}')) await new Promise((resolve) => setTimeout(resolve, 50))
      throw new Error('no settings')`,
    )
    onTestFinished(() => server.close())
    await server.register(headrace, { app: file })
    return { fail: () => writeFileSync(fails, '') }
  }

  test('closes the server', async () => {
    const server = createFastify({ pluginTimeout: 1_500 })
    const closed = new Promise<void>((resolve) => server.addHook('onClose', async () => resolve()))
    const { fail } = await registered(server)
    await server.listen({ host: '127.0.0.1', port: 0 })
    const warned = vi.spyOn(process, 'emitWarning').mockReturnValue()
    onTestFinished(() => warned.mockRestore())
    fail()
    await closed
    expect(warned).toHaveBeenCalledWith(expect.stringContaining('no settings'), { code: 'file-failed' })
    await expect.poll(() => server.server.listening).toBe(false)
  })

  test('makes listen() reject if the server is not listening yet', async () => {
    const failed = Promise.withResolvers<void>()
    const stream = { write: () => failed.resolve() }
    const server = createFastify({ pluginTimeout: 1_500, logger: { level: 'error', stream } })
    const { fail } = await registered(server as unknown as FastifyInstance)
    fail()
    await failed.promise
    await expect(server.listen({ host: '127.0.0.1', port: 0 })).rejects.toMatchObject({ code: 'file-failed' })
  })
})

test('the server closes immediately while the app file is still loading', async () => {
  useSteppedClock()
  const folder = temporaryFolder()
  const file = join(folder.path, 'app.ts')
  const loads = join(folder.path, 'loads')
  writeFileSync(
    file,
    `import { writeFileSync } from 'node:fs'
    writeFileSync('${loads}', '')
    await new Promise((resolve) => setTimeout(resolve, 600_000))`,
  )
  const server = createFastify({ pluginTimeout: 1_500 })
  await server.register(headrace, { app: file })
  await server.listen({ host: '127.0.0.1', port: 0 })
  await expect.poll(() => existsSync(loads)).toBe(true)
  const warned = vi.spyOn(process, 'emitWarning').mockReturnValue()
  onTestFinished(() => warned.mockRestore())
  const began = performance.now()
  await server.close()
  // The limit is below stopTimeoutMs (ten seconds), which is the time that a running app may take to stop.
  expect(performance.now() - began).toBeLessThan(8_000)
  expect(warned).not.toHaveBeenCalledWith(expect.anything(), { code: 'stopping' })
  folder.drop()
})

test('an app file that cannot be loaded makes the registration fail with the reason', async () => {
  const server = createFastify({ pluginTimeout: 0 })
  server.register(headrace, { app: './nowhere.ts' })
  await expect(server.ready()).rejects.toMatchObject({ code: 'file-missing' })
  await server.close()
})
