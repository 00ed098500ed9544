/** Tests the routes for queries, health checks and metrics, and the root route that lists the commands and queries of a node. */
import { describe, expect, test } from 'vitest'
import { call, post, shop, startShop } from './fixture.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'
import { useSteppedClock } from '../support/stepped-clock.ts'
import { listeningUrl, memoryLog } from './memory-log.ts'
import { withMembers } from './wrapped-app.ts'
import { serve } from '../../src/edge/server/serve.ts'

describe('a query', () => {
  test('reads its input from the query string, and reads a repeated parameter as an array', async () => {
    const { url } = await startShop()
    await post(`${url}/commands/stock.fill`, { sku: 'a b/ü', left: 3 }, { 'idempotency-key': 'fill' })
    const response = await call(`${url}/queries/stock.left?sku=${encodeURIComponent('a b/ü')}&least=2`)
    expect([response.status, response.text, response.headers.get('content-type')]).toEqual([200, '3', 'application/json; charset=utf-8'])
    expect((await call(`${url}/queries/stock.many?sku=a&sku=b`)).text).toBe('2')
    expect((await call(`${url}/queries/stock.left?sku=none`)).text).toBe('null')
  })

  test('with an invalid input is refused with the name of the invalid parameter', async () => {
    const { url } = await startShop()
    const response = await call(`${url}/queries/stock.left?sku=a&least=x`)
    expect([response.status, response.json['code']]).toEqual([400, 'input-invalid'])
    expect(response.json['issues']).toMatchObject([{ path: 'least' }])
    expect((await call(`${url}/queries/stock.left?sku=a&__proto__=x`)).json['code']).toBe('parameter-invalid')
  })
})

describe('/readyz and /livez', () => {
  test('a node that has started is alive and ready', async () => {
    const { url } = await startShop()
    expect((await call(`${url}/livez`)).json).toEqual({ status: 'alive' })
    expect((await call(`${url}/readyz`)).json).toEqual({ status: 'ready' })
    expect((await call(`${url}/readyz`, { method: 'HEAD' })).status).toBe(200)
  })

  test('a node that is still starting is alive, and reports why it is not ready', async () => {
    const app = shop({ dataDir: temporaryFolder() })
    const hold = Promise.withResolvers<void>()
    const starting = Promise.withResolvers<void>()
    const slow = withMembers(app, {
      start: async () => {
        starting.resolve()
        await hold.promise
        await app.start()
      },
    })
    const { log, lines } = memoryLog()
    const serving = serve(slow, { port: 0, logger: log })
    await starting.promise
    const url = listeningUrl(lines)
    expect((await call(`${url}/livez`)).status).toBe(200)
    const ready = await call(`${url}/readyz`)
    expect([ready.status, ready.json['code'], ready.headers.get('retry-after')]).toEqual([503, 'not-ready', '1'])
    expect((await call(`${url}/metrics`)).text).toContain('\nheadrace_ready 0\n')
    expect((await post(`${url}/commands/echo.any`, 1, { 'idempotency-key': 'k' })).status).toBe(503)
    hold.resolve()
    const server = await serving
    afterTest(() => server.close())
    expect((await call(`${url}/readyz`)).status).toBe(200)
    expect((await post(`${url}/commands/echo.any`, 1, { 'idempotency-key': 'k' })).status).toBe(200)
  })

  test('a node whose status check hangs is not ready after statusTimeoutMs, and concurrent requests share one check', async () => {
    useSteppedClock()
    const app = shop({ dataDir: temporaryFolder() })
    let probes = 0
    let hang = false
    const hanging = withMembers(app, {
      status: () => {
        if (!hang) return app.status()
        probes += 1
        return new Promise<never>(() => {})
      },
    })
    const server = await serve(hanging, { port: 0, logLevel: 'silent', statusTimeoutMs: 50 })
    afterTest(() => server.close())
    hang = true
    const responses = await Promise.all(Array.from({ length: 5 }, () => call(`${server.url}/readyz`)))
    expect(responses.map(({ json }) => json['code'])).toEqual(Array.from({ length: 5 }, () => 'not-ready'))
    expect(probes).toBe(1)
    expect((await call(`${server.url}/metrics`)).status).toBe(200)
  })
})

describe('/metrics', () => {
  test('counts commands, outcomes and queries, and reports the state of the node', async () => {
    const { url } = await startShop()
    await post(`${url}/commands/stock.fill`, { sku: 'a', left: 1 }, { 'idempotency-key': 'fill' })
    for (const key of ['k1', 'k2', 'k2']) await post(`${url}/commands/stock.buy`, { sku: 'a' }, { 'idempotency-key': key })
    await post(`${url}/commands/boom.now`, { secret: 's' }, { 'idempotency-key': 'k' })
    await call(`${url}/queries/stock.left?sku=a`)
    const response = await call(`${url}/metrics`)
    expect(response.headers.get('content-type')).toContain('text/plain; version=0.0.4')
    const lines = response.text.split('\n')
    expect(lines).toContain('headrace_ready 1')
    expect(lines).toContain('headrace_outcomes_total{command="stock.buy",status="committed"} 1')
    expect(lines).toContain('headrace_rejections_total{command="stock.buy",code="sold-out"} 2')
    expect(lines).toContain('headrace_repeated_outcomes_total{command="stock.buy"} 1')
    expect(lines).toContain('headrace_dead_lettered_commands_total{command="boom.now",code="handler-failed"} 1')
    expect(lines).toContain('headrace_dead_letters 1')
    expect(lines).toContain('headrace_query_duration_seconds_count{query="stock.left",ok="true"} 1')
    expect(lines).toContain('headrace_in_flight_commands 0')
    expect(response.text).toMatch(/^process_resident_memory_bytes \d+/m)
    expect(response.text).toMatch(/^headrace_batch_phase_duration_seconds_bucket\{phase="commit",le="0.01"\} \d+/m)
  })
})

test('the root route lists the commands and queries of the app', async () => {
  const { url } = await startShop()
  const { json } = await call(`${url}/`)
  expect(json['commands']).toContain('POST /commands/stock.buy')
  expect(json['queries']).toContain('GET /queries/stock.left')
})
