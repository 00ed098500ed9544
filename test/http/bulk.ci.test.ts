/** Tests the responses to bulk requests (POST /commands/:name with application/x-ndjson). */
import { describe, expect, test } from 'vitest'
import { HeadraceError } from '../../src/entries/index.ts'
import { bulk, countingShop, ndjson } from './bulk-client.ts'
import { blockEcho, call, post, shop, startShop } from './fixture.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'
import { chunk, postHead, rawClient } from './raw.ts'
import { delayPersistNotice } from './wrapped-app.ts'
import { serve } from '../../src/edge/server/serve.ts'

describe('a bulk request', () => {
  test('gets one response line per command, in order, with the outcomes that single requests would get', async () => {
    const { url } = await startShop()
    await post(`${url}/commands/stock.fill`, { sku: 'a', left: 700 }, { 'idempotency-key': 'fill' })
    const response = await bulk(
      url,
      'stock.buy',
      Array.from({ length: 1_000 }, (_, n) => ({ id: `k${n}`, input: { sku: 'a' } })),
    )
    expect(response.status).toBe(200)
    expect(response.headers.get('content-type')).toMatch(/^application\/x-ndjson/)
    expect(response.lines.map(({ id }) => id)).toEqual(Array.from({ length: 1_000 }, (_, n) => `k${n}`))
    expect(response.lines.map(({ status }) => status)).toEqual([
      ...Array.from({ length: 700 }, () => 'committed'),
      ...Array.from({ length: 300 }, () => 'rejected'),
    ])
    expect(response.text.split('\n')[7]).toBe((await call(`${url}/outcomes/stock.buy/k7`)).text)
    expect((await call(`${url}/queries/stock.left?sku=a`)).text).toBe('0')
  })

  test('that is resent gets an identical response, and changes nothing', async () => {
    const { url } = await startShop()
    await post(`${url}/commands/stock.fill`, { sku: 'a', left: 100 }, { 'idempotency-key': 'fill' })
    const lines = Array.from({ length: 40 }, (_, n) => ({ id: `k${n % 30}`, input: { sku: 'a' } }))
    const first = await bulk(url, 'stock.buy', lines)
    const again = await bulk(url, 'stock.buy', lines)
    expect(again.text).toBe(first.text)
    expect((await call(`${url}/queries/stock.left?sku=a`)).text).toBe('70')
  })

  test('may contain CRLF line endings, blank lines, and a last line without a line ending', async () => {
    const { url } = await startShop()
    const response = await bulk(url, 'echo.any', '{"id":"a","input":"ü€"}\r\n\n  \r\n {"id":"b","input":2}')
    expect(response.lines).toMatchObject([
      { id: 'a', result: 'ü€' },
      { id: 'b', result: 2 },
    ])
  })

  test('with an empty body is refused', async () => {
    const { url } = await startShop()
    for (const body of ['', '\n', ' \t\r\n\n ', '\ufeff', '\ufeff\r\n'])
      expect(await bulk(url, 'echo.any', body)).toMatchObject({
        status: 400,
        json: { code: 'body-missing', detail: expect.stringContaining('is empty') as string },
      })
  })

  test('receives responses while it is still being sent', async () => {
    const { url } = await startShop()
    const client = await rawClient(url)
    client.send(postHead('/commands/echo.any', { ...ndjson, 'transfer-encoding': 'chunked' }))
    for (let n = 0; n < 3; n++) {
      client.send(chunk(`{"id":"k${n}","input":${n}}\n{"id":"half`))
      await client.until(new RegExp(`"id":"k${n}"`))
      client.send(chunk(`${n}","input":0}\n`))
      await client.until(new RegExp(`"id":"half${n}"`))
    }
    client.send('0\r\n\r\n')
    await client.until(/\r\n0\r\n\r\n$/)
  })

  test('to an unknown command is refused as a whole', async () => {
    const { url } = await startShop()
    expect(await bulk(url, 'no.such', [{ id: 'a', input: 1 }])).toMatchObject({ status: 404, json: { code: 'command-unknown' } })
  })
})

describe('an invalid line', () => {
  test.each([
    ['that is not JSON', '{"id":"x","input":', 'body-not-json', undefined],
    ['with a number that would become null', '{"id":"x","input":1e400}', 'body-not-json', 'x'],
    ['of a zero byte', '\u0000', 'body-not-json', undefined],
    ['that is not an object', '[1]', 'parameter-invalid', undefined],
    ['without an id', '{"input":{"sku":"a"}}', 'id-missing', undefined],
    ['with an id that is none', '{"id":"a b","input":{"sku":"a"}}', 'id-invalid', undefined],
    ['with a number for an id', '{"id":7,"input":{"sku":"a"}}', 'id-invalid', undefined],
    ['without an input', '{"id":"x"}', 'body-missing', undefined],
    ['with an input that does not fit', '{"id":"x","input":{"sku":7}}', 'input-invalid', 'x'],
    ['with __proto__', '{"id":"x","input":{"sku":"a","__proto__":{}}}', 'body-forbidden-key', undefined],
    ['that is too deep', `{"id":"x","input":${'['.repeat(40)}${']'.repeat(40)}}`, 'body-too-deep', undefined],
    ['that is too long', `{"id":"x","input":"${'x'.repeat(5_000)}"}`, 'line-too-long', undefined],
    ['with an id that another input had', '{"id":"before","input":{"sku":"b"}}', 'id-reused', 'before'],
  ])('%s fails with its line number, and the other lines are applied', async (_what, broken, code, id) => {
    const { url } = await startShop({ server: { lineBytesMax: 4_096 } })
    await post(`${url}/commands/stock.fill`, { sku: 'a', left: 9 }, { 'idempotency-key': 'fill' })
    const good = (name: string): unknown => ({ id: name, input: { sku: 'a' } })
    const { lines } = await bulk(url, 'stock.buy', [good('before'), broken, good('after'), good('last')])
    expect(lines.map(({ status }) => status)).toEqual(['committed', lines[1]?.['status'], 'committed', 'committed'])
    expect(lines[1]).toMatchObject({ type: `urn:headrace:error:${code}`, code, line: 2 })
    expect(lines[1]?.['id']).toBe(id)
    expect(lines.map((line) => line['id'] ?? null)).toEqual(['before', id ?? null, 'after', 'last'])
  })
})

describe('Prefer', () => {
  test('respond-async: every line is reported as pending once it is durable, and is applied later', async () => {
    const served = await startShop()
    const free = await blockEcho(served)
    const { lines, headers } = await bulk(served.url, 'echo.any', [{ id: 'a', input: 1 }, '{', { id: 'b', input: 2 }], {
      prefer: 'respond-async',
    })
    expect(headers.get('preference-applied')).toBe('respond-async')
    expect(lines).toMatchObject([
      { id: 'a', status: 'pending' },
      { code: 'body-not-json', line: 2 },
      { id: 'b', status: 'pending' },
    ])
    await free()
    const { text } = await call(`${served.url}/outcomes/echo.any/b`, { headers: { accept: 'text/event-stream' } })
    expect(text).toContain('"result":2')
  })

  test('respond-async: no line gets a response before it is durable', async () => {
    const app = shop({ dataDir: temporaryFolder() })
    const { wrapped, persistRequested, releaseNotice } = delayPersistNotice(app)
    const server = await serve(wrapped, { port: 0, logLevel: 'silent' })
    afterTest(() => server.close())
    const client = await rawClient(server.url)
    client.send(postHead('/commands/echo.any', { ...ndjson, prefer: 'respond-async', 'transfer-encoding': 'chunked' }))
    client.send(chunk('{"id":"a","input":1}\n'))
    await persistRequested
    await call(`${server.url}/livez`)
    expect(client.received).not.toContain('pending')
    releaseNotice()
    await client.until(/"status":"pending"/)
  })

  test('wait: lines that have no outcome in time are reported as pending', async () => {
    const served = await startShop()
    const free = await blockEcho(served)
    const { lines } = await bulk(
      served.url,
      'echo.any',
      [
        { id: 'a', input: 1 },
        { id: 'b', input: 2 },
      ],
      { prefer: 'wait=1' },
    )
    expect(lines).toMatchObject([
      { id: 'a', status: 'pending' },
      { id: 'b', status: 'pending' },
    ])
    await free()
  })
})

test('bulk requests and single requests share the same command ids', async () => {
  const { url } = await startShop()
  await post(`${url}/commands/stock.fill`, { sku: 'a', left: 5 }, { 'idempotency-key': 'fill' })
  const single = await post(`${url}/commands/stock.buy`, { sku: 'a' }, { 'idempotency-key': 'k' })
  const { text } = await bulk(url, 'stock.buy', [{ id: 'k', input: { sku: 'a' } }])
  expect(text).toBe(`${single.text}\n`)
})

test('a storage failure fails the affected lines, and does not crash the process', async () => {
  const { url } = await countingShop({
    change: () => ({
      take: (_message, caller) => ({
        keep: () => caller.refused(new HeadraceError('storage-failed', 'EIO /data/journal')),
      }),
    }),
  })
  const { lines, text } = await bulk(url, 'echo.any', [{ id: 'a', input: 1 }], { prefer: 'respond-async' })
  expect(lines).toMatchObject([{ code: 'storage-failed', line: 1, id: 'a' }])
  expect(text).not.toContain('EIO')
})
