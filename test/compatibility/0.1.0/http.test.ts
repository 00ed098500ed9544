/** Requests as clients and dashboards of 0.1.0 send them. */
import { expect, test } from 'vitest'
import { blockEcho, call, post, startShop } from '../../http/fixture.ts'

test('a client that names its tenant is refused, so that ids of two tenants are never taken for one', async () => {
  const { url } = await startShop()
  const as = (tenant: string) => ({ 'idempotency-key': 'k1', 'headrace-tenant': tenant })
  expect((await post(`${url}/commands/echo.any`, 1, as('default'))).status).toBe(200)
  const lines = { method: 'POST', headers: { ...as('acme'), 'content-type': 'application/x-ndjson' }, body: '{"id":"k1","input":1}\n' }
  for (const { status, json } of [
    await post(`${url}/commands/echo.any`, 1, as('acme')),
    await call(`${url}/commands/echo.any`, lines),
    await call(`${url}/outcomes/echo.any/k1`, { headers: as('acme') }),
  ]) {
    expect([status, json]).toMatchObject([400, { code: 'tenant-invalid', detail: expect.stringContaining('identify') }])
  }
})

test('a line of a bulk request that names its tenant is refused alone', async () => {
  const { url } = await startShop()
  const body = ['acme', 'default'].map((tenant) => `${JSON.stringify({ id: 'k1', input: 1, tenant })}\n`).join('')
  const { text } = await call(`${url}/commands/echo.any`, { method: 'POST', headers: { 'content-type': 'application/x-ndjson' }, body })
  expect(text).toMatch(/^.*tenant-invalid.*\n.*"committed".*\n$/)
})

test('metrics of waiting commands have their old names too', async () => {
  const shop = await startShop()
  const unblock = await blockEcho(shop)
  await post(`${shop.url}/commands/echo.any`, 1, { 'idempotency-key': 'k1', prefer: 'respond-async' })
  const { text } = await call(`${shop.url}/metrics`)
  const value = (name: string): number => Number(new RegExp(`^headrace_${name} (.+)$`, 'm').exec(text)?.[1])
  expect(value('waiting_commands')).toBeGreaterThan(0)
  expect([value('queued_commands'), value('queued_bytes'), value('lanes')]).toEqual([value('waiting_commands'), value('waiting_bytes'), 1])
  expect(value('oldest_queued_age_seconds')).toBeCloseTo(value('oldest_waiting_age_seconds'), -1)
  await unblock()
})
