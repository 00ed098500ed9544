/** Tests the responses that clients get when they exceed the rate limits or the capacity of an app. */
import { describe, expect, test, vi } from 'vitest'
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

  test('gets the same 429 directly from the edge during a flood, and few of its requests reach the owner', async () => {
    // Freeze the clock, because the edge forwards more requests to the owner as time passes.
    vi.useFakeTimers({ toFake: ['performance'] })
    afterTest(() => vi.useRealTimers())
    const { url } = await startShop({ app: { rates } })
    const send = (id: number) => post(`${url}/commands/echo.any`, {}, { 'idempotency-key': String(id) })
    for (let id = 0; id < 4; id++) await send(id)
    await Promise.all(Array.from({ length: 99 }, () => send(3)))
    const admissionEvents = collectEvents('headrace:admission')
    const responses = await Promise.all(Array.from({ length: 200 }, (_, id) => send(id + 4)))
    expect(new Set(responses.map(({ status, headers }) => `${status} ${headers.get('ratelimit-policy')}`))).toEqual(
      new Set(['429 "tenant";q=2;w=3600']),
    )
    expect(admissionEvents.length).toBeLessThan(10)
    const { text } = await call(`${url}/metrics`)
    expect(text).toContain(`headrace_http_refusals_total{command="echo.any",answer="rate-limited"} ${200 - admissionEvents.length}`)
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

test("after an overload, invalid requests get their own error and do not use up the edge's throttle credit", async () => {
  // Freeze the clock, so that the edge's throttle does not regain credit over time.
  vi.useFakeTimers({ toFake: ['performance'] })
  afterTest(() => vi.useRealTimers())
  const { url, gates } = await startShop({ app: { inFlightMax: 1 } })
  const send = async (body: string, id?: string) => {
    const { json } = await post(`${url}/commands/gate.pass`, body, id === undefined ? {} : { 'idempotency-key': id })
    return json['code'] ?? json['status']
  }
  const valid = '{"gate":"g"}'
  const first = send(valid, 'first')
  await gates.reached('g')
  expect(await send(valid, 'refused')).toBe('overloaded')
  gates.open('g')
  await first
  const invalid = async () => [await send(valid), await send(valid, 'a b'), await send('{', 'x'), await send('{}', 'x')]
  for (const _ of [1, 2]) expect(await invalid()).toEqual(['id-missing', 'id-invalid', 'body-not-json', 'input-invalid'])
  expect(await send(valid, 'last')).toBe('committed')
})
