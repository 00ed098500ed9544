/** Tests the limits of bulk requests (POST /commands/:name with application/x-ndjson), and the cases in which such a request ends early. */
import { describe, expect, test, vi } from 'vitest'
import type { Caller } from '../../src/link/contract.ts'
import { pause } from '../../src/std/async/backoff.ts'
import { afterTest } from '../support/apps.ts'
import { freezeFor, useSteppedClock } from '../support/stepped-clock.ts'
import { bulk, countingShop, gaugeOf, ndjson } from './bulk-client.ts'
import { call, post, startShop } from './fixture.ts'
import { memoryLog } from './memory-log.ts'
import { chunk, postHead, rawClient } from './raw.ts'

describe('back-pressure', () => {
  test('at most bulkInFlightMax lines are submitted until earlier lines have their responses', async () => {
    const { url, gates, taken } = await countingShop({ server: { bulkInFlightMax: 8 } })
    const pendingResponse = bulk(
      url,
      'gate.pass',
      Array.from({ length: 50 }, (_, n) => ({ id: `k${n}`, input: { gate: 'g' } })),
    )
    await gates.reached('g')
    for (let round = 0; round < 5; round++) await call(`${url}/livez`)
    expect(taken.length).toBe(8)
    gates.open('g')
    expect((await pendingResponse).lines.filter(({ status }) => status === 'committed')).toHaveLength(50)
  })

  test('no more lines are submitted once bulkInFlightBytesMax is reached', async () => {
    const { url, gates, taken } = await countingShop({ server: { bulkInFlightBytesMax: 10_000, lineBytesMax: 4_000 } })
    const pendingResponse = bulk(
      url,
      'gate.pass',
      Array.from({ length: 50 }, (_, n) => ({ id: `k${n}`, input: { gate: 'g', padding: 'x'.repeat(2_000) } })),
    )
    await gates.reached('g')
    for (let round = 0; round < 5; round++) await call(`${url}/livez`)
    expect(taken.length).toBe(5)
    gates.open('g')
    expect((await pendingResponse).lines.filter(({ status }) => status === 'committed')).toHaveLength(50)
  })

  test('the server stops reading from a client that does not read its responses, and then disconnects it', async () => {
    const { url, taken } = await countingShop({ server: { bulkIdleMs: 300, bulkInFlightBytesMax: 1_048_576 } })
    const client = await rawClient(url)
    client.socket.pause()
    client.send(postHead('/commands/echo.any', { ...ndjson, 'transfer-encoding': 'chunked' }))
    // These lines contain more data than the socket buffers of the operating system can hold.
    const lines = 1_500
    for (let n = 0; n < lines; n++) client.send(chunk(`{"id":"k${n}","input":"${'x'.repeat(20_000)}"}\n`))
    await client.closed
    expect(taken.length).toBeLessThan(lines)
    expect(await gaugeOf(url, 'headrace_http_bulk_requests')).toBe(0)
  })

  test('on an overloaded node, lines wait for capacity, and lines with the same key keep their order', async () => {
    const { url } = await startShop({ app: { inFlightMax: 3 } })
    await post(`${url}/commands/stock.fill`, { sku: 'a', left: 1_000 }, { 'idempotency-key': 'fill' })
    const send = (name: string) =>
      bulk(
        url,
        'stock.buy',
        Array.from({ length: 60 }, (_, n) => ({ id: `${name}${n}`, input: { sku: 'a' } })),
      )
    const responses = await Promise.all([send('a'), send('b'), send('c')])
    for (const { lines } of responses) {
      expect(lines.map(({ status }) => status)).toEqual(Array.from({ length: 60 }, () => 'committed'))
      const left = lines.map(({ result }) => (result as { left: number }).left)
      expect(left).toEqual([...left].sort((x, y) => y - x))
    }
    expect((await call(`${url}/queries/stock.left?sku=a`)).text).toBe('820')
  })

  test('a line that waits too long for capacity fails as overloaded, and the request continues', async () => {
    const { url, gates } = await startShop({ app: { inFlightMax: 1, expectedWaitMsMax: 50 } })
    const waiting = post(`${url}/commands/gate.pass`, { gate: 'g' }, { 'idempotency-key': 'k' })
    await gates.reached('g')
    const { lines } = await bulk(url, 'echo.any', [
      { id: 'a', input: 1 },
      { id: 'b', input: 2 },
    ])
    expect(lines).toMatchObject([
      { code: 'overloaded', line: 1, id: 'a' },
      { code: 'overloaded', line: 2, id: 'b' },
    ])
    gates.open('g')
    await waiting
  })

  test('bulk requests above bulkRequestsMax are refused with 429', async () => {
    const { url } = await startShop({ server: { bulkRequestsMax: 1 } })
    const client = await rawClient(url)
    client.send(postHead('/commands/echo.any', { ...ndjson, 'transfer-encoding': 'chunked' }))
    client.send(chunk('{"id":"a","input":1}\n'))
    await client.until(/committed/)
    const refused = await bulk(url, 'echo.any', [{ id: 'b', input: 1 }])
    expect([refused.status, refused.json['code'], refused.headers.get('retry-after')]).toEqual([429, 'streams-full', '1'])
    client.send('0\r\n\r\n')
    await client.until(/\r\n0\r\n\r\n$/)
    expect((await bulk(url, 'echo.any', [{ id: 'b', input: 1 }])).status).toBe(200)
  })
})

describe('size and time limits of a bulk request', () => {
  test('a request whose Content-Length is too large is refused as a whole', async () => {
    const { url } = await startShop({ server: { bulkBytesMax: 2_000, lineBytesMax: 1_000 } })
    const response = await bulk(url, 'echo.any', [
      { id: 'a', input: 'x'.repeat(900) },
      { id: 'b', input: 'x'.repeat(900) },
      { id: 'c', input: 'x'.repeat(900) },
    ])
    expect([response.status, response.json['code']]).toEqual([413, 'body-too-large'])
  })

  test('a request that grows too large ends with body-too-large after the responses to its accepted lines', async () => {
    const { url, taken } = await countingShop({ server: { bulkBytesMax: 2_000, lineBytesMax: 1_000 } })
    const client = await rawClient(url)
    client.send(postHead('/commands/echo.any', { ...ndjson, 'transfer-encoding': 'chunked' }))
    for (let n = 0; n < 4; n++) {
      client.send(chunk(`{"id":"k${n}","input":"${'x'.repeat(900)}"}\n`))
      if (n < 2) await client.until(new RegExp(`"id":"k${n}"`))
    }
    client.socket.on('end', () => client.socket.end())
    await client.closed
    expect(client.received).toContain('"code":"body-too-large"')
    for (const id of taken) expect(client.received).toContain(`"id":"${id}","command":"echo.any","status":"committed"`)
    expect(taken.length).toBeLessThan(4)
  })

  test('a request may last longer than requestTimeoutMs as long as lines keep arriving', async () => {
    const { url } = await startShop({ server: { headersTimeoutMs: 2_000, requestTimeoutMs: 2_000 } })
    const slow = await rawClient(url)
    const client = await rawClient(url)
    client.send(postHead('/commands/echo.any', { ...ndjson, 'transfer-encoding': 'chunked' }))
    client.send(chunk('{"id":"a","input":1}\n'))
    await client.until(/"id":"a"/)
    // Wait until an ordinary request that started later has timed out. The bulk request is then older than the timeout too.
    slow.send(postHead('/commands/echo.any', { 'content-type': 'application/json', 'content-length': '9', 'idempotency-key': 'k' }))
    await slow.until(/request-timeout/)
    client.send(chunk('{"id":"b","input":2}\n'))
    await client.until(/"id":"b"/)
    client.send('0\r\n\r\n')
    await client.until(/\r\n0\r\n\r\n$/)
  })

  test('a request that sends nothing for bulkIdleMs ends with request-timeout', async () => {
    useSteppedClock()
    const { url } = await startShop({ server: { bulkIdleMs: 100 } })
    const client = await rawClient(url)
    client.send(postHead('/commands/echo.any', { ...ndjson, 'transfer-encoding': 'chunked' }))
    client.send(chunk('{"id":"a","input":1}\n'))
    client.socket.on('end', () => client.socket.end())
    await client.closed
    expect(client.received).toMatch(/"id":"a".*"status":"committed".*"code":"request-timeout".*"line":2/s)
  })

  test('a line that arrived while the process was paused is read before the idle timeout applies', async () => {
    useSteppedClock()
    const { url } = await startShop({ server: { bulkIdleMs: 400 } })
    const client = await rawClient(url)
    client.send(postHead('/commands/echo.any', { ...ndjson, 'transfer-encoding': 'chunked' }))
    client.send(chunk('{"id":"a","input":1}\n'))
    await client.until(/"id":"a"/)
    client.socket.write(chunk('{"id":"b","input":2}\n'), () => freezeFor(800))
    client.socket.on('end', () => client.socket.end())
    await client.closed
    expect(client.received).toMatch(/"id":"b".*"status":"committed".*"code":"request-timeout".*"line":3/s)
  })

  test('a request continues if its client was paused together with the server', async () => {
    useSteppedClock()
    const { url } = await startShop({ server: { bulkIdleMs: 400 } })
    const client = await rawClient(url)
    client.send(postHead('/commands/echo.any', { ...ndjson, 'transfer-encoding': 'chunked' }))
    client.send(chunk('{"id":"a","input":1}\n'))
    await client.until(/"id":"a"/)
    freezeFor(800)
    setTimeout(() => client.send(`${chunk('{"id":"b","input":2}\n')}0\r\n\r\n`), 20)
    await client.until(/\r\n0\r\n\r\n$/)
    expect(client.received).toMatch(/"id":"b".*"status":"committed"/)
  })

  test('a request continues when the system clock jumps forward', async () => {
    vi.useFakeTimers({ toFake: ['Date', 'setInterval', 'clearInterval'] })
    afterTest(() => vi.useRealTimers())
    const { url } = await startShop()
    const client = await rawClient(url)
    client.send(postHead('/commands/echo.any', { ...ndjson, 'transfer-encoding': 'chunked' }))
    client.send(chunk('{"id":"a","input":1}\n'))
    await client.until(/"id":"a"/)
    vi.setSystemTime(Date.now() + 86_400_000)
    await vi.advanceTimersByTimeAsync(1_000)
    client.send(chunk('{"id":"b","input":2}\n'))
    client.send('0\r\n\r\n')
    await client.until(/\r\n0\r\n\r\n$/)
    expect(client.received).toMatch(/"id":"b".*"status":"committed"/)
  })

  test('a line gets the full keepMsMax to be persisted after the process was paused', async () => {
    const [taken, persistRequested] = [Promise.withResolvers<Caller>(), Promise.withResolvers<void>()]
    const take = (_message: unknown, caller: Caller) => {
      taken.resolve(caller)
      return { keep: persistRequested.resolve }
    }
    const { url } = await countingShop({ server: { keepMsMax: 30_000 }, change: () => ({ take }) })
    const pendingResponse = bulk(url, 'echo.any', [{ id: 'a', input: 1 }], { prefer: 'wait=10' })
    const caller = await taken.promise
    const now = performance.now.bind(performance)
    const clock = vi.spyOn(performance, 'now').mockImplementation(() => now() + 50_000)
    afterTest(() => clock.mockRestore())
    await persistRequested.promise
    // Wait longer than the interval at which the server checks the deadlines of the lines.
    await pause(350)
    caller.kept()
    expect((await pendingResponse).lines).toMatchObject([{ id: 'a', status: 'pending' }])
  })

  test('a line that is not persisted within keepMsMax gets outcome-unknown', async () => {
    const { url } = await countingShop({ server: { keepMsMax: 50 }, change: () => ({ take: () => ({ keep: () => undefined }) }) })
    const { lines } = await bulk(url, 'echo.any', [{ id: 'a', input: 1 }], { prefer: 'respond-async' })
    expect(lines).toMatchObject([{ code: 'outcome-unknown', status: 503, id: 'a' }])
  })

  test('a request is read for at most bulkMsMax, even if bytes keep arriving', async () => {
    useSteppedClock()
    const { url } = await startShop({ server: { bulkMsMax: 200 } })
    const client = await rawClient(url)
    client.send(postHead('/commands/echo.any', { ...ndjson, 'transfer-encoding': 'chunked' }))
    const trickle = setInterval(() => client.send(chunk(' ')), 10)
    client.socket.on('end', () => client.socket.end())
    await client.closed
    clearInterval(trickle)
    expect(client.received).toContain('"code":"request-timeout"')
  })
})

describe('a client that disconnects', () => {
  test('before its first response causes no error or warning in the log', async () => {
    const { log, lines } = memoryLog()
    const { url, gates } = await countingShop({ server: { logger: log, logLevel: undefined } })
    const client = await rawClient(url)
    client.send(postHead('/commands/gate.pass', { ...ndjson, 'transfer-encoding': 'chunked' }))
    client.send(`${chunk('{"id":"a","input":{"gate":"g"}}\n')}0\r\n\r\n`)
    await gates.reached('g')
    client.socket.resetAndDestroy()
    while ((await gaugeOf(url, 'headrace_http_bulk_requests')) > 0);
    gates.open('g')
    await call(`${url}/outcomes/gate.pass/a`, { headers: { accept: 'text/event-stream' } })
    expect(lines.filter(({ level }) => level === 'error' || level === 'warn')).toEqual([])
  })

  test('still has its accepted lines applied, but its incomplete last line is discarded', async () => {
    const { url, gates, taken, app } = await countingShop()
    const client = await rawClient(url)
    client.send(postHead('/commands/gate.pass', { ...ndjson, 'transfer-encoding': 'chunked' }))
    client.send(chunk('{"id":"a","input":{"gate":"g"}}\n{"id":"half","input":{"gate":"g"}}'))
    await gates.reached('g')
    client.socket.resetAndDestroy()
    await client.closed
    while ((await gaugeOf(url, 'headrace_http_bulk_requests')) > 0);
    gates.open('g')
    const { text } = await call(`${url}/outcomes/gate.pass/a`, { headers: { accept: 'text/event-stream' } })
    expect(text).toContain('"status":"committed"')
    expect(taken).toEqual(['a'])
    expect((await app.status()).inFlight).toBe(0)
  })
})

describe('a node that stops', () => {
  test('responds to the accepted lines, and then reports the line number at which it stopped', async () => {
    const { url, gates, server } = await countingShop()
    const client = await rawClient(url)
    client.send(postHead('/commands/gate.pass', { ...ndjson, 'transfer-encoding': 'chunked' }))
    client.send(chunk('{"id":"a","input":{"gate":"g"}}\n{"id":"b","input":{"gate":"g"}}\n'))
    await gates.reached('g')
    client.socket.on('end', () => client.socket.end())
    const closing = server.close()
    gates.open('g')
    await closing
    await client.closed
    expect(client.received).toMatch(/"id":"a".*"committed".*"id":"b".*"committed".*"code":"stopping".*"line":3/s)
  })
})
