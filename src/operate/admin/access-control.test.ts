import { once } from 'node:events'
import { chmodSync, chownSync, existsSync, readdirSync, readFileSync, rmSync, statSync, symlinkSync, writeFileSync } from 'node:fs'
import { createServer, type IncomingMessage, request } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { fastify as createFastify } from 'fastify'
import { beforeEach, describe, expect, it, onTestFinished, vi } from 'vitest'
import { temporaryFolder } from '../../../test/support/apps.ts'
import { captureWarnings } from '../../../test/support/warnings.ts'
import { freePort } from '../../std/net/free-port.ts'
import { fetchAdmin } from '../../connections/admin/fetch-admin.ts'
import { type GuardOptions, guardAdminRoutes } from './access-control.ts'
import { writeAdminKey } from '../../connections/admin/admin-key.ts'

const token = 'a-token-of-some-length'
let folder: string

beforeEach(() => {
  const state = temporaryFolder()
  folder = join(state, 'headrace')
  vi.stubEnv('XDG_STATE_HOME', state)
  return () => void vi.unstubAllEnvs()
})

async function startGuardedServer(options: GuardOptions = {}, { host = '127.0.0.1', port: wanted = 0 } = {}) {
  const server = createFastify()
  onTestFinished(() => server.close())
  await server.register(async (scope) => {
    guardAdminRoutes(scope, options)
    scope.setErrorHandler((error: Error, _request, reply) => reply.code(403).send(error.message))
    scope.get('/admin/host', async () => host)
  })
  await server.listen({ host, port: wanted })
  const { port } = server.server.address() as AddressInfo
  const file = join(folder, `admin-${port}.key`)
  return {
    server,
    port,
    file,
    bearer: () => ({ authorization: `Bearer ${readFileSync(file, 'utf8').trim()}` }),
    async send(headers: Record<string, string> = {}) {
      const sent = request({ host: '127.0.0.1', port, path: '/admin/host', headers, agent: false }).end()
      const [response] = (await once(sent, 'response')) as [IncomingMessage]
      return { status: response.statusCode, text: await text(response) }
    },
  }
}

describe('without a token', () => {
  it("refuses a local request without the key, and says what to send without revealing the user's paths", async () => {
    const { send, bearer, port } = await startGuardedServer()
    expect(await send()).toEqual({
      status: 403,
      text: `Send 'Authorization: Bearer KEY'. The user who runs the node has the key in $XDG_STATE_HOME/headrace/admin-${port}.key.`,
    })
    for (const authorization of ['Bearer ', `${bearer().authorization}x`, bearer().authorization.slice('Bearer '.length)])
      expect((await send({ authorization })).status).toBe(403)
    expect((await send(bearer())).status).toBe(200)
    expect((await send({ authorization: bearer().authorization.replace('Bearer', 'bearer') })).status).toBe(200)
  })

  it('accepts only loopback names in the Host header, even with the key', async () => {
    const { send, bearer, port } = await startGuardedServer()
    for (const host of ['localhost', `LocalHost:${port}`, `127.0.0.1:${port}`, '127.8.9.10', `[::1]:${port}`])
      expect((await send({ ...bearer(), host })).status, host).toBe(200)
    for (const host of ['shop.example', `localhost.example:${port}`, '127.0.0.1.example', 'example@localhost', '0.0.0.0', '[::2]'])
      expect((await send({ ...bearer(), host })).status, host).toBe(403)
  })

  it('refuses requests from another machine, a proxy or a web page, even with the key', async () => {
    const { server, send, bearer } = await startGuardedServer()
    const from = async (remoteAddress: string) => (await server.inject({ url: '/admin/host', headers: bearer(), remoteAddress })).statusCode
    for (const address of ['::1', '::ffff:127.0.0.1']) expect(await from(address), address).toBe(200)
    for (const address of ['10.0.0.1', '::2', 'fe80::1', '::ffff:10.0.0.1']) expect(await from(address), address).toBe(403)
    for (const field of ['forwarded', 'x-forwarded-for', 'x-real-ip', 'via', 'origin', 'sec-fetch-site'])
      expect((await send({ ...bearer(), [field]: 'x' })).status, field).toBe(403)
  })

  it('writes a new key to a private file at each start, and deletes the file when the server closes', async () => {
    const first = await startGuardedServer({}, { port: await freePort() })
    const before = first.bearer()
    expect([statSync(folder).mode & 0o777, statSync(first.file).mode & 0o777]).toEqual([0o700, 0o600])
    await first.server.close()
    expect(readdirSync(folder)).toEqual([])
    // A symbolic link at the path of the key file is replaced. The key must not be written to the link's target.
    const other = join(temporaryFolder(), 'other')
    writeFileSync(other, 'mine')
    symlinkSync(other, first.file)
    const second = await startGuardedServer({}, { port: first.port })
    expect([(await second.send(before)).status, (await second.send(second.bearer())).status]).toEqual([403, 200])
    expect(readFileSync(other, 'utf8')).toBe('mine')
  })

  it('switches to the key that another process on the same port has written later', async () => {
    const { send, bearer, port } = await startGuardedServer()
    const before = bearer()
    writeAdminKey({ address: '127.0.0.1', port })
    expect([(await send(before)).status, (await send(bearer())).status]).toEqual([403, 200])
  })

  it('distrusts a key that other users could have read or written, and replaces it with a new key', async () => {
    const { send, bearer, file } = await startGuardedServer()
    const spoilers = [() => chmodSync(file, 0o644), () => rmSync(folder, { recursive: true })]
    if (process.geteuid?.() === 0) spoilers.push(() => chownSync(file, 65_534, 65_534))
    for (const spoil of spoilers) {
      const before = bearer()
      spoil()
      expect([(await send(before)).status, (await send(before)).status, (await send(bearer())).status]).toEqual([403, 403, 200])
    }
  })

  it('starts even if the key cannot be written, refuses all requests, and explains the remedy', async () => {
    writeFileSync(folder, '')
    const warnings = captureWarnings(/^HEADRACE_ADMIN_KEY$/)
    const { send, port } = await startGuardedServer()
    for (const message of [(await send()).text, warnings[0]]) expect(message).toContain('with XDG_STATE_HOME set')
    expect([(await send()).status, (await fetchAdmin(`http://127.0.0.1:${port}/admin/host`)).status]).toEqual([403, 403])
  })
})

describe('with a token', () => {
  it('accepts requests with the token from any address, and refuses all other requests', async () => {
    const { server, send } = await startGuardedServer({ token })
    const headers = { authorization: `Bearer ${token}`, host: 'shop.example', via: 'proxy' }
    expect((await server.inject({ url: '/admin/host', headers, remoteAddress: '10.0.0.1' })).statusCode).toBe(200)
    expect([(await send()).status, (await send({ authorization: `Bearer ${token}x` })).status]).toEqual([403, 403])
    expect(existsSync(folder)).toBe(false)
  })

  it('refuses a token that is shorter than 16 characters', async () => {
    await expect(startGuardedServer({ token: 'short' })).rejects.toThrow('at least 16')
  })
})

describe('fetchAdmin, called by the user who runs the node,', () => {
  it('finds the key for each local host name, even if a token for other nodes is given', async () => {
    const { port } = await startGuardedServer()
    for (const host of ['127.0.0.1', 'localhost', '0.0.0.0'])
      for (const sentToken of [undefined, token])
        expect((await fetchAdmin(`http://${host}:${port}/admin/host`, { token: sentToken })).status, host).toBe(200)
  })

  it('distinguishes nodes that listen on the same port at different addresses', async () => {
    const { port } = await startGuardedServer()
    await startGuardedServer({}, { host: '127.0.0.2', port })
    for (const host of ['127.0.0.1', '127.0.0.2']) expect(await (await fetchAdmin(`http://${host}:${port}/admin/host`)).text()).toBe(host)
  })

  it('does not send the key to another server, or send a key file whose content is not a key', async () => {
    const { port } = await startGuardedServer()
    const other = createServer(({ headers }, response) => response.end(headers.authorization ?? 'nothing'))
    onTestFinished(() => void other.close())
    await once(other.listen(port, '127.0.0.3'), 'listening')
    const fetchHost = async () => (await fetchAdmin(`http://127.0.0.3:${port}/admin/host`)).text()
    expect(await fetchHost()).toBe('nothing')
    writeFileSync(join(folder, `admin-${port}-127.0.0.3.key`), 'a secret of another kind')
    expect(await fetchHost()).toBe('nothing')
  })
})
