/** Tests the client against servers that fail, hang, or send responses that a Headrace node would never send. */
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http'
import { createServer as createTlsServer } from 'node:https'
import { type AddressInfo, createServer as createRawServer, type LookupFunction, type Server, type Socket } from 'node:net'
import {
  Agent,
  type buildConnector,
  getGlobalDispatcher,
  RetryAgent,
  type RetryHandler,
  setGlobalDispatcher,
  fetch as undiciFetch,
} from 'undici'
import { describe, expect, test } from 'vitest'
import { afterTest } from '../../test/support/apps.ts'
import { refusingAddress } from '../../test/support/refusing-address.ts'
import { freezeFor, useSteppedClock } from '../../test/support/stepped-clock.ts'
import { freePort } from '../std/net/free-port.ts'
import { sendCommand, sendQuery } from './send-and-wait.ts'
import { ClientError, type ClientOptions, createClient, type Fetch } from './node.ts'
import { RetryLoop } from './retry-loop.ts'

type Handler = (request: IncomingMessage, response: ServerResponse, number: number) => void

async function listen(server: Server, port = 0): Promise<string> {
  const sockets = new Set<Socket>()
  server.on('connection', (socket: Socket) => sockets.add(socket.on('close', () => sockets.delete(socket)).on('error', () => undefined)))
  await new Promise<void>((resolve) => server.listen(port, '127.0.0.1', resolve))
  afterTest(() => {
    server.close()
    for (const socket of sockets) socket.destroy()
  })
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`
}

function serve(handler: Handler, port?: number): Promise<string> {
  let number = 0
  return listen(
    createServer((request, response) => request.resume().on('end', () => handler(request, response, number++))),
    port,
  )
}

/** Starts a raw TCP server that calls `respond` when a connection first sends data. Resolves to the server's URL. */
function serveRaw(respond: (socket: Socket) => void): Promise<string> {
  return listen(createRawServer((socket) => socket.once('data', () => respond(socket))))
}

const committed: Handler = ({ headers }, response) => {
  response.writeHead(200, { 'content-type': 'application/json' })
  response.end(JSON.stringify({ id: headers['idempotency-key'], command: 'do.it', status: 'committed', position: 1, result: null }))
}

function refuse(status: number, problem: object, headers: Record<string, string> = {}): Handler {
  return (_request, response) => response.writeHead(status, headers).end(JSON.stringify({ status, ...problem }))
}

const unused = `http://${refusingAddress}`

/** Returns undici's `fetch`, which Node.js also uses, configured with the given connection options. */
function through(connect: buildConnector.BuildOptions): Fetch {
  const dispatcher = new Agent({ connect })
  return (address, init) => undiciFetch(address, { ...init, dispatcher })
}

function send(urls: string | string[], options: Partial<ClientOptions> = {}): Promise<{ status: string; id: string }> {
  return createClient({ urls, timeoutMs: 10_000, ...options }).do.it({ a: 1 })
}

async function errorOf(call: Promise<unknown>): Promise<ClientError> {
  const error = await call.then(
    (result) => new Error(`it was answered: ${JSON.stringify(result)}`),
    (thrown: unknown) => thrown,
  )
  if (error instanceof ClientError) return error
  throw error
}

describe('a command is resent with the same id', () => {
  test.each<[string, Handler]>([
    ['a broken connection', (request) => request.socket.destroy()],
    [
      'a truncated response',
      (request, response) => response.writeHead(200, { 'content-length': '500' }).write('{"id":', () => request.socket.destroy()),
    ],
    [
      'a truncated response without a length',
      (request, response) => response.writeHead(200).write('{"id":', () => request.socket.destroy()),
    ],
    ['the error page of a gateway', (_request, response) => response.writeHead(502).end('<html>Bad gateway</html>')],
    ['JSON of a gateway that looks like an outcome', refuse(500, { status: 'failed', message: 'upstream reset' })],
    ['the outcome of another command', refuse(200, { id: 'other', status: 'committed' })],
    ['an outcome-unknown response', refuse(503, { code: 'outcome-unknown' })],
    ['an HTML page instead of a response', (_request, response) => response.end('<html>')],
  ])('after %s', async (_what, fail) => {
    const ids: unknown[] = []
    const url = await serve((request, response, number) => {
      ids.push(request.headers['idempotency-key'])
      if (number < 2) fail(request, response, number)
      else committed(request, response, number)
    })
    expect(await send(url)).toMatchObject({ status: 'committed', id: ids[0] })
    expect(ids).toEqual([ids[0], ids[0], ids[0]])
  })

  test('after the delay that Retry-After specifies', async () => {
    useSteppedClock(10)
    const times: number[] = []
    const url = await serve((request, response, number) => {
      times.push(performance.now())
      if (number === 0) refuse(429, { code: 'overloaded' }, { 'retry-after': '1' })(request, response, number)
      else committed(request, response, number)
    })
    expect(await send(url)).toMatchObject({ status: 'committed' })
    expect((times[1] as number) - (times[0] as number)).toBeGreaterThan(990)
  })

  test('when an unavailable server has restarted', async () => {
    const port = await freePort()
    const url = `http://127.0.0.1:${port}`
    const calls = Promise.all(Array.from({ length: 50 }, () => send(url)))
    await expect(fetch(url)).rejects.toThrow()
    await serve(committed, port)
    expect((await calls).every(({ status }) => status === 'committed')).toBe(true)
  })
})

describe('the error of a failed call says whether anything was written', () => {
  test('nothing was written if every node refused the command', async () => {
    const url = await serve(refuse(503, { code: 'queue-full', detail: 'The queue is full.', retryAfter: 60 }))
    const error = await errorOf(send(url))
    expect(error).toMatchObject({ code: 'queue-full', status: 503 })
    expect(error.message).toContain('The queue is full.')
  })

  test('nothing was written if no node was reachable', async () => {
    useSteppedClock()
    expect(await errorOf(send(unused, { timeoutMs: 200 }))).toMatchObject({ code: 'node-unreachable', status: 0 })
  })

  test.each<[string, Handler]>([
    ['hangs', () => undefined],
    ['breaks the connection', (request) => request.socket.destroy()],
    ['returns an error without details', refuse(500, { code: 'internal' })],
  ])('the outcome is unknown if the node %s', async (_what, handler) => {
    useSteppedClock(4)
    const error = await errorOf(send(await serve(handler), { timeoutMs: 400 }))
    expect(error.code).toBe('outcome-unknown')
    expect(error.id).toMatch(/^[\da-v]{36}$/)
  })

  test('the outcome is unknown if one attempt got no response and a later attempt was refused', async () => {
    const url = await serve((request, response, number) => {
      if (number === 0) request.socket.destroy()
      else refuse(401, { code: 'caller-unknown' })(request, response, number)
    })
    expect(await errorOf(send(url))).toMatchObject({ code: 'outcome-unknown', status: 401 })
  })
})

test('uses a response that arrived while the process was paused, instead of timing out', async () => {
  useSteppedClock()
  let requestCount = 0
  const url = await serve(({ headers }, response) => {
    requestCount += 1
    const outcome = { id: headers['idempotency-key'], command: 'do.it', status: 'committed', position: 1, result: null }
    response.end(JSON.stringify(outcome), () => freezeFor(600))
  })
  expect(await send(url, { timeoutMs: 400 })).toMatchObject({ status: 'committed' })
  expect(requestCount).toBe(1)
})

test('a slow request that probes a node after a failure does not block other calls', async () => {
  const probeResponse = Promise.withResolvers<ServerResponse>()
  const url = await serve((request, response, number) => {
    if (number === 0) request.socket.destroy()
    else if (request.url === '/queries/report') probeResponse.resolve(response)
    else response.end('1')
  })
  const client = createClient({ urls: url, timeoutMs: 10_000 })
  const report = client.query.report({}, { timeoutMs: 60_000 })
  const held = await probeResponse.promise
  expect(await Promise.all([client.query.quick({}), client.query.quick({})])).toEqual([1, 1])
  held.end('2')
  expect(await report).toBe(2)
})

test('sends the input and options as they were at the time of the call, even if they are changed later', async () => {
  const sent: unknown[] = []
  const fetch: Fetch = async (url, { headers, body }) => {
    const id = headers['idempotency-key']
    sent.push([id, body ?? new URL(url).search])
    return new Response(JSON.stringify({ id, status: 'committed' }))
  }
  const client = createClient({ urls: unused, fetch })
  const [input, options] = [{ n: 1 }, { id: 'a' }]
  const calls = [client.do.it(input, options), client.query.it(input)]
  input.n = 2
  options.id = 'b'
  await Promise.all(calls)
  expect(sent).toEqual([
    ['a', '{"n":1}'],
    [undefined, '?n=1&$json=n'],
  ])
})

describe('a query that takes more than half of its timeout', () => {
  test.each<[string, Handler]>([
    ['hangs', () => undefined],
    ['is refused', refuse(429, { code: 'overloaded' }, { 'retry-after': '60' })],
  ])('resolves with the response to its first attempt if its second attempt %s', async (_what, second) => {
    useSteppedClock()
    let first: ServerResponse | undefined
    const url = await serve((request, response, number) => {
      first ??= response
      if (number === 0) return
      second(request, response, number)
      setTimeout(() => first?.end('42'), 20)
    })
    const requests = new RetryLoop({ urls: [url], fetch, retryShare: 1 })
    const send = requests.send.bind(requests)
    // The first attempt becomes overdue after only 200 ms. The timeout of the whole call is long enough for a busy machine.
    requests.send = (request, effort) => send({ ...request, replyMsMax: 200 }, effort)
    expect(await sendQuery(requests, { name: 'it', headers: {}, timeoutMs: 3_000 }, { exact: '', asText: null })).toBe(42)
  })

  test('aborts its first request when a later attempt gets a response', async () => {
    const signals: (AbortSignal | null)[] = []
    const fetch: Fetch = (_url, { signal }) => (signals.push(signal) === 1 ? new Promise(() => {}) : Promise.resolve(new Response('42')))
    const requests = new RetryLoop({ urls: [unused], fetch, retryShare: 1 })
    const request = { method: 'GET', path: '/', headers: {}, body: null, read: () => 42, replyMsMax: 5, keepsRunning: true } as const
    expect(await requests.send(request, { timeoutMs: 60_000 })).toMatchObject({ result: 42 })
    expect(signals[0]?.aborted).toBe(true)
  })
})

test('a call that was never sent does not inherit outcome-unknown from another call', async () => {
  const fetch: Fetch = async () => new Response('{"code":"outcome-unknown"}', { status: 503 })
  // The clock does not advance, so the client's backoff from the node lasts for both calls.
  const requests = new RetryLoop({ urls: [unused], fetch, retryShare: 1, clock: { now: () => 0, random: () => 0 } })
  const call = { name: 'do.it', headers: {}, timeoutMs: 0 }
  const request = { method: 'POST', path: '/', headers: {}, body: null, read: () => undefined, replyMsMax: 60_000 } as const
  expect(await requests.send(request, call)).toMatchObject({ inDoubt: true, reply: { status: 503 } })
  expect(await errorOf(sendCommand(requests, call, 'b', '1'))).toMatchObject({ code: 'node-unreachable', problem: undefined })
})

describe('a user-supplied function that never resolves', () => {
  const never = (): Promise<never> => new Promise(() => {})

  test.each([
    ['headers', 'request-timeout'],
    ['fetch', 'outcome-unknown'],
  ])('in the %s option is cut off by the timeout and by the abort signal', async (option, code) => {
    useSteppedClock()
    expect(await errorOf(send(unused, { [option]: never, timeoutMs: 20 }))).toMatchObject({ code })
    const call = createClient({ urls: unused, [option]: never, timeoutMs: 600_000 }).do.it({}, { id: 'a', signal: AbortSignal.timeout(5) })
    expect(await errorOf(call)).toMatchObject({ code: 'wait-aborted', id: 'a' })
  })
})

describe('with a RetryAgent as the global dispatcher', () => {
  function retrying(options: RetryHandler.RetryOptions = {}): void {
    const before = getGlobalDispatcher()
    afterTest(() => setGlobalDispatcher(before))
    setGlobalDispatcher(new RetryAgent(new Agent(), { minTimeout: 1, maxRetries: 1, ...options }))
  }

  test('a node that refuses a command is not reported as unreachable', async () => {
    retrying()
    const url = await serve(refuse(429, { code: 'overloaded' }, { 'retry-after': '60' }))
    expect(await errorOf(send(url))).toMatchObject({ code: 'refused', status: 429 })
  })

  test('the client returns the outcome of a failed command', async () => {
    retrying()
    const outcome = JSON.stringify({ id: 'a', status: 'failed' })
    const url = await serve(({ method }, response) =>
      response.writeHead(method === 'POST' ? 500 : 200, { 'headrace-status': 'failed', 'retry-after': '0' }).end(outcome),
    )
    expect(await createClient({ urls: url, timeoutMs: 10_000 }).do.it({}, { id: 'a' })).toMatchObject({ status: 'failed' })
  })

  test('the outcome is unknown if the node dies after the command was sent', async () => {
    useSteppedClock()
    retrying({ methods: ['POST'] })
    const server = createServer(() => server.close().closeAllConnections())
    const { code } = await errorOf(send(await listen(server), { timeoutMs: 300 }))
    expect(code).toBe('outcome-unknown')
  })

  test('the outcome is unknown if one attempt got no response and a later attempt was refused', async () => {
    retrying({ methods: ['POST'] })
    const url = await serve((request, response, number) =>
      number === 0 ? request.socket.destroy() : refuse(401, { code: 'caller-unknown' })(request, response, number),
    )
    expect(await errorOf(send(url))).toMatchObject({ code: 'outcome-unknown' })
  })
})

describe('a call to a wrong address fails early, with the address or the cause in its error,', () => {
  const page = '<!doctype html><title>Our shop</title>'

  test.each<[string, Handler, string]>([
    ['responds to every request with an HTML page', (_request, response) => response.end(page), 'answer-unreadable'],
    ['does not know the route', (_request, response) => response.writeHead(404).end(page), 'refused'],
  ])('when the server %s', async (_what, handler, code) => {
    const url = await serve(handler)
    const error = await errorOf(createClient({ urls: url }).query.stock.left({}))
    expect(error.code).toBe(code)
    expect(error.message).toContain(url)
    expect(error.message).toContain('Our shop')
  })

  test('when the host does not exist', async () => {
    const lookup: LookupFunction = (host, _options, callback) =>
      callback(Object.assign(new Error(`getaddrinfo ENOTFOUND ${host}`), { code: 'ENOTFOUND' }), '')
    const error = await errorOf(send('http://no-such-host.invalid', { fetch: through({ lookup }), timeoutMs: 60_000 }))
    expect(error.code).toBe('node-unreachable')
    expect(error.message).toContain('no-such-host.invalid')
  })

  test('when the certificate has expired', async () => {
    const server = createTlsServer({ cert: expiredCertificate, key: expiredKey }, (_request, response) => response.end())
    const url = (await listen(server)).replace('http:', 'https:')
    const error = await errorOf(send(url, { fetch: through({ ca: expiredCertificate }), timeoutMs: 60_000 }))
    expect(error.code).toBe('node-unreachable')
    expect(error.message).toContain('certificate has expired')
  })
})

describe('an endless response', () => {
  test('is abandoned when the call times out', async () => {
    useSteppedClock(5)
    const url = await serveRaw((socket) => {
      socket.write('HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n')
      const more = (): void => {
        if (!socket.destroyed) socket.write('1\r\n \r\n', () => setTimeout(more, 1))
      }
      more()
    })
    expect((await errorOf(send(url, { timeoutMs: 500 }))).code).toBe('outcome-unknown')
  })

  test('is abandoned when it exceeds the size limit', async () => {
    // The chunks are strings instead of bytes, because decoding bytes would take most of the test's time.
    const block = 'x'.repeat(16 * 1024 ** 2)
    let blocks = 0
    let cancelled = false
    const endless: Fetch = async () => {
      const read = async () => {
        blocks += 1
        return { done: false, value: block }
      }
      const cancel = async () => {
        cancelled = true
      }
      return { status: 200, headers: new Headers(), body: { getReader: () => ({ read, cancel }) }, text: async () => '' }
    }
    const call = createClient({ urls: unused, fetch: endless, timeoutMs: 60_000 }).query.a({})
    expect((await errorOf(call)).message).toContain('more than')
    expect(cancelled).toBe(true)
    expect(blocks).toBeLessThan(100)
  })
})

/**
 * A self-signed certificate for localhost that was valid for one day in 2020. It is used only for tests, so its private
 * key is not a secret.
 */
const expiredCertificate = `-----BEGIN CERTIFICATE-----
MIIBYzCCAQigAwIBAgIBATAKBggqhkjOPQQDAjAUMRIwEAYDVQQDDAlsb2NhbGhv
c3QwHhcNMjAwMTAxMDAwMDAwWhcNMjAwMTAyMDAwMDAwWjAUMRIwEAYDVQQDDAls
b2NhbGhvc3QwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNCAASpgLVy5e7jZ5fQabRl
FheNvUKveJPg1MoQxpq1f4JvtX4MHrBfXCHJic8h6daZNdvkfdH7y5Ukj2dkQ3Rb
zxBoo0swSTAaBgNVHREEEzARgglsb2NhbGhvc3SHBH8AAAEwDAYDVR0TBAUwAwEB
/zAdBgNVHQ4EFgQUY25Lybt8Jikj1OzsqgBwX9I/NsYwCgYIKoZIzj0EAwIDSQAw
RgIhAL04hZDAON767zmSN646Q4raR3GaEtOvTfi9xtiphxgnAiEAlHawWJD6dlRq
tT/Yav3hG2lgw9d3bpDrAXaCvk6Zj7M=
-----END CERTIFICATE-----`
const expiredKey = `-----BEGIN EC PRIVATE KEY-----
MHcCAQEEIHT8qktTesI+u9T986RvjpOE5Ku/l3MdmkwkJfHT//b1oAoGCCqGSM49
AwEHoUQDQgAEqYC1cuXu42eX0Gm0ZRYXjb1Cr3iT4NTKEMaatX+Cb7V+DB6wX1wh
yYnPIenWmTXb5H3R+8uVJI9nZEN0W88QaA==
-----END EC PRIVATE KEY-----`
