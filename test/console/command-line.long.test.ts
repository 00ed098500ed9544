/** The console of `headrace start`, and `headrace console`. */
import { appendFileSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect, onTestFinished, test } from 'vitest'
import { freePort } from '../../src/std/net/free-port.ts'
import { flashSale, get, headrace, spawnHeadrace, startNode } from '../cli/headrace.ts'
import { temporaryFolder } from '../support/apps.ts'

const tickets = fileURLToPath(new URL('../../examples/tickets/app.ts', import.meta.url))

const send = (url: string, credential: string, method = 'GET') =>
  fetch(url, { method, headers: { 'headrace-console': credential, 'sec-fetch-site': 'same-origin', connection: 'close' } })

/** Does what the page does with a link. */
async function sessionOf(link: string): Promise<string> {
  const [page = '', ticket = ''] = link.trim().split('#ticket=')
  return ((await (await send(`${page}api/session`, ticket, 'POST')).json()) as { session: string }).session
}

test('headrace start prints the address, and headrace console signs a browser in without a secret in a log or an argument', async () => {
  const folder = temporaryFolder()
  const port = await freePort()
  const node = spawnHeadrace([
    'start',
    flashSale,
    '--port',
    String(port),
    '--data',
    join(folder, 'data'),
    '--edges',
    '2',
    '--log-level',
    'debug',
  ])
  onTestFinished(() => void node.child.kill())
  const url = `http://127.0.0.1:${port}`
  expect(await node.line(/^ +console /)).toContain(`${url}/console/`)
  expect(await node.line(/npx headrace console/)).toContain(`--url :${port}`)
  const browser = join(folder, 'browser')
  writeFileSync(browser, `#!/bin/sh\nprintf %s "$*" >'${browser}.arguments'\n`, { mode: 0o700 })

  const opened = await headrace(['console', '--url', `:${port}`], { environment: { BROWSER: browser } })
  const readArguments = (): string => readFileSync(`${browser}.arguments`, 'utf8')
  await expect.poll(readArguments).toMatch(/^file:.*\.html$/)
  const file = fileURLToPath(readArguments())
  const link = /url=(.*?)"/.exec(readFileSync(file, 'utf8'))?.[1] as string
  const session = await sessionOf(link)

  expect(opened).toMatchObject({ code: 0, stdout: `Opened ${url}/console/ in your browser.\n` })
  expect(statSync(file).mode & 0o077).toBe(0)
  // Each connection may reach another edge.
  for (let round = 0; round < 10; round++) expect((await send(`${url}/console/api/app`, session)).status).toBe(200)
  node.child.kill()
  const { stdout, stderr } = await node.ended
  for (const secret of [session, link.split('=')[1]]) expect(stdout + stderr).not.toContain(secret)
})

test('headrace console says what to do without a browser, without the token, and on the wrong port', async () => {
  const [token, port] = ['a-token-of-some-length', await freePort()]
  const node = await startNode(flashSale, temporaryFolder(), ['--operations-port', String(port), '--admin-token', token])
  onTestFinished(async () => void (await node.stop()))
  const environment = { BROWSER: '/nonexistent', HEADRACE_ADMIN_TOKEN: token }
  const [noBrowser, noToken, wrongPort, printed] = await Promise.all([
    headrace(['console', '--url', `:${port}`], { environment }),
    headrace(['console', '--url', `:${port}`]),
    headrace(['console', '--url', node.url], { environment }),
    headrace(['console', '--url', `:${port}`, '--print'], { environment }),
  ])

  expect(node.ready['consoleUrl']).toBe(`http://127.0.0.1:${port}/console/`)
  expect(noBrowser).toMatchObject({ code: 1, stdout: expect.stringMatching(/^No browser could be opened.\nAdd --print[^#]*$/) })
  expect(noToken).toMatchObject({ code: 1, stderr: expect.stringContaining('HEADRACE_ADMIN_TOKEN') })
  expect(wrongPort).toMatchObject({ code: 1, stderr: expect.stringContaining('operations port') })
  const app = await send(`http://127.0.0.1:${port}/console/api/app`, await sessionOf(printed.stdout))
  expect(await app.json()).toMatchObject({ callersUrl: node.url })
  const watchers = await fetch(`http://127.0.0.1:${port}/admin/watchers`, { headers: { authorization: `Bearer ${token}` } })
  expect(await watchers.json()).toEqual({ queries: [] })
})

test('/admin/watchers counts the watchers of all edges', async () => {
  const node = await startNode(tickets, temporaryFolder(), ['--edges', '2'])
  onTestFinished(async () => void (await node.stop()))
  const list = async () => (await get(`${node.url}/admin/watchers`)).body
  const headers = { 'accept': 'text/event-stream', 'x-forwarded-user': 'ann' }
  const streams = await Promise.all(Array.from({ length: 20 }, () => fetch(`${node.url}/queries/seat.map?event=jazz`, { headers })))

  await expect.poll(list).toEqual({ queries: [{ query: 'seat.map', watchers: 20, lagMaxMs: 0 }] })
  expect((await fetch(`${node.url}/admin/watchers`)).ok).toBe(false)
  for (const { body } of streams) await body?.cancel()
  await expect.poll(list).toEqual({ queries: [] })
})

test('a browser stays signed in while --watch restarts the app', async () => {
  const folder = temporaryFolder()
  const file = join(folder, 'app.ts')
  writeFileSync(file, `export { default } from ${JSON.stringify(flashSale)}\n`)
  const node = await startNode(file, join(folder, 'data'), ['--watch'])
  onTestFinished(async () => void (await node.stop()))
  const session = await sessionOf((await headrace(['console', '--url', node.url, '--print'])).stdout)

  appendFileSync(file, '// A change.\n')
  await node.line(/^\{"event":"ready"/, 2)

  expect((await send(`${node.url}/console/api/app`, session)).status).toBe(200)
})
