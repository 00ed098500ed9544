/** Only `identify` chooses a tenant. A request that names its own tenant is refused. */
import { expect, test } from 'vitest'
import { call, post, startShop } from './fixture.ts'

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
