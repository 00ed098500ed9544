/** Tests `headrace start` with various app files: its output, the errors that it reports, and how it shuts down. */
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { afterAll, describe, expect, it } from 'vitest'
import { flashSale, get, headrace, onlyDocument, outsideNpm, post, spawnHeadrace, startNode, temporaryFolder } from './headrace.ts'

const folder = temporaryFolder()
afterAll(() => folder.drop())

let files = 0
/** Writes an app file into a temporary folder, outside the package and its node_modules. */
function app(text: string): string {
  const file = join(folder.path, `app-${++files}.ts`)
  writeFileSync(file, text)
  return file
}

function data(): string {
  return join(folder.path, `data-${++files}`)
}

/** The source of a schema that accepts any value, and needs no validation library. */
const anySchema = `{ '~standard': { version: 1, vendor: 'test', validate: (value: unknown) => ({ value: value as any }) } } as const`

const slowApp = (ms: number, more = ''): string => `
  import { accept, command, defineApp } from 'headrace'
  import { sqlite } from 'headrace/sqlite'
  const notes = sqlite('notes', { schema: 'create table if not exists notes (id text primary key)' })
  const note = command('note.add', {
    input: ${anySchema},
    key: () => 'k',
    databases: { notes },
    async run({ id, databases }) {
      console.error('handling ' + id)
      await databases.notes.insertMany('notes', [{ id }])
      await new Promise((resolve) => setTimeout(resolve, ${ms}))
      return accept({ id })
    },
  })
  export default defineApp({ name: 'notes', commands: [note], ${more} })`

function stderrLine(child: ChildProcess, words: string): Promise<void> {
  return new Promise((resolve) => {
    child.stderr?.on('data', (text: string) => {
      if (text.includes(words)) resolve()
    })
  })
}

describe('headrace start', () => {
  it('serves a TypeScript app, and prints its URL and a working curl example', async () => {
    const running = spawnHeadrace(['start', flashSale, '--port', '0', '--data', data()])
    await running.line(/Ctrl-C/)
    const listening = await running.line(/listening/)
    const url = /http:\/\/\S+/.exec(listening)?.[0] ?? ''
    expect(await get(`${url}/readyz`)).toMatchObject({ status: 200 })
    const curl = await running.line(/curl .*\/commands\/order\.buy/)
    const shell = spawn('sh', ['-c', `${curl.trim()} -s`], { stdio: ['ignore', 'pipe', 'inherit'] })
    const [output] = (await once(shell.stdout, 'data')) as [Buffer]
    expect(JSON.parse(output.toString())).toMatchObject({ command: 'order.buy', status: 'rejected', code: 'unknown-sku' })
    running.child.kill('SIGINT')
    expect((await running.ended).code).toBe(0)
  })

  it('is ready within a few seconds, including the creation of the data directory', async () => {
    const requestedAt = performance.now()
    await headrace(['--help'])
    const helpMs = performance.now() - requestedAt
    const node = await startNode(flashSale, data())
    // On a busy machine everything is slower, so the limit grows with the time that `--help` took.
    expect(node.ready['readyMs']).toBeLessThan(5_000 + 10 * helpMs)
    expect((await node.stop()).code).toBe(0)
  })

  it("resolves the app's imports of headrace to the node's own modules, wherever the app file is", async () => {
    const own = fileURLToPath(new URL('../../dist/bundle/entries/index.js', import.meta.url))
    const file = app(`
      import * as imported from 'headrace'
      import { createRequire } from 'node:module'
      const own = createRequire(import.meta.url)(${JSON.stringify(own)})
      console.error('same: ' + (imported.HeadraceError === own.HeadraceError && imported.defineApp === own.defineApp))
      ${slowApp(0).replace("import { accept, command, defineApp } from 'headrace'", 'const { accept, command, defineApp } = imported')}`)
    const node = await startNode(file, data())
    expect(await post(node.url, 'note.add', 'a', {})).toMatchObject({ status: 200, body: { status: 'committed' } })
    expect((await node.stop()).stderr).toContain('same: true')
  })

  it('also accepts an export named app', async () => {
    const node = await startNode(app(slowApp(0).replace('export default', 'export const app =')), data())
    expect((await node.stop()).code).toBe(0)
  })

  it.each([
    ['a file that does not parse', 'export default {{{', 'file-failed'],
    ['a file that throws', "throw new Error('no luck today')", 'file-failed'],
    ['a file without an app', 'export const other = 1', 'app-missing'],
    ['an app with an unknown option', slowApp(0, 'batchComandsMax: 1'), 'option-unknown'],
  ])('refuses %s with exit code 2', async (_name, text, code) => {
    const ended = await headrace(['start', app(text), '--json', '--data', data()])
    expect(ended.code).toBe(2)
    expect(onlyDocument(ended)).toMatchObject({ error: { code } })
  })

  it.each(['not-a-package', '@nobody/not-a-package'])(
    'explains how to install the missing package %s, which the app imports',
    async (name) => {
      const ended = await headrace(['start', app(`import '${name}/sub.js'`), '--json', '--data', data()])
      expect(ended.code).toBe(2)
      expect(onlyDocument(ended)).toMatchObject({ error: { message: expect.stringContaining(`npm install ${name}`) as string } })
    },
  )

  it('sets limits from flags, and refuses a flag for an option that the app also sets', async () => {
    const node = await startNode(app(slowApp(0)), data(), ['--input-bytes-max', '64', '--body-bytes-max', '1000'])
    expect(await post(node.url, 'note.add', 'a', { text: 'x'.repeat(100) })).toMatchObject({
      body: { code: expect.stringMatching(/^(input|body)-/) as string },
    })
    expect((await node.stop()).code).toBe(0)

    const ended = await headrace(['start', app(slowApp(0, 'batchCommandsMax: 3')), '--batch-commands-max', '4', '--json', '--data', data()])
    expect(ended.code).toBe(2)
    expect(onlyDocument(ended)).toMatchObject({
      error: { code: 'option-invalid', message: expect.stringContaining('--batch-commands-max') as string },
    })
  })

  it('finishes in-flight commands on SIGTERM, and exits with code 0', async () => {
    const node = await startNode(app(slowApp(200)), data())
    const handling = stderrLine(node.child, 'handling a')
    const response = post(node.url, 'note.add', 'a', {})
    await handling
    const ended = node.stop('SIGTERM')
    expect(await response).toMatchObject({ status: 200, body: { status: 'committed' } })
    expect(await ended).toMatchObject({ code: 0 })
    expect((await ended).stdout).toContain('"graceful":true')
  })

  it('applies commands whose handlers print, even after stdout and stderr have been closed', async () => {
    const node = await startNode(app(slowApp(1)), data())
    for (const stream of [node.child.stdout, node.child.stderr]) stream?.destroy()
    for (const id of ['a', 'b', 'c']) expect((await post(node.url, 'note.add', id, {})).status).toBe(200)
    await node.stop()
  })

  it('exits immediately on a second signal', async () => {
    const node = await startNode(app(slowApp(60_000, 'handlerTimeoutMs: 90_000, stopTimeoutMs: 90_000')), data(), [], outsideNpm)
    const handling = stderrLine(node.child, 'handling a')
    post(node.url, 'note.add', 'a', {}).catch(() => {})
    await handling
    node.child.kill('SIGTERM')
    await node.line(/"event":"stopping"/)
    expect(await node.stop('SIGTERM')).toMatchObject({ code: 130 })
  })
})
