/** Tests POST /commands/:name with a single JSON document as the body. */
import { describe, expect, test } from 'vitest'
import { blockEcho, call, post, shop, startShop } from './fixture.ts'
import { afterTest, Gates, temporaryFolder } from '../support/apps.ts'
import { freezeFor, useSteppedClock } from '../support/stepped-clock.ts'
import { delayPersistNotice } from './wrapped-app.ts'
import { serve } from '../../src/edge/server/serve.ts'

describe('the outcome of a command', () => {
  test('has status 200 if the command was committed, and its write is visible to queries', async () => {
    const { url } = await startShop()
    await post(`${url}/commands/stock.fill`, { sku: 'a', left: 3 }, { 'idempotency-key': 'fill' })
    const response = await post(`${url}/commands/stock.buy`, { sku: 'a', quantity: 2 }, { 'idempotency-key': 'k1' })
    expect(response.status).toBe(200)
    expect(response.headers.get('content-type')).toMatch(/^application\/json/)
    expect(response.headers.get('headrace-status')).toBe('committed')
    expect(response.json).toMatchObject({ id: 'k1', command: 'stock.buy', status: 'committed', result: { left: 1 } })
    expect((await call(`${url}/queries/stock.left?sku=a`)).text).toBe('1')
  })

  test('has status 200 if the command was rejected, and nothing is changed', async () => {
    const { url } = await startShop()
    await post(`${url}/commands/stock.fill`, { sku: 'a', left: 1 }, { 'idempotency-key': 'fill' })
    const response = await post(`${url}/commands/stock.buy`, { sku: 'a', quantity: 2 }, { 'idempotency-key': 'k1' })
    expect([response.status, response.headers.get('headrace-status')]).toEqual([200, 'rejected'])
    expect(response.json).toMatchObject({ id: 'k1', status: 'rejected', code: 'sold-out' })
    expect((await call(`${url}/queries/stock.left?sku=a`)).text).toBe('1')
  })

  test('has status 500 if the handler of the command threw', async () => {
    const { url } = await startShop()
    const response = await post(`${url}/commands/boom.now`, { secret: 's' }, { 'idempotency-key': 'k1' })
    expect([response.status, response.headers.get('headrace-status')]).toEqual([500, 'failed'])
    expect(response.json).toMatchObject({ id: 'k1', status: 'failed', code: 'handler-failed' })
  })
})

describe('a repeated Idempotency-Key', () => {
  test('gets an identical response, whether or not the key is quoted, and changes nothing', async () => {
    const { url } = await startShop()
    await post(`${url}/commands/stock.fill`, { sku: 'a', left: 9 }, { 'idempotency-key': 'fill' })
    const first = await post(`${url}/commands/stock.buy`, { sku: 'a' }, { 'idempotency-key': 'k1' })
    for (const key of ['k1', '"k1"', 'k1']) {
      const again = await post(`${url}/commands/stock.buy`, { sku: 'a' }, { 'idempotency-key': key })
      expect([again.status, again.text]).toEqual([first.status, first.text])
    }
    expect((await call(`${url}/queries/stock.left?sku=a`)).text).toBe('8')
  })

  test('gets an identical response if the command failed', async () => {
    const { url } = await startShop()
    const first = await post(`${url}/commands/boom.now`, { secret: 's' }, { 'idempotency-key': 'k1' })
    const again = await post(`${url}/commands/boom.now`, { secret: 's' }, { 'idempotency-key': 'k1' })
    expect([again.status, again.text]).toEqual([500, first.text])
  })

  test('gets an identical response if the input has its properties in another order, also in a bulk request', async () => {
    const { url } = await startShop()
    const first = await post(`${url}/commands/echo.any`, '{"a":1,"b":{"c":[2],"d":3}}', { 'idempotency-key': 'k1' })
    expect(first.json).toMatchObject({ status: 'committed' })
    const again = '{"b":{"d":3,"c":[2]}, "a":1}'
    expect((await post(`${url}/commands/echo.any`, again, { 'idempotency-key': 'k1' })).text).toBe(first.text)
    const line = await call(`${url}/commands/echo.any`, {
      method: 'POST',
      headers: { 'content-type': 'application/x-ndjson' },
      body: `{"input":${again},"id":"k1"}\n`,
    })
    expect(line.text).toBe(`${first.text}\n`)
  })

  test('sent at the same time shares one outcome', async () => {
    const { url } = await startShop()
    await post(`${url}/commands/stock.fill`, { sku: 'a', left: 50 }, { 'idempotency-key': 'fill' })
    const responses = await Promise.all(
      Array.from({ length: 20 }, () => post(`${url}/commands/stock.buy`, { sku: 'a' }, { 'idempotency-key': 'k1' })),
    )
    expect(new Set(responses.map(({ text }) => text)).size).toBe(1)
    expect((await call(`${url}/queries/stock.left?sku=a`)).text).toBe('49')
  })

  test('with a different input is refused with 422, both while the first command is in flight and afterwards', async () => {
    const { url, gates } = await startShop()
    const waiting = post(`${url}/commands/gate.pass`, { gate: 'g' }, { 'idempotency-key': 'k1' })
    await gates.reached('g')
    const inFlight = post(`${url}/commands/gate.pass`, { gate: 'other' }, { 'idempotency-key': 'k1' })
    // After one full round trip to the server, the second request is queued behind the first request.
    await call(`${url}/livez`)
    gates.open('g')
    await waiting
    expect(await inFlight).toMatchObject({ status: 422, json: { code: 'id-reused' } })
    const afterwards = await post(`${url}/commands/gate.pass`, { gate: 'other' }, { 'idempotency-key': 'k1' })
    expect([afterwards.status, afterwards.json['code']]).toEqual([422, 'id-reused'])
  })

  test('is treated as a new id if the command name is different', async () => {
    const { url } = await startShop()
    const responses = await Promise.all([
      post(`${url}/commands/echo.any`, 1, { 'idempotency-key': 'k1' }),
      post(`${url}/commands/stock.fill`, { sku: 'a', left: 1 }, { 'idempotency-key': 'k1' }),
    ])
    expect(responses.map(({ status, json }) => [status, json['result']])).toEqual([
      [200, 1],
      [200, null],
    ])
  })
})

describe('Prefer', () => {
  test('wait: returns 202 after the timeout, with a Location at which the outcome is found later', async () => {
    useSteppedClock(10)
    const served = await startShop({ server: { waitMsDefault: 60_000 } })
    const { url } = served
    const free = await blockEcho(served)
    const response = await post(`${url}/commands/echo.any`, 1, { 'idempotency-key': 'k/1?#%&', prefer: 'wait=1' })
    expect(response.status).toBe(202)
    expect(response.json).toEqual({ id: 'k/1?#%&', command: 'echo.any', status: 'pending' })
    expect(response.headers.get('preference-applied')).toBe('wait=1')
    expect(response.headers.get('headrace-status')).toBe('pending')
    const place = new URL(response.headers.get('location') ?? '', url).href
    expect((await call(place)).status).toBe(202)
    await free()
    const done = await call(place, { headers: { accept: 'text/event-stream' } })
    expect(done.text).toContain('event: outcome')
    expect((await call(place)).json).toMatchObject({ id: 'k/1?#%&', status: 'committed' })
  })

  test('wait: returns 202 again for a repeated request while the command is still waiting', async () => {
    useSteppedClock(10)
    const served = await startShop()
    const free = await blockEcho(served)
    const send = () => post(`${served.url}/commands/echo.any`, 1, { 'idempotency-key': 'k1', prefer: 'wait=1' })
    expect((await send()).status).toBe(202)
    expect((await send()).status).toBe(202)
    await free()
  })

  test('wait: responds immediately if the outcome is available before the timeout', async () => {
    const { url } = await startShop()
    const response = await post(`${url}/commands/echo.any`, 1, { 'idempotency-key': 'k1', prefer: 'wait=30' })
    expect([response.status, response.headers.get('preference-applied')]).toEqual([200, 'wait=30'])
  })

  test('wait: is capped at waitMsMax, and Preference-Applied reports the capped value', async () => {
    useSteppedClock(10)
    const served = await startShop({ server: { waitMsMax: 1_000, waitMsDefault: 500 } })
    const free = await blockEcho(served)
    const response = await post(`${served.url}/commands/echo.any`, 1, { 'idempotency-key': 'k1', prefer: 'wait=3600' })
    expect([response.status, response.headers.get('preference-applied')]).toEqual([202, 'wait=1'])
    await free()
  })

  test('absent: waits for waitMsDefault', async () => {
    const served = await startShop({ server: { waitMsDefault: 50 } })
    const free = await blockEcho(served)
    const response = await post(`${served.url}/commands/echo.any`, 1, { 'idempotency-key': 'k1' })
    expect([response.status, response.headers.get('preference-applied')]).toEqual([202, null])
    await free()
  })

  test('wait: returns the outcome instead of 202 if the batch of the command is running at the timeout', async () => {
    const gates = new Gates()
    const { wrapped, persistRequested, releaseNotice } = delayPersistNotice(shop({ dataDir: temporaryFolder(), gates }))
    releaseNotice()
    const server = await serve(wrapped, { port: 0, logLevel: 'silent', waitMsDefault: 50 })
    afterTest(() => server.close())
    const waiting = post(`${server.url}/commands/gate.pass`, { gate: 'g' }, { 'idempotency-key': 'k1' })
    await gates.reached('g')
    await persistRequested
    gates.open('g')
    expect((await waiting).json).toMatchObject({ status: 'committed', result: { passed: 'g' } })
  })

  test('respond-async: returns 202 for a command that was persisted while the process was paused', async () => {
    useSteppedClock()
    const { wrapped, persistRequested, releaseNotice } = delayPersistNotice(shop({ dataDir: temporaryFolder(), gates: new Gates() }))
    const server = await serve(wrapped, { port: 0, logLevel: 'silent', keepMsMax: 300 })
    afterTest(() => server.close())
    const pendingResponse = post(`${server.url}/commands/echo.any`, 1, { 'idempotency-key': 'k1', prefer: 'respond-async' })
    await persistRequested
    freezeFor(600)
    setTimeout(releaseNotice, 20)
    expect((await pendingResponse).status).toBe(202)
  })

  test('respond-async: returns 202 only after the command is durable, and the command is then committed', async () => {
    const app = shop({ dataDir: temporaryFolder(), gates: new Gates() })
    const { wrapped, persistRequested, releaseNotice } = delayPersistNotice(app)
    const server = await serve(wrapped, { port: 0, logLevel: 'silent' })
    afterTest(() => server.close())
    let hasResponded = false
    const pendingResponse = post(`${server.url}/commands/echo.any`, { n: 1 }, { 'idempotency-key': 'k1', prefer: 'respond-async' }).finally(
      () => {
        hasResponded = true
      },
    )
    await persistRequested
    // The request still has no response after one full round trip to the server.
    await call(`${server.url}/livez`)
    expect(hasResponded).toBe(false)
    releaseNotice()
    const response = await pendingResponse
    expect([response.status, response.headers.get('preference-applied'), response.headers.get('location')]).toEqual([
      202,
      'respond-async',
      '/outcomes/echo.any/k1',
    ])
    const done = await call(`${server.url}/outcomes/echo.any/k1`, { headers: { accept: 'text/event-stream' } })
    expect(done.text).toContain('"status":"committed"')
  })

  test('respond-async: returns 503 outcome-unknown if nothing is confirmed within keepMsMax; a retry gets the outcome', async () => {
    const { wrapped, persistRequested, releaseNotice } = delayPersistNotice(shop({ dataDir: temporaryFolder() }))
    const server = await serve(wrapped, { port: 0, logLevel: 'silent', keepMsMax: 50 })
    afterTest(() => server.close())
    const send = () => post(`${server.url}/commands/echo.any`, 1, { 'idempotency-key': 'k1', prefer: 'respond-async' })
    const pendingResponse = send()
    await persistRequested
    const { status, json } = await pendingResponse
    expect([status, json['code']]).toEqual([503, 'outcome-unknown'])
    releaseNotice()
    await expect.poll(async () => (await send()).json['status']).toBe('committed')
  })

  test('respond-async: applies each of 100 concurrent commands exactly once', async () => {
    const { url } = await startShop()
    await post(`${url}/commands/stock.fill`, { sku: 'a', left: 500 }, { 'idempotency-key': 'fill' })
    const responses = await Promise.all(
      Array.from({ length: 100 }, (_, n) =>
        post(`${url}/commands/stock.buy`, { sku: 'a' }, { 'idempotency-key': `k${n}`, prefer: 'respond-async' }),
      ),
    )
    expect(new Set(responses.map(({ status }) => status))).toEqual(new Set([202]))
    await Promise.all(
      responses.map(({ headers }) => call(new URL(headers.get('location') ?? '', url).href, { headers: { accept: 'text/event-stream' } })),
    )
    expect((await call(`${url}/queries/stock.left?sku=a`)).text).toBe('400')
  })
})

describe('an overloaded node', () => {
  test('responds with 429 and Retry-After before anything is written', async () => {
    const { url, gates, app } = await startShop({ app: { inFlightMax: 1 } })
    const waiting = post(`${url}/commands/gate.pass`, { gate: 'g' }, { 'idempotency-key': 'k1' })
    await gates.reached('g')
    const refused = await post(`${url}/commands/echo.any`, 1, { 'idempotency-key': 'k2' })
    expect([refused.status, refused.json['code']]).toEqual([429, 'overloaded'])
    expect(Number(refused.headers.get('retry-after'))).toBeGreaterThanOrEqual(1)
    expect(refused.json['retryAfter']).toBe(Number(refused.headers.get('retry-after')))
    expect((await call(`${url}/outcomes/echo.any/k2`)).status).toBe(404)
    gates.open('g')
    expect((await waiting).status).toBe(200)
    expect((await app.status()).inFlight).toBe(0)
    expect((await post(`${url}/commands/echo.any`, 1, { 'idempotency-key': 'k2' })).status).toBe(200)
  })
})

describe('a client that disconnects before the response', () => {
  test('still has its command applied, and no longer counts as in flight', async () => {
    const served = await startShop()
    const { url, app } = served
    const free = await blockEcho(served)
    const client = new AbortController()
    const abandoned = fetch(`${url}/commands/echo.any`, {
      method: 'POST',
      signal: client.signal,
      headers: { 'content-type': 'application/json', 'idempotency-key': 'k2' },
      body: '"still done"',
    })
    await expect.poll(async () => (await app.status()).inFlight).toBe(1)
    client.abort()
    await expect(abandoned).rejects.toThrow()
    await free()
    const outcome = await call(`${url}/outcomes/echo.any/k2`, { headers: { accept: 'text/event-stream' } })
    expect(outcome.text).toContain('"still done"')
    expect((await app.status()).inFlight).toBe(0)
  })
})
