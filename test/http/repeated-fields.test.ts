/** Tests headers that occur twice in a request, for example because both a client and its proxy add them. */
import { expect, test } from 'vitest'
import { call, post, startShop } from './fixture.ts'
import { postHead, rawClient } from './raw.ts'

async function sendWithKeys(url: string, one: string, other: string): Promise<string> {
  const client = await rawClient(url)
  const headers = { 'content-type': 'application/json', 'content-length': '1', 'idempotency-key': one, 'Idempotency-Key': other }
  client.send(`${postHead('/commands/echo.any', headers)}7`)
  return client.until(/\r\n\r\n\{.*\}/)
}

test('a request with the same Idempotency-Key twice gets the outcome of that key', async () => {
  const { url } = await startShop()
  const once = await post(`${url}/commands/echo.any`, 7, { 'idempotency-key': 'k1' })
  expect(await sendWithKeys(url, 'k1', '"k1"')).toContain(once.text)
})

test('a request with two different Idempotency-Key headers is refused, and the error names both keys', async () => {
  const { url } = await startShop()
  expect(await sendWithKeys(url, 'k1', 'k2')).toMatch(/^HTTP\/1\.1 400 .*2 Idempotency-Key header fields.*k1.*k2.*id-invalid/s)
})

test('a repeated Content-Encoding or Last-Event-ID value has the same meaning as a single value', async () => {
  const { url } = await startShop()
  const send = (coding: string) => post(`${url}/commands/echo.any`, 7, { 'idempotency-key': 'k1', 'content-encoding': coding })
  expect((await send('identity, Identity')).status).toBe(200)
  expect((await send('identity, gzip')).status).toBe(415)
  const headers = { accept: 'text/event-stream', 'last-event-id': 'outcome, outcome' }
  expect((await call(`${url}/outcomes/echo.any/k1`, { headers })).status).toBe(204)
})
