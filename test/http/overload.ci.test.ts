/** Tests the responses that clients get when they exceed the rate limits or the capacity of an app. */
import { fastify as createFastify } from 'fastify'
import { describe, expect, test, vi } from 'vitest'
import { headrace } from '../../src/edge/index.ts'
import { HeadraceError } from '../../src/entries/index.ts'
import { afterTest, collectEvents } from '../support/apps.ts'
import { call, post, startShop } from './fixture.ts'

describe('a tenant that exceeds its rate limit', () => {
  const rates = { tenant: { commands: 2, seconds: 3_600 } }

  test('gets 429 with the Retry-After and RateLimit headers', async () => {
    const { url } = await startShop({ app: { rates } })
    const responses = []
    for (const id of ['1', '2', '3']) responses.push(await post(`${url}/commands/echo.any`, {}, { 'idempotency-key': id }))
    expect(responses.map(({ status }) => status)).toEqual([200, 200, 429])
    const { headers, json } = responses[2] as (typeof responses)[number]
    const retryAfter = headers.get('retry-after')
    expect(Number(retryAfter)).toBeGreaterThan(1_700)
    expect(headers.get('ratelimit-policy')).toBe('"tenant";q=2;w=3600')
    expect(headers.get('ratelimit')).toBe(`"tenant";a=0;w=${retryAfter}`)
    expect(json).toMatchObject({ code: 'rate-limited', rateLimit: { policy: 'tenant', commands: 2, seconds: 3_600 } })
  })

  test('gets the same 429 during a flood, but the edge holds the responses back', async () => {
    // Freeze the clock, because the edge sends more refusals without a delay as time passes.
    vi.useFakeTimers({ toFake: ['performance'] })
    afterTest(() => vi.useRealTimers())
    const { url, server, app } = await startShop({ app: { rates } })
    const send = (id: number) => post(`${url}/commands/echo.any`, {}, { 'idempotency-key': String(id) })
    for (const id of [0, 1]) await send(id)
    const inject = (id: number) =>
      server.fastify.inject({ method: 'POST', url: '/commands/echo.any', body: {}, headers: { 'idempotency-key': `flood-${id}` } })
    const responses = await Promise.all(Array.from({ length: 1_250 }, (_, id) => inject(id)))
    expect(new Set(responses.map(({ statusCode, headers }) => `${statusCode} ${headers['ratelimit-policy']}`))).toEqual(
      new Set(['429 "tenant";q=2;w=3600']),
    )
    const order: number[] = []
    await Promise.all([post(`${url}/commands/echo.any`, '{'), send(0)].map(async (response) => order.push((await response).status)))
    expect(order).toEqual([200, 400])
    const { text } = await call(`${url}/metrics`)
    expect(text).toMatch(/headrace_http_refusals_total{command="echo.any",answer="rate-limited"} [1-9]/)

    // Fastify would continue with the command if the refusal of a hook were held back too.
    const guarded = createFastify()
    afterTest(() => guarded.close())
    guarded.addHook('preHandler', async (_request, reply) => void reply.send(new HeadraceError('caller-refused')))
    await guarded.register(headrace, { app })
    const admissions = collectEvents('headrace:admission')
    const denied = await guarded.inject({ method: 'POST', url: '/commands/echo.any', body: {}, headers: { 'idempotency-key': '0' } })
    expect([denied.statusCode, admissions]).toEqual([403, []])
  })

  test('gets the stored outcome of a command that it resends, alone or in a bulk request', async () => {
    const { url } = await startShop({ app: { rates } })
    const send = (id: number) => post(`${url}/commands/echo.any`, id, { 'idempotency-key': String(id) })
    const { text } = await send(0)
    await send(1)
    const refused = await Promise.all(Array.from({ length: 10 }, (_, id) => send(id + 2)))
    expect(refused.map(({ status }) => status)).toEqual(Array(10).fill(429))
    const resent = await Promise.all(Array.from({ length: 10 }, () => send(0)))
    expect(resent.map((response) => response.text)).toEqual(Array(10).fill(text))
    const bulk = await post(`${url}/commands/echo.any`, '{"id":"0","input":0}\n', { 'content-type': 'application/x-ndjson' })
    expect(JSON.parse(bulk.text)).toMatchObject(JSON.parse(text) as object)
  })

  test('gets rate-limited for each line of a bulk request that exceeds the limit', async () => {
    const { url } = await startShop({ app: { rates } })
    const { text } = await call(`${url}/commands/echo.any`, {
      method: 'POST',
      headers: { 'content-type': 'application/x-ndjson' },
      body: [1, 2, 3].map((id) => `{"id":"${id}","input":${id}}\n`).join(''),
    })
    const lines = text
      .trimEnd()
      .split('\n')
      .map((line) => JSON.parse(line) as object)
    expect(lines).toMatchObject([{ status: 'committed' }, { status: 'committed' }, { code: 'rate-limited', status: 429, line: 3 }])
  })
})
