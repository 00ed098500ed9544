/** Tests redirects. If a redirect breaks a call, the error reports the redirect and the correct URL. A harmless redirect is followed. */
import { createServer, type RequestListener } from 'node:http'
import type { AddressInfo } from 'node:net'
import { expect, test } from 'vitest'
import { afterTest } from '../../test/support/apps.ts'
import { createClient, type Fetch } from './index.ts'

async function serve(respond: RequestListener): Promise<string> {
  const server = createServer((request, response) => request.resume().on('end', () => respond(request, response)))
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
  afterTest(() => server.close().closeAllConnections())
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`
}

/** Responds like a Headrace node, and redirects requests under `/old` to the same path without that prefix. */
const node: RequestListener = ({ method, url = '', headers }, response) => {
  if (url.startsWith('/old/')) response.writeHead(308, { location: url.slice('/old'.length) }).end()
  else if (url.startsWith('/login')) response.end('<html>')
  else if (method === 'GET') response.writeHead(405).end('{"code":"method-not-allowed"}')
  else if (headers.authorization !== 'ann') response.writeHead(401).end('{"code":"caller-unknown"}')
  else response.end(JSON.stringify({ id: headers['idempotency-key'], status: 'committed' }))
}

const moved = (status: number, to: string): Promise<string> =>
  serve((request, response) => response.writeHead(status, { location: to + request.url }).end())

const send = (urls: string, fetch?: Fetch, authorization = 'ann'): Promise<unknown> =>
  createClient({ urls, fetch, headers: { authorization } }).a.b({})

const manual: Fetch = (url, init) => fetch(url, { ...init, redirect: 'manual' })
const asReactNative: Fetch = async (address, init) => {
  const reply = await fetch(address, init)
  return { status: reply.status, headers: reply.headers, url: reply.url, text: () => reply.text() }
}

test.each<[number, string, Fetch | undefined]>([
  [301, 'the platform', undefined],
  [308, 'the platform', undefined],
  [302, 'React Native', asReactNative],
  [307, 'a user, which does not follow redirects', manual],
])('a %i redirect to another origin is reported with the correct URL, using the fetch of %s', async (status, _fetchName, fetch) => {
  const right = await serve(node)
  const message = expect.stringContaining(`Use ${right} as the url.`)
  await expect(send(await moved(status, right), fetch)).rejects.toMatchObject({ code: 'url-redirected', message })
})

test("a 308 redirect within the origin is followed, and a refusal at the target keeps the app's error code", async () => {
  const url = `${await serve(node)}/old`
  expect(await send(url)).toMatchObject({ status: 'committed' })
  await expect(send(url, undefined, 'stranger')).rejects.toMatchObject({ code: 'caller-unknown' })
})

test('a redirect to a login page, a redirect loop and an opaque redirect fail the call before its timeout', async () => {
  const login = await moved(302, `${await serve(node)}/login?next=`)
  await expect(createClient({ urls: login }).query.a({})).rejects.toThrow('/login, which is not a route of an app')
  await expect(send(await moved(307, ''))).rejects.toMatchObject({ code: 'node-unreachable', message: expect.stringContaining('redirect') })
  const opaque: Fetch = async () => ({ status: 0, type: 'opaqueredirect', headers: new Headers(), body: null, text: async () => '' })
  await expect(send(login, opaque)).rejects.toMatchObject({ code: 'url-redirected' })
})
