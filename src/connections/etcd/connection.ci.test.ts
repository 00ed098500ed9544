import { once } from 'node:events'
import { createServer } from 'node:http'
import { connect as connectHttp2, createServer as createHttp2Server, type ServerHttp2Stream } from 'node:http2'
import type { AddressInfo, Server as NetServer } from 'node:net'
import { inspect } from 'node:util'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { refusingAddress } from '../../../test/support/refusing-address.ts'
import { timedOut, withTimeout } from '../../std/async/timeout.ts'
import { type Server, serverMissing, startEtcd } from '../../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../../test/support/tcp-proxy.ts'
import { type EtcdConnection, etcdConnection } from './connection.ts'
import { mayBeApplied } from './errors.ts'
import { startRequestProxy } from '../../../test/support/connections/etcd/request-proxy.ts'
import { put, transaction, when } from './requests.ts'
import { useSteppedClock } from '../../../test/support/stepped-clock.ts'

const missing = serverMissing('etcd')

function open(url: string, timeoutMs = 20_000): EtcdConnection {
  const connection = etcdConnection({ url, timeoutMs })
  onTestFinished(() => connection.close())
  return connection
}

const write = (connection: EtcdConnection, key = 'key') => connection.write('writing', transaction([], [put(key, '')]))
const failureOf = (call: Promise<unknown>): Promise<unknown> => call.catch((error: unknown) => error)

describe.skipIf(missing !== null)(`a connection to etcd${missing === null ? '' : ` (${missing})`}`, () => {
  let server: Server
  beforeAll(async () => {
    server = await startEtcd()
  })
  afterAll(() => server.stop())

  async function proxied(): Promise<TcpProxy> {
    const proxy = await TcpProxy.to(server.port)
    onTestFinished(() => proxy.close())
    return proxy
  }

  it('fails immediately if no member is listening, and names the address but not the password', async () => {
    useSteppedClock()
    const from = performance.now()
    const error = await failureOf(write(open(`etcd://app:s3cret@${refusingAddress},${refusingAddress}`, 60_000)))
    expect(performance.now() - from).toBeLessThan(30_000)
    expect(error).toMatchObject({
      code: 'engine-unavailable',
      message: expect.stringContaining(`etcd at ${refusingAddress} cannot be reached`),
    })
    expect(mayBeApplied(error)).toBe(false)
    expect(inspect(error, { depth: 9 })).not.toContain('s3cret')
  })

  it.each<[string, () => NetServer, string]>([
    ['HTTP/1', () => createServer(), 'engine-unavailable'],
    ['HTTP/2', () => createHttp2Server((_, response) => response.writeHead(404).end('Not found')), 'engine-failed'],
    ['HTTP/2 that responds to every request', () => createHttp2Server((_, response) => response.end('<html></html>')), 'engine-failed'],
  ])('advises correcting the URL if the URL points to a server for %s', async (_, create, code) => {
    const other = create().listen(0, '127.0.0.1')
    onTestFinished(() => {
      other.close()
    })
    await once(other, 'listening')
    const url = `etcd://127.0.0.1:${(other.address() as AddressInfo).port}`
    await expect(write(open(url))).rejects.toMatchObject({ code, message: expect.stringContaining('its url') })
  })

  it('skips a dead member and an unresponsive member, and closes the connection to the unresponsive member', async () => {
    const proxy = await proxied()
    const connection = open(`etcd://${refusingAddress},127.0.0.1:${proxy.port},127.0.0.1:${server.port}`)
    await write(connection)
    proxy.hold('down')
    expect((await write(connection)).response.succeeded).toBe(true)
    await expect.poll(() => proxy.connections).toBe(0)
  })

  it('resends a request whose response was lost, and reports that it was retried', async () => {
    const relay = await startRequestProxy(server.port)
    const [catching, writing] = [relay.intercept('twice'), write(open(relay.url), 'twice')]
    ;(await catching).cut()
    expect((await writing).wasRetried).toBe(true)
  })

  it('fails every call at its timeout, including queued calls, and works again afterwards', async () => {
    useSteppedClock()
    const proxy = await proxied()
    const connection = open(`etcd://127.0.0.1:${proxy.port}`, 300)
    proxy.hold()
    const from = performance.now()
    const errors = await Promise.all(Array.from({ length: 300 }, () => failureOf(write(connection))))
    expect(performance.now() - from).toBeLessThan(15_000)
    for (const error of errors) expect(error).toMatchObject({ code: expect.stringMatching(/^engine-(timeout|unavailable)$/) })
    expect(errors[0]).toMatchObject({ code: 'engine-timeout', details: { mayBeApplied: false } })
    proxy.heal()
    await expect.poll(() => failureOf(write(connection))).toHaveProperty('response')
  })

  it('fails an in-flight call on close(), and reports that the call may have been applied', async () => {
    const relay = await startRequestProxy(server.port)
    const connection = open(relay.url)
    const [catching, writing] = [relay.intercept('closing'), failureOf(write(connection, 'closing'))]
    await catching
    await connection.close()
    expect(await writing).toMatchObject({ code: 'engine-unavailable', details: { mayBeApplied: true } })
    expect(await failureOf(write(connection))).toMatchObject({ code: 'engine-unavailable', details: { mayBeApplied: false } })
  })

  it('accepts a late response to an attempt after the next attempt has started', async () => {
    const [relay, silent] = [await startRequestProxy(server.port), await proxied()]
    silent.hold()
    const connection = open(`${relay.url},127.0.0.1:${silent.port}`)
    await write(connection)
    relay.delay(1_500)
    const onlyOnce = transaction([when.revisionIs('slow', 0n)], [put('slow', '')])
    expect(await connection.write('writing', onlyOnce)).toMatchObject({ response: { succeeded: true } })
  })

  it('ends a watch when requests move to another member, because a failure of the old member would go unnoticed', async () => {
    const etcd = connectHttp2(`http://127.0.0.1:${server.port}`).on('error', () => {})
    const onlyWatches = createHttp2Server().listen(0, '127.0.0.1')
    onlyWatches.on('stream', (stream: ServerHttp2Stream, headers) => {
      stream.on('error', () => {})
      if (headers[':path']?.endsWith('/Watch') !== true) return stream.respond({ ':status': 503 }, { endStream: true })
      stream.respond({ ':status': 200 })
      stream.pipe(etcd.request(headers).on('error', () => {})).pipe(stream)
    })
    onTestFinished(() => {
      etcd.destroy()
      onlyWatches.close()
    })
    await once(onlyWatches, 'listening')
    const connection = open(`etcd://127.0.0.1:${(onlyWatches.address() as AddressInfo).port},127.0.0.1:${server.port}`)
    const { ended } = await connection.watch('watching', 'watched', 0n, () => {})
    await write(connection)
    expect(await withTimeout(ended, 10_000)).not.toBe(timedOut)
  })

  it('accepts a URL with a password while authentication is not yet enabled in etcd', async () => {
    expect((await write(open(server.url.replace('//', '//app:s3cret@')))).response.succeeded).toBe(true)
  })

  it('never falls back to an unencrypted connection', async () => {
    await expect(write(open(`${server.url}?sslmode=require`))).rejects.toMatchObject({
      code: 'engine-unavailable',
      message: expect.stringMatching(/turn TLS off in the url/),
    })
  })
})
