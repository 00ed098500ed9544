/** Tests the client against a real app that is served over HTTP. */
import { describe, expect, test } from 'vitest'
import { blockEcho, type Shop, type shop, startShop } from '../../test/http/fixture.ts'
import { refusingAddress } from '../../test/support/refusing-address.ts'
import { useSteppedClock } from '../../test/support/stepped-clock.ts'
import { type Client, ClientError, type ClientOptions, createClient, type Fetch } from './index.ts'

type ShopClient = Client<ReturnType<typeof shop>>

async function open(options: Partial<ClientOptions> = {}): Promise<{ readonly shop: Shop; readonly client: ShopClient }> {
  const shop = await startShop()
  const client: ShopClient = createClient({ urls: shop.url, ...options })
  return { shop, client }
}

async function errorOf(call: Promise<unknown>): Promise<ClientError> {
  const error = await call.then(
    (result) => new Error(`it was answered: ${JSON.stringify(result)}`),
    (thrown: unknown) => thrown,
  )
  if (error instanceof ClientError) return error
  throw error
}

describe('a command', () => {
  test('resolves to its outcome: committed, rejected or failed', async () => {
    const { client } = await open()
    expect(await client.stock.fill({ sku: 'a', left: 3 })).toMatchObject({ status: 'committed', result: null })
    expect(await client.stock.buy({ sku: 'a', quantity: 2 })).toMatchObject({ status: 'committed', result: { left: 1 } })
    expect(await client.stock.buy({ sku: 'a', quantity: 2 })).toMatchObject({ status: 'rejected', code: 'sold-out' })
    expect(await client.boom.now({ secret: 's' })).toMatchObject({ status: 'failed', code: 'handler-failed' })
  })

  test('is applied only once per id, and gets a new id if none is given', async () => {
    const { client } = await open()
    await client.stock.fill({ sku: 'a', left: 9 })
    const first = await client.stock.buy({ sku: 'a' }, { id: 'order-1' })
    expect(await client.stock.buy({ sku: 'a' }, { id: 'order-1' })).toEqual(first)
    const others = await Promise.all([client.stock.buy({ sku: 'a' }), client.stock.buy({ sku: 'a' })])
    expect(new Set([first, ...others].map(({ id }) => id)).size).toBe(3)
    expect(await client.query.stock.left({ sku: 'a' })).toBe(6)
  })

  test('resolves if its id is in quotation marks, which the node removes', async () => {
    const { client } = await open()
    expect(await client.echo.any(1, { id: JSON.stringify('a"b') })).toMatchObject({ id: 'a"b', status: 'committed' })
  })

  test('is polled until it has an outcome if the node has persisted it', async () => {
    useSteppedClock(20)
    const { shop, client } = await open({ timeoutMs: 4_000 })
    const unblock = await blockEcho(shop)
    let polled = false
    const fetchAndUnblock: Fetch = async (url, init) => {
      if (init.method === 'GET' && !polled) {
        polled = true
        await unblock()
      }
      return fetch(url, init)
    }
    const follower: ShopClient = createClient({ urls: shop.url, timeoutMs: 8_000, fetch: fetchAndUnblock })
    // The node gets half of the call's timeout to respond. The client asks the node to wait at most half of that time for the outcome.
    const waits = client.echo.any({ a: 1 }, { id: 'kept' })
    expect(await errorOf(waits)).toMatchObject({ code: 'outcome-pending', id: 'kept' })
    expect(await follower.echo.any({ a: 1 }, { id: 'kept' })).toMatchObject({ id: 'kept', status: 'committed', result: { a: 1 } })
    expect(polled).toBe(true)
  })

  test('continues to run when its caller aborts the call', async () => {
    const { shop, client } = await open()
    const stop = new AbortController()
    const call = client.gate.pass({ gate: 'g' }, { id: 'left', signal: stop.signal })
    await shop.gates.reached('g')
    stop.abort(new Error('the page was closed'))
    expect(await errorOf(call)).toMatchObject({ code: 'wait-aborted', id: 'left', cause: { message: 'the page was closed' } })
    shop.gates.open('g')
    expect(await client.gate.pass({ gate: 'g' }, { id: 'left' })).toMatchObject({ status: 'committed' })
    // A call whose signal is already aborted sends nothing.
    expect((await errorOf(client.stock.fill({ sku: 'a', left: 3 }, { signal: stop.signal }))).code).toBe('wait-aborted')
    expect(await client.query.stock.left({ sku: 'a' })).toBeNull()
  })
})

describe('a query', () => {
  test('resolves to the loaded result, and sends lists and numbers in the URL', async () => {
    const { client } = await open()
    await client.stock.fill({ sku: 'ä & b', left: 3 })
    expect(await client.query.stock.left({ sku: 'ä & b', least: 1 })).toBe(3)
    expect(await client.query.stock.left({ sku: 'none' })).toBeNull()
    expect(await client.query.stock.many({ sku: ['a', 'b'] })).toBe(2)
  })
})

describe('a request that the app refuses', () => {
  test('throws an error with the code and the problem details from the node', async () => {
    const { shop, client } = await open()
    const invalid = await errorOf(client.stock.buy({ sku: '', quantity: 1 }))
    expect(invalid).toMatchObject({ code: 'input-invalid', status: 400, problem: { issues: [{ path: 'sku' }] } })
    // biome-ignore lint/suspicious/noExplicitAny: the node is one of another app
    const other: any = createClient({ urls: shop.url })
    const unknown = await errorOf(other.order.sell({}))
    expect(unknown.code).toBe('command-unknown')
    expect(unknown.message).toContain(shop.url)
    expect(unknown.message).toContain('order.sell')
    expect(await errorOf(other.query.order.all({}))).toMatchObject({ code: 'query-unknown', id: undefined })
  })
})

describe('request headers', () => {
  test('are merged from the headers function of the client and the options of the call', async () => {
    const sent: string[] = []
    const seen: Fetch = (url, init) => {
      sent.push(`${init.headers['authorization']} ${init.headers['x-page']}`)
      return fetch(url, init)
    }
    let token = 1
    const { client } = await open({ fetch: seen, headers: async () => ({ 'authorization': `Bearer ${token++}`, 'x-page': 'a' }) })
    await client.stock.fill({ sku: 'a', left: 3 })
    await client.query.stock.left({ sku: 'a' }, { headers: { 'x-page': 'b' } })
    expect(sent).toEqual(['Bearer 1 a', 'Bearer 2 b'])
  })

  test('of a call override the headers of the client, regardless of letter case', async () => {
    let sent = new Headers()
    const seen: Fetch = async (_url, { headers }) => {
      sent = new Headers(headers)
      return new Response('{"id":"a","status":"committed"}')
    }
    const headers = { 'Authorization': 'service', 'x-page': 'a', 'Content-Type': 'application/json' }
    const client = createClient({ urls: `http://${refusingAddress}`, fetch: seen, headers })
    await client.do.it({}, { id: 'a', headers: { 'authorization': 'ann', 'X-Page': 'b' } })
    expect(Object.fromEntries(sent)).toMatchObject({ 'authorization': 'ann', 'x-page': 'b', 'content-type': 'application/json' })
  })

  const pairs: [string, string][] = [
    ['X-Page', 'b'],
    ['Prefer', 'respond-async'],
    ['Idempotency-Key', 'a'],
  ]

  test.each([
    ['an object', { 'x-page': 'c', ...Object.fromEntries(pairs), 'authorization': undefined }],
    ['a Headers', new Headers(pairs)],
    ['pairs', pairs],
    ['a function', async () => new Headers(pairs)],
  ])('that are given as %s are sent once, with both commands and queries', async (_what, headers) => {
    const sent: object[] = []
    const seen: Fetch = async (_url, init) => {
      sent.push(Object.fromEntries(new Headers(init.headers)))
      return new Response('{"id":"own","status":"committed"}')
    }
    const client = createClient({
      urls: `http://${refusingAddress}`,
      fetch: seen,
      headers: new Headers({ 'Authorization': 'ann', 'x-page': 'a' }),
    })
    await client.do.it({}, { id: 'own', headers })
    await client.query.it({}, { headers })
    const both = { 'authorization': 'ann', 'x-page': 'b', 'idempotency-key': 'a' }
    expect(sent).toMatchObject([{ ...both, 'idempotency-key': 'own', prefer: expect.stringMatching(/^wait=\d+$/) }, both])
  })
})

describe('invalid options', () => {
  const codeOf = (make: () => unknown): unknown => {
    try {
      make()
      return 'none'
    } catch (error) {
      return (error as ClientError).code
    }
  }

  test.each(['', 'localhost:8080', '/shop', 'ftp://a', 'http://', 'http://user:password@a', 'http://a?b=c'])(
    'such as the URL %j are refused when the client is created',
    (url) => expect(codeOf(() => createClient({ urls: url }))).toBe('option-invalid'),
  )

  test('are reported with a specific error code', async () => {
    expect(codeOf(() => createClient({ urls: 'http://a', headers: { authorization: '\ufefftoken' } }))).toBe('option-invalid')
    expect(codeOf(() => createClient({ urls: [] }))).toBe('option-invalid')
    expect(codeOf(() => createClient({ urls: 'http://a', timeoutMs: 0 }))).toBe('option-invalid')
    expect(codeOf(() => createClient({ urls: 'http://a', headers: { a: 'b\nc' } }))).toBe('option-invalid')
    expect(codeOf(() => createClient({ urls: 'http://a', ...{ url: 'http://a' } }))).toBe('option-unknown')
    const client = createClient({ urls: 'http://a', fetch: () => Promise.reject(new Error('it was sent')) })
    expect(await errorOf(client.a({}, { id: 'two words' }))).toMatchObject({ code: 'id-invalid' })
    expect(await errorOf(client.query.a({ b: new Map() }))).toMatchObject({ code: 'parameter-invalid' })
  })
})

test('a client is not mistaken for a promise, and can be passed to JSON.stringify', async () => {
  const client = createClient({ urls: `http://${refusingAddress}` })
  expect(await client.order).toBeTypeOf('function')
  expect(JSON.stringify({ client })).toBe('{}')
})
