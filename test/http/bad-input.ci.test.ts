/**
 * Tests invalid requests from untrusted clients. Each request gets a stable error code and a message that says what to
 * do, and no command is accepted.
 */
import { once } from 'node:events'
import { gzipSync } from 'node:zlib'
import { request } from 'node:http'
import { fastify as createFastify } from 'fastify'
import { describe, expect, test, vi } from 'vitest'
import { headrace } from '../../src/edge/index.ts'
import { limitTable } from '../../src/app/options.ts'
import { serverTable } from '../../src/app/http-limits.ts'
import { errorTable, HeadraceError } from '../../src/entries/index.ts'
import { type TestResponse, call, post, shop, startShop } from './fixture.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'
import { memoryLog } from './memory-log.ts'
import { chunk, postHead, rawClient } from './raw.ts'
import { withMembers, withLink } from './wrapped-app.ts'
import { serve } from '../../src/edge/server/serve.ts'

const key = { 'idempotency-key': 'k1' }

function expectProblem(response: TestResponse, status: number, code: keyof typeof errorTable): void {
  expect([response.status, response.json['code']]).toEqual([status, code])
  expect(response.headers.get('content-type')).toMatch(/^application\/problem\+json/)
  expect(response.json).toMatchObject({ type: `urn:headrace:error:${code}`, title: errorTable[code].title, status })
  expect(String(response.json['detail'])).not.toBe('')
  expect(response.text).not.toMatch(/node_modules|\bat .*:\d+:\d+/)
}

describe('a body', () => {
  test.each([
    ['that is not JSON', '{"sku":', 400, 'body-not-json'],
    ['that is empty', '', 400, 'body-missing'],
    ['with a number that would become null', '{"sku":1e400}', 400, 'body-not-json'],
    ['with the wrong shape', '{"sku":7}', 400, 'input-invalid'],
    ['of the wrong type', '[]', 400, 'input-invalid'],
    ['that is null', 'null', 400, 'input-invalid'],
    ['with __proto__', '{"sku":"a","__proto__":{"quantity":1}}', 400, 'body-forbidden-key'],
    ['with constructor.prototype', '{"sku":"a","constructor":{"prototype":{"quantity":1}}}', 400, 'body-forbidden-key'],
    ['that is too deep', `{"sku":${'['.repeat(40)}${']'.repeat(40)}}`, 400, 'body-too-deep'],
    ['of a megabyte of brackets', '['.repeat(1024 * 1024 - 1), 400, 'body-too-deep'],
    ['that is too large', `"${'x'.repeat(1024 * 1024)}"`, 413, 'body-too-large'],
    ['that exceeds the input size limit', `{"sku":"${'x'.repeat(300_000)}"}`, 413, 'body-too-large'],
  ] as const)('%s is refused', async (_what, body, status, code) => {
    const { url, app } = await startShop()
    expectProblem(await post(`${url}/commands/stock.buy`, body, key), status, code)
    expect((await app.link.outcome({ command: 'stock.buy', tenant: 'default', id: 'k1' })).state).toBe('unknown')
  })

  test('of the wrong shape is refused with the path of the invalid field', async () => {
    const { url } = await startShop()
    const { json } = await post(`${url}/commands/stock.buy`, { sku: 'a', quantity: 9 }, key)
    expect(json['issues']).toMatchObject([{ path: 'quantity' }])
  })

  test('that is missing is refused with body-missing', async () => {
    const { url } = await startShop()
    expectProblem(await call(`${url}/commands/stock.buy`, { method: 'POST', headers: key }), 400, 'body-missing')
  })

  test('that is not valid UTF-8 is refused, not repaired', async () => {
    const { url } = await startShop()
    const body = Buffer.concat([Buffer.from('{"sku":"'), Buffer.from([0xff]), Buffer.from('"}')])
    expectProblem(
      await call(`${url}/commands/stock.buy`, { method: 'POST', headers: { ...key, 'content-type': 'application/json' }, body }),
      400,
      'body-not-json',
    )
  })

  test.each(['application/x-www-form-urlencoded', 'text/plain', 'application/xml', 'nonsense'])(
    'of media type %s is refused',
    async (type) => {
      const { url } = await startShop()
      expectProblem(await post(`${url}/commands/stock.buy`, '{"sku":"a"}', { ...key, 'content-type': type }), 415, 'media-type-unsupported')
    },
  )

  test('that is compressed is refused because of its Content-Encoding', async () => {
    const { url } = await startShop()
    // A compressed body is refused both for a single command and for a bulk request.
    for (const type of ['application/json', 'application/x-ndjson']) {
      const headers = { ...key, 'content-type': type, 'content-encoding': 'gzip' }
      const body = gzipSync('{"id":"1","input":{"sku":"a"}}')
      expectProblem(await call(`${url}/commands/stock.buy`, { method: 'POST', headers, body }), 415, 'media-type-unsupported')
    }
  })

  test('that has no Content-Length and grows past the size limit is refused', async () => {
    const { url } = await startShop({ server: { bodyBytesMax: 1_000 } })
    const client = await rawClient(url)
    client.send(
      postHead('/commands/stock.buy', { 'content-type': 'application/json', 'idempotency-key': 'k1', 'transfer-encoding': 'chunked' }),
    )
    client.send(chunk(`"${'x'.repeat(2_000)}`))
    expect(await client.until(/\r\n\r\n\{.*\}/)).toMatch(/^HTTP\/1\.1 413 .*"code":"body-too-large"/s)
  })
})

describe('an Idempotency-Key', () => {
  test.each([
    ['that is missing', {}, 'id-missing'],
    ['that is empty', { 'idempotency-key': '' }, 'id-invalid'],
    ['of 129 characters', { 'idempotency-key': 'x'.repeat(129) }, 'id-invalid'],
    ['with a space', { 'idempotency-key': 'a b' }, 'id-invalid'],
    ['with an open quotation', { 'idempotency-key': '"a' }, 'id-invalid'],
  ] as const)('%s is refused', async (_what, headers, code) => {
    const { url } = await startShop()
    expectProblem(await post(`${url}/commands/stock.buy`, { sku: 'a' }, headers as Record<string, string>), 400, code)
  })

  test('of up to 128 visible ASCII characters is accepted, and its outcome is found at the Location URL', async () => {
    const { url } = await startShop()
    const alphabet = Array.from({ length: 94 }, (_, index) => String.fromCharCode(0x21 + index)).join('')
    for (const id of ['x'.repeat(128), `k${alphabet}`, '%2F..%2F', '...', 'a//b', '/', '?', '%']) {
      const response = await post(`${url}/commands/echo.any`, { id }, { 'idempotency-key': id, prefer: 'respond-async' })
      expect(response.status, id).toBe(202)
      const place = new URL(response.headers.get('location') ?? '', url).href
      const outcome = await call(place, { headers: { accept: 'text/event-stream' } })
      expect(outcome.text, id).toContain(`"id":${JSON.stringify(id)}`)
    }
  })
})

describe('a path', () => {
  test('of an unknown command or query is refused, and the error suggests the most similar name', async () => {
    const { url } = await startShop()
    const command = await post(`${url}/commands/stock.bye`, { sku: 'a' }, key)
    expectProblem(command, 404, 'command-unknown')
    expect(command.json['detail']).toContain("did you mean 'stock.buy'?")
    const query = await call(`${url}/queries/stock.lft`)
    expectProblem(query, 404, 'query-unknown')
    expect(query.json['detail']).toContain("did you mean 'stock.left'?")
    expectProblem(await post(`${url}/commands/__proto__`, { sku: 'a' }, key), 404, 'command-unknown')
  })

  test('that matches no route is refused', async () => {
    const { url } = await startShop()
    expectProblem(await call(`${url}/nowhere?x=1`), 404, 'route-unknown')
    expectProblem(await post(`${url}/commands`, {}, key), 404, 'route-unknown')
  })

  test('that is not a valid URL is refused', async () => {
    const { url } = await startShop()
    const client = await rawClient(url)
    client.send('GET /outcomes/stock.buy/%zz HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n')
    expect(await client.until(/\r\n\r\n\{.*\}/)).toMatch(/^HTTP\/1\.1 400 .*problem\+json.*"code":"request-malformed"/s)
  })

  test.each([
    ['GET', '/commands/stock.buy', 'POST'],
    ['PUT', '/commands/stock.buy', 'POST'],
    ['DELETE', '/outcomes/stock.buy/k1', 'GET, HEAD'],
    ['POST', '/queries/stock.left', 'GET, HEAD'],
    ['POST', '/readyz', 'GET, HEAD'],
    ['PATCH', '/metrics', 'GET, HEAD'],
  ])('%s %s is refused with 405 and the list of allowed methods', async (method, path, allow) => {
    const { url } = await startShop()
    const response = await call(`${url}${path}`, {
      method,
      ...(method === 'GET' ? {} : { body: '<x/>', headers: { 'content-type': 'text/xml' } }),
    })
    expectProblem(response, 405, 'method-not-allowed')
    expect(response.headers.get('allow')).toBe(allow)
  })

  test('lists its allowed methods in the response to OPTIONS', async () => {
    const { url } = await startShop()
    const response = await call(`${url}/commands/stock.buy`, { method: 'OPTIONS' })
    expect([response.status, response.headers.get('allow')]).toEqual([204, 'POST'])
  })
})

describe('malformed HTTP', () => {
  test.each([
    ['nonsense', 'hello\r\n\r\n', 400, 'request-malformed'],
    [
      'a body with two lengths',
      'POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 5\r\ncontent-length: 6\r\n\r\nhello',
      400,
      'request-malformed',
    ],
    [
      'an invalid chunk size',
      `${postHead('/commands/stock.buy', { 'transfer-encoding': 'chunked', 'content-type': 'application/json' })}zz\r\n`,
      400,
      'request-malformed',
    ],
    ['header fields that exceed the limit', `GET / HTTP/1.1\r\nhost: a\r\nx: ${'y'.repeat(20_000)}\r\n\r\n`, 431, 'headers-too-large'],
    ['a request without a host', 'GET /livez HTTP/1.1\r\n\r\n', 400, 'request-malformed'],
  ] as const)('%s gets an error response, and the connection is closed', async (_what, text, status, code) => {
    const { url } = await startShop()
    const client = await rawClient(url)
    client.send(text)
    client.socket.on('end', () => client.socket.end())
    await client.closed
    expect(client.received).toMatch(new RegExp(`^HTTP/1\\.1 ${status} `))
    if (client.received.includes('{')) expect(client.received).toContain(`"code":"${code}"`)
  })
})

test('garbage that follows complete requests on a connection is refused after their responses are sent', async () => {
  const { url, gates } = await startShop()
  const client = await rawClient(url)
  const send = (command: string, id: string, input: unknown): void => {
    const body = JSON.stringify(input)
    const length = String(Buffer.byteLength(body))
    client.send(
      postHead(`/commands/${command}`, { 'content-type': 'application/json', 'content-length': length, 'idempotency-key': id }) + body,
    )
  }
  send('gate.pass', 'first', { gate: 'g' })
  send('echo.any', 'second', 2)
  client.send('garbage\r\n\r\n')
  await gates.reached('g')
  // Node.js emits another 'clientError' event for each further piece of data.
  client.send('more of it\r\n\r\n')
  await call(`${url}/livez`)
  expect(client.received).toBe('')
  gates.open('g')
  client.socket.on('end', () => client.socket.end())
  await client.closed
  expect(client.received.match(/HTTP\/1\.1 \d+|"id":"\w+"|"code":"[\w-]+"/g)).toEqual([
    'HTTP/1.1 200',
    '"id":"first"',
    'HTTP/1.1 200',
    '"id":"second"',
    'HTTP/1.1 400',
    '"code":"request-malformed"',
  ])
})

describe('a slow client', () => {
  const timeouts = { headersTimeoutMs: 100, requestTimeoutMs: 200 }

  test('that does not finish its headers gets 408', async () => {
    const { url } = await startShop({ server: timeouts })
    const client = await rawClient(url)
    client.send('GET /livez HTTP/1.1\r\nhost: a\r\nx-slow: ')
    expect(await client.until(/\r\n\r\n\{.*\}/)).toMatch(/^HTTP\/1\.1 408 .*problem\+json.*"code":"request-timeout"/s)
    client.socket.end()
    await client.closed
  })

  test('that does not finish its body gets 408, and its command is not accepted', async () => {
    const { url, app } = await startShop({ server: timeouts })
    const client = await rawClient(url)
    client.send(postHead('/commands/echo.any', { 'content-type': 'application/json', 'content-length': '100', 'idempotency-key': 'k1' }))
    client.send('{"a":')
    expect(await client.until(/\r\n\r\n\{.*\}/)).toMatch(/^HTTP\/1\.1 408 .*"code":"request-timeout"/s)
    expect((await app.link.outcome({ command: 'echo.any', tenant: 'default', id: 'k1' })).state).toBe('unknown')
  })
})

describe('connection limits', () => {
  const livez = 'GET /livez HTTP/1.1\r\nhost: a\r\n\r\n'
  const order = (body = '{}'): string =>
    postHead('/commands/echo.any', { ...key, 'content-type': 'application/json', 'content-length': String(body.length) }) + body

  async function startFullShop(server = {}) {
    const { url, app } = await startShop({ server: { connectionsMax: 1, ...server } })
    const admitted = await rawClient(url)
    admitted.send(livez)
    await admitted.until(/alive/)
    const send = async (text: string) => {
      const client = await rawClient(url)
      client.socket.on('end', () => client.socket.end())
      client.send(text)
      return client
    }
    return { url, app, admitted, send }
  }

  test('the default of connectionsMax carries inFlightMax requests', () => {
    expect(serverTable.connectionsMax.default).toBeGreaterThan(limitTable.inFlightMax.default)
  })

  test.each([
    ['a command', order()],
    ['the first of several pipelined commands', order().repeat(3)],
    ['a command that is still being sent', order(' '.repeat(20_000_000))],
  ])('beyond connectionsMax, %s gets 503 without a reset, and the other connections keep working', async (_, text) => {
    const { app, admitted, send } = await startFullShop()
    const refused = await send(text)
    expect(await once(refused.socket, 'close')).toEqual([false])
    expect(refused.received).toMatch(/^HTTP\/1\.1 503 .*retry-after: 1\r\n.*connection: close\r\n.*"code":"connections-full".*\}$/s)
    expect((await app.link.outcome({ command: 'echo.any', tenant: 'default', id: 'k1' })).state).toBe('unknown')
    admitted.send(order())
    await admitted.until(/committed/)
  })

  test.each([
    ['a health check is served', 'GET /readyz HTTP/1.1\r\nhost: a', /^HTTP\/1\.1 200 .*"ready"/s],
    ['a probe is served', 'GET /outcomes/echo.any/k1?routingValue=a&probe=1 HTTP/1.1\r\nhost: a', /^HTTP\/1\.1 404 .*"outcome-missing"/s],
    ['the metrics show it', 'GET /metrics HTTP/1.1\r\nhost: a', /\nheadrace_http_connections_left\S* 0\n/],
    ['a HEAD request gets no body', 'HEAD /queries/a HTTP/1.1\r\nhost: a', /^HTTP\/1\.1 503 [^{]*$/],
    [
      'a watcher is told to reconnect',
      'GET /queries/a HTTP/1.1\r\nhost: a\r\naccept: text/event-stream',
      /^HTTP\/1\.1 200 .*retry: .*connections-full/s,
    ],
  ])('beyond connectionsMax, %s, and the connection is closed', async (_, head, expected) => {
    const client = await (await startFullShop()).send(`${head}\r\n\r\n`)
    await client.closed
    expect(client.received).toMatch(expected)
  })

  test('beyond connectionsMax, a silent connection is closed after headersTimeoutMs', async () => {
    await (await (await startFullShop({ headersTimeoutMs: 200 })).send('')).until(/^HTTP\/1\.1 408/)
  })

  test('a crowd beyond connectionsMax is held back, and gets the place of a connection that closes', async () => {
    const { admitted, send } = await startFullShop()
    // The hold never ends by itself.
    vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] })
    afterTest(() => vi.useRealTimers())
    const held = await send(order())
    await (await send(livez)).closed
    admitted.socket.destroy()
    expect(await held.until(/\}$/)).toContain('committed')
  })

  test('keep-alive connections may stay idle for 75 seconds, longer than load balancers keep them', async () => {
    const { url } = await startShop()
    const headers = await new Promise<Record<string, unknown>>((resolve, reject) => {
      request(`${url}/livez`, { headers: { connection: 'keep-alive' } }, (response) => {
        response.resume()
        resolve(response.headers)
      })
        .on('error', reject)
        .end()
    })
    expect(headers['keep-alive']).toBe('timeout=75')
  })
})

describe('the details of an internal error', () => {
  test('are hidden from the client when a query throws', async () => {
    const { url } = await startShop()
    const response = await call(`${url}/queries/query.broken`)
    expectProblem(response, 500, 'query-failed')
    expect(response.text).not.toContain('hunter2')
  })

  test('are hidden from the client when a command becomes a dead letter, but can be looked up by its position', async () => {
    const { url, app } = await startShop()
    const response = await post(`${url}/commands/boom.now`, { secret: 'hunter2' }, key)
    expect(response.json).toMatchObject({ status: 'failed', code: 'handler-failed' })
    expect(response.text).not.toContain('hunter2')
    expect(await app.deadLetters.get(Number(response.json['position']))).toMatchObject({ message: 'the hunter2 is out' })
  })

  test('are shown only at /readyz when the node is not ready', async () => {
    const app = shop({ dataDir: temporaryFolder() })
    const unavailable = new HeadraceError('not-ready', "PostgreSQL 'wallet' at db.internal is away.")
    const waiting = withLink(app, {
      take: (_message, caller) => {
        caller.refused(unavailable)
        return { keep: () => {} }
      },
      ask: () => Promise.reject(unavailable),
    })
    let down = false
    const status = (): ReturnType<typeof app.status> => (down ? Promise.reject(unavailable) : app.status())
    const server = await serve(withMembers(waiting, { status }), { port: 0, logLevel: 'silent' })
    afterTest(() => server.close())
    down = true
    for (const response of [await post(`${server.url}/commands/echo.any`, 1, key), await call(`${server.url}/queries/stock.left?sku=a`)]) {
      expectProblem(response, 503, 'not-ready')
      expect(response.text).not.toContain('db.internal')
    }
    expect((await call(`${server.url}/readyz`)).json).toMatchObject({ status: 503, code: 'not-ready', detail: unavailable.message })
  })

  test('are hidden from the client for a bug in Headrace, and logged with the instance id of the response', async () => {
    const app = shop({ dataDir: temporaryFolder() })
    const broken = withLink(app, {
      take: (_message, caller) => {
        caller.refused(new HeadraceError('internal', undefined, { cause: new TypeError('secret of the house') }))
        return { keep: () => {} }
      },
      ask: () => Promise.reject(new TypeError('secret of the house')),
      outcome: () => Promise.reject(new TypeError('secret of the cellar')),
    })
    const { log, lines } = memoryLog()
    const server = await serve(broken, { port: 0, logger: log })
    afterTest(() => server.close())
    const responses = [
      await post(`${server.url}/commands/echo.any`, 1, key),
      await call(`${server.url}/queries/stock.left?sku=a`),
      await call(`${server.url}/outcomes/echo.any/k`),
    ]
    for (const response of responses) {
      expectProblem(response, 500, 'internal')
      expect(response.text).not.toContain('secret')
    }
    const errors = lines.filter(({ level }) => level === 'error')
    expect(errors.map(({ fields }) => fields['instance'])).toEqual(responses.map(({ json }) => json['instance']))
    expect(new Set(responses.map(({ json }) => json['instance'])).size).toBe(3)
    expect(String((errors[0]?.fields['err'] as Error | undefined)?.cause)).toContain('secret of the house')
  })

  test('are logged once during a flood, also in a server with a logger for each request', async () => {
    vi.useFakeTimers({ toFake: ['performance'] })
    afterTest(() => vi.useRealTimers())
    const lines: { instance: string; leftOut?: number }[] = []
    const fastify = createFastify({ logger: { level: 'error', stream: { write: (line) => void lines.push(JSON.parse(line)) } } })
    const app = withLink(shop({ dataDir: temporaryFolder() }), { outcome: () => Promise.reject(new HeadraceError('engine-unavailable')) })
    await fastify.register(headrace, { app })
    afterTest(() => fastify.close())
    const instances = new Set<string>()
    for (let id = 0; id <= 120; id++) {
      instances.add((await fastify.inject(`/outcomes/echo.any/${id}`)).json().instance)
      vi.advanceTimersByTime(500)
    }
    expect(lines.map(({ instance }) => instance)).toEqual([...instances])
    expect(lines.map(({ leftOut }) => leftOut)).toEqual([undefined, 119])
  })
})
