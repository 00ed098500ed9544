/** Tests the lifecycle of the HTTP server: startup, graceful shutdown, and failures during both. */
import { createServer as createTcpServer } from 'node:net'
import { once } from 'node:events'
import { describe, expect, test, vi } from 'vitest'
import { closeOnSignals, createServer } from '../../src/edge/index.ts'
import { freePort } from '../../src/std/net/free-port.ts'
import { bulk, countingShop } from './bulk-client.ts'
import { call, post, shop, startShop } from './fixture.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'
import { freezeFor, useSteppedClock } from '../support/stepped-clock.ts'
import { listeningUrl, memoryLog } from './memory-log.ts'
import { chunk, postHead, rawClient } from './raw.ts'
import { serve } from '../../src/edge/server/serve.ts'

const key = { 'idempotency-key': 'k1' }

describe('closing', () => {
  test('finishes the requests in flight, stops the app, and stops listening', async () => {
    const { url, server, app, gates } = await startShop()
    const waiting = post(`${url}/commands/gate.pass`, { gate: 'g' }, key)
    await gates.reached('g')
    const closing = server.close()
    gates.open('g')
    expect((await waiting).json).toMatchObject({ status: 'committed', result: { passed: 'g' } })
    await closing
    expect((await app.status()).state).toBe('stopped')
    await expect(fetch(`${url}/livez`)).rejects.toThrow()
  })

  test('immediately refuses requests that arrive after the close has started, and reports stopping on /readyz', async () => {
    const { url, server, gates } = await startShop()
    // Both connections start a request, so that the server does not close them as idle.
    const command = await rawClient(url)
    const ready = await rawClient(url)
    const body = '{"gate":"late"}'
    command.send(
      postHead('/commands/gate.pass', {
        'content-type': 'application/json',
        'content-length': String(body.length),
        'idempotency-key': 'k2',
      }),
    )
    ready.send('GET /readyz HTTP/1.1\r\nhost: a\r\n')
    const waiting = post(`${url}/commands/gate.pass`, { gate: 'g' }, key)
    await gates.reached('g')
    const closing = server.close()
    command.send(body)
    ready.send('\r\n')
    expect(await command.until(/\}$/)).toMatch(/^HTTP\/1\.1 503 (?=.*retry-after: 1)(?=.*connection: close).*"code":"stopping"/is)
    expect(await ready.until(/\}$/)).toMatch(/^HTTP\/1\.1 503 .*"code":"stopping"/s)
    gates.open('g')
    expect((await waiting).status).toBe(200)
    await closing
  })

  test('with drainDelayMs first reports stopping on /readyz, and accepts commands until the delay has passed', async () => {
    useSteppedClock()
    const { url, server } = await startShop({ server: { drainDelayMs: 60_000 } })
    const closing = server.close()
    expect((await call(`${url}/readyz`)).json['code']).toBe('stopping')
    expect((await (await fetch(`${url}/metrics`)).text()).match(/^headrace_ready.*/gm)).toEqual(['headrace_ready 0'])
    expect((await post(`${url}/commands/echo.any`, 1, key)).json).toMatchObject({ status: 'committed' })
    freezeFor(60_000)
    await closing
    await expect(fetch(`${url}/livez`)).rejects.toThrow()
  })

  test('does not wait for idle connections, including connections that become idle during the close', async () => {
    const { url, server, gates } = await startShop()
    const idle = await rawClient(url)
    idle.send('GET /livez HTTP/1.1\r\nhost: a\r\n\r\n')
    await idle.until(/alive/)
    const silent = await rawClient(url)
    const busy = await rawClient(url)
    const body = '{"gate":"g"}'
    busy.send(
      `${postHead('/commands/gate.pass', { 'content-type': 'application/json', 'content-length': String(body.length), 'idempotency-key': 'k1' })}${body}`,
    )
    await gates.reached('g')
    for (const client of [idle, silent, busy]) client.socket.on('end', () => client.socket.end())
    const closing = server.close()
    await Promise.all([idle.closed, silent.closed])
    gates.open('g')
    await closing
    await busy.closed
    expect(busy.received).toContain('"status":"committed"')
  })

  test('finishes in time if a command and a client both hang: the command gets 503, the client is disconnected', async () => {
    useSteppedClock()
    const { url, server, gates } = await startShop({ app: { stopTimeoutMs: 400, handlerTimeoutMs: 100 } })
    const stuck = await rawClient(url)
    stuck.send(postHead('/commands/echo.any', { 'content-type': 'application/json', 'content-length': '100', 'idempotency-key': 'k2' }))
    const waiting = post(`${url}/commands/gate.pass`, { gate: 'never' }, key)
    await gates.reached('never')
    const startedAt = performance.now()
    await server.close()
    expect(performance.now() - startedAt).toBeLessThan(20_000)
    const response = await waiting
    expect([response.status, response.json['code']]).toEqual([503, 'stopping'])
    stuck.socket.on('end', () => stuck.socket.end())
    await stuck.closed
    expect(stuck.received).toBe('')
    gates.open('never')
  })

  test('stops the app even if a hook throws, and then rejects with the error of the hook', async () => {
    const broken = new Error('the pool was closed before')
    const app = shop({ dataDir: temporaryFolder() })
    const { url, operationsUrl, close } = await serve(app, {
      port: await freePort(),
      logLevel: 'silent',
      operations: { port: await freePort() },
      register: (fastify) => fastify.addHook('onClose', () => Promise.reject(broken)),
    })
    await expect(close()).rejects.toBe(broken)
    expect((await app.status()).state).toBe('stopped')
    for (const closed of [url, operationsUrl]) await expect(fetch(`${closed}/livez`)).rejects.toThrow()
  })

  test('sends the complete response to a client that reads slowly', async () => {
    const largeResult = JSON.stringify('x'.repeat(16 * 1024 ** 2))
    const { url, server } = await countingShop({ app: { stopTimeoutMs: 60_000 }, change: () => ({ ask: async () => largeResult }) })
    const client = await rawClient(url)
    client.send('GET /queries/stock.left?sku=a HTTP/1.1\r\nhost: a\r\n\r\n')
    await once(client.socket, 'data')
    client.socket.pause().on('end', () => client.socket.end())
    // Freeze the clock, so that the client cannot time out on a busy machine.
    const clock = vi.spyOn(performance, 'now').mockReturnValue(performance.now())
    afterTest(() => clock.mockRestore())
    const closing = server.close()
    await expect.poll(() => server.fastify.server.listening).toBe(false)
    client.socket.resume()
    await Promise.all([closing, client.closed])
    expect(client.received.length).toBeGreaterThan(largeResult.length)
  })

  test('refuses a bulk request that was still waiting for the app when the close started', async () => {
    const [describeCalled, describeAllowed] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
    const { url, server } = await countingShop({
      change: (app) => ({
        describe: () => {
          describeCalled.resolve()
          return describeAllowed.promise.then(() => app.link.describe())
        },
      }),
      server: { statusTimeoutMs: 30_000 },
    })
    const pendingResponse = bulk(url, 'echo.any', [{ id: 'a', input: 1 }])
    await describeCalled.promise
    const closing = server.close()
    await expect.poll(() => server.fastify.server.listening).toBe(false)
    describeAllowed.resolve()
    expect(await pendingResponse).toMatchObject({ status: 503, json: { code: 'stopping' } })
    await closing
  })

  test('twice returns the same promise', async () => {
    const { server } = await startShop()
    const [one, two] = [server.close(), server.close()]
    expect(one).toBe(two)
    await one
  })

  test('in the middle of a bulk request sends a response for every accepted line', async () => {
    const { url, server, app } = await startShop()
    const client = await rawClient(url)
    client.send(postHead('/commands/echo.any', { 'content-type': 'application/x-ndjson', 'transfer-encoding': 'chunked' }))
    let sent = 0
    const sending = setInterval(() => {
      for (let n = 0; n < 20; n++) client.send(chunk(`{"id":"k${sent++}","input":1}\n`))
    }, 1)
    client.socket.on('end', () => client.socket.end())
    await client.until(/"id":"k40"/)
    await server.close()
    await client.closed
    clearInterval(sending)
    const committed = [...client.received.matchAll(/"id":"k(\d+)","command":"echo.any","status":"committed"/g)].map(([, n]) => Number(n))
    expect(committed).toEqual(Array.from({ length: committed.length }, (_, n) => n))
    expect(client.received).toMatch(new RegExp(`"code":"stopping".*"line":${committed.length + 1}\\b`))
    expect((await app.status()).state).toBe('stopped')
  })
})

describe('starting', () => {
  test('on a port that is in use fails with an error that names the port, and leaves the app unstarted', async () => {
    const other = createTcpServer()
    await new Promise<void>((resolve) => other.listen(0, '127.0.0.1', resolve))
    afterTest(() => new Promise((resolve) => other.close(resolve)))
    const { port } = other.address() as { port: number }
    const app = shop({ dataDir: temporaryFolder() })
    await expect(serve(app, { port, logLevel: 'silent' })).rejects.toMatchObject({
      code: 'listen-failed',
      message: expect.stringContaining(`127.0.0.1:${port}`),
    })
    expect((await app.status()).reason).toContain('not started')
  })

  test('with an app that cannot start fails with the error of the app, and stops listening', async () => {
    const dataDir = temporaryFolder()
    const first = await startShop({ app: { dataDir } })
    const second = shop({ dataDir })
    const { log, lines } = memoryLog()
    await expect(serve(second, { port: await freePort(), logger: log })).rejects.toMatchObject({ code: 'data-in-use' })
    const url = listeningUrl(lines)
    expect(url).not.toBe(first.url)
    await expect(fetch(`${url}/livez`)).rejects.toThrow()
    expect((await call(`${first.url}/livez`)).status).toBe(200)
  })

  test('that fails reports the original error, even if an onClose hook also throws', async () => {
    const dataDir = temporaryFolder()
    await startShop({ app: { dataDir } })
    const starting = serve(shop({ dataDir }), {
      port: 0,
      logLevel: 'silent',
      register: (fastify) => fastify.addHook('onClose', () => Promise.reject(new Error('no'))),
    })
    await expect(starting).rejects.toMatchObject({ code: 'data-in-use' })
  })

  test('with an app that is already started serves that app', async () => {
    const app = shop({ dataDir: temporaryFolder() })
    await app.start()
    const server = await serve(app, { port: 0, logLevel: 'silent' })
    afterTest(() => server.close())
    expect((await call(`${server.url}/readyz`)).status).toBe(200)
  })

  test('with an unknown option is refused', async () => {
    const app = shop({ dataDir: temporaryFolder() })
    await expect(serve(app, { prt: 1 } as never)).rejects.toMatchObject({ code: 'option-unknown' })
  })
})

test('createServer returns a Fastify instance to which the user can add routes', async () => {
  const app = shop({ dataDir: temporaryFolder() })
  await app.start()
  afterTest(() => app.stop())
  const server = createServer(app, { logLevel: 'silent' })
  server.get('/mine', async () => ({ mine: true }))
  server.get('/refused', async () => {
    throw Object.assign(new Error('not you'), { statusCode: 403 })
  })
  server.get('/broken', async () => {
    throw new Error('secret')
  })
  const url = await server.listen({ host: '127.0.0.1', port: 0 })
  afterTest(() => server.close())
  expect((await call(`${url}/mine`)).json).toEqual({ mine: true })
  expect((await post(`${url}/commands/echo.any`, 1, key)).json).toMatchObject({ result: 1 })
  expect((await call(`${url}/refused`)).json).toEqual({
    type: 'about:blank',
    title: 'Forbidden',
    status: 403,
    detail: 'not you',
    code: 'refused',
  })
  const broken = await call(`${url}/broken`)
  expect([broken.status, broken.json['code'], broken.text.includes('secret')]).toEqual([500, 'internal', false])
})

describe('signals', () => {
  test('SIGTERM closes the server and exits with 0, and a second SIGTERM exits immediately with 1', async () => {
    const closed = Promise.withResolvers<void>()
    const codes: number[] = []
    const ended = Promise.withResolvers<void>()
    const stop = closeOnSignals({ close: () => closed.promise }, (code) => {
      codes.push(code)
      if (codes.length === 2) ended.resolve()
    })
    afterTest(async () => stop())
    process.emit('SIGTERM', 'SIGTERM')
    expect(codes).toEqual([])
    process.emit('SIGTERM', 'SIGTERM')
    expect(codes).toEqual([1])
    closed.resolve()
    await ended.promise
    expect(codes).toEqual([1, 0])
  })

  test('the process exits with 1 if the close fails', async () => {
    const ended = Promise.withResolvers<number>()
    const stop = closeOnSignals({ close: () => Promise.reject(new Error('no')) }, ended.resolve)
    afterTest(async () => stop())
    process.emit('SIGINT', 'SIGINT')
    expect(await ended.promise).toBe(1)
  })
})

test('an app that has failed to start or has stopped cannot be served', async () => {
  const dataDir = temporaryFolder()
  const [first, second] = [shop({ dataDir }), shop({ dataDir })]
  await first.start()
  await expect(serve(second, { port: 0, logLevel: 'silent' })).rejects.toMatchObject({ code: 'data-in-use' })
  await first.stop()
  for (const app of [second, first])
    await expect(serve(app, { port: 0, logLevel: 'silent' })).rejects.toMatchObject({ code: 'app-invalid' })
})
