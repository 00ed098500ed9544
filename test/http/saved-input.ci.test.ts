/**
 * Tests request bodies and bulk files in the encodings and formats that editors, shells and other programs produce.
 * Each variant must get either the same result as the plain UTF-8 version, or an error that explains the problem.
 */
import { gzipSync } from 'node:zlib'
import { once } from 'node:events'
import { inspect } from 'node:util'
import { describe, expect, test } from 'vitest'
import { bulk, countingShop, gaugeOf, ndjson } from './bulk-client.ts'
import { call, startShop } from './fixture.ts'
import { memoryLog } from './memory-log.ts'
import { chunk, postHead, type RawClient, rawClient } from './raw.ts'
import { useSteppedClock } from '../support/stepped-clock.ts'

const utf16 = (text: string): Buffer => Buffer.from(`\ufeff${text}`, 'utf16le')
const send = (url: string, headers: Record<string, string>, body: string | Buffer) =>
  call(`${url}/commands/echo.any`, { method: 'POST', headers, body })

test('a body with a byte order mark is the same input as the body without it', async () => {
  const { url } = await startShop()
  const headers = { 'content-type': 'application/json', 'idempotency-key': 'k' }
  const text = '{"name":"Zoë \ufeff😀"}'
  const clean = await send(url, headers, text)
  expect(clean.json['result']).toEqual(JSON.parse(text))
  expect((await send(url, headers, `\ufeff${text}\r\n`)).text).toBe(clean.text)
})

test('a body that is not UTF-8 or not JSON is refused with that cause', async () => {
  const { url, taken } = await countingShop()
  const headers = { 'content-type': 'application/json', 'idempotency-key': 'k' }
  for (const [body, cause] of [
    [utf16('{}'), 'The body is not UTF-8'],
    ['{}\n{}\n', 'The body is not JSON at position 3'],
  ] as const) {
    const { status, json } = await send(url, headers, body)
    expect([status, json['code'], json['detail']]).toEqual([400, 'body-not-json', expect.stringContaining(cause)])
  }
  expect(taken).toEqual([])
})

test('neither the response nor the log quotes a body or a line that is not JSON', async () => {
  const { log, lines } = memoryLog()
  const { url } = await countingShop({ server: { logger: log } })
  const invalid = '{"id":hunter2}'
  const responses = [
    await send(url, { 'content-type': 'application/json', 'idempotency-key': 'k' }, invalid),
    await send(url, ndjson, invalid),
    await send(url, ndjson, `{"id":"a","input":1}\n${invalid}`),
  ].map(({ text }) => text)
  for (const text of responses) expect(text).toContain('body-not-json')
  expect(inspect([responses, lines], { depth: null })).not.toContain('hunter2')
})

describe('a bulk file', () => {
  const commands = ['a', 'b', 'c'].map((id) => ({ id, input: { name: `${id}ë😀` } }))
  const lines = commands.map((command) => JSON.stringify(command))
  const [first = '', second = ''] = lines

  test('gets the same response with CRLF and with byte order marks', async () => {
    const { url } = await startShop()
    const all = [...lines, '', '  {"id":"d","input":NaN}']
    const clean = await bulk(url, 'echo.any', all)
    expect(clean.lines).toMatchObject([...commands.map(({ input }) => ({ result: input })), { line: 5, detail: 'The line is not JSON.' }])
    for (const end of ['\n', '\r\n']) {
      const text = all.join(end) + end
      for (const body of [text, `\ufeff${text}`, `\ufeff${all.join(`${end}\ufeff`)}`])
        expect((await send(url, ndjson, body)).text).toBe(clean.text)
    }
  })

  test('in another format is refused as a whole, and no command is accepted', async () => {
    const { url, taken } = await countingShop({ server: { lineBytesMax: 1_000 } })
    const pretty = commands.map((command) => JSON.stringify(command, null, 2)).join('\n')
    const forms: readonly (readonly [string | Buffer, string])[] = [
      [JSON.stringify(commands), 'Line 1 is not a JSON object'],
      [`[${`${first},`.repeat(50_000)}${first}]`, 'Line 1 is not a JSON object'],
      [`\r\n[\r\n${lines.join(',\r\n')}\r\n]`, 'Line 2 is not JSON'],
      [`{"commands":[${first},\n${first}\n]}`, 'Line 1 is not JSON'],
      [lines.join(',\n'), 'Line 1 is not JSON'],
      [`${lines.join('\r')}\r`, 'end each line with LF or CRLF'],
      [`Here is the file:\n\`\`\`json\n${lines.join('\n')}\n\`\`\`\n`, 'Line 1 is not JSON'],
      [pretty, 'Line 1 is not JSON'],
      [utf16(lines.join('\n')), 'Line 1 is not UTF-8'],
      [Buffer.from('{"id":"a","input":1}\n', 'utf16le'), 'Line 1 is not JSON'],
      // Without compression, an archive contains its lines as they are.
      [gzipSync(`\n${lines.join('\n')}\n`, { level: 0 }), 'Line 1 is not UTF-8'],
      [`PK\x03\x04\n${lines.join('\n')}\n`, 'Line 1 is not JSON'],
    ]
    for (const [body, words] of forms) {
      const { status, json, headers } = await send(url, ndjson, body)
      expect([status, json['code'], json['detail']]).toEqual([400, 'body-not-json', expect.stringContaining(words)])
      expect(headers.get('content-type')).toMatch(/^application\/problem\+json/)
    }
    expect(taken).toEqual([])
    expect(await gaugeOf(url, 'headrace_http_bulk_requests')).toBe(0)
  })

  test('whose first line is an object, but not a valid command, fails only that line', async () => {
    const { url } = await startShop({ server: { lineBytesMax: 1_000 } })
    for (const wrong of ['{"id":"x"}', '{"__proto__":1}', JSON.stringify({ id: 'x', input: 'x'.repeat(1_000) })]) {
      const response = await bulk(url, 'echo.any', [wrong, first, second])
      expect(response.lines).toMatchObject([{ line: 1 }, { status: 'committed' }, { status: 'committed' }])
    }
  })

  const begun = async (url: string, headers: Readonly<Record<string, string>> = {}): Promise<RawClient> => {
    const client = await rawClient(url)
    client.send(postHead('/commands/echo.any', { ...ndjson, ...headers, 'transfer-encoding': 'chunked' }) + chunk('[\n'))
    return client
  }
  const refusal = /^HTTP\/1\.1 400 .*Line 1 is not JSON/s

  test('is refused after its whole body has arrived, even with Connection: close, and the connection stays reusable', async () => {
    const { url } = await startShop()
    const [closing, keeping] = [await begun(url, { connection: 'close' }), await begun(url)]
    await expect.poll(() => gaugeOf(url, 'headrace_http_bulk_requests')).toBe(2)
    const rest = `${chunk(`${first},\n`.repeat(20_000))}0\r\n\r\n`
    closing.send(rest)
    keeping.send(`${rest}GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n`)
    await closing.until(refusal)
    expect(await keeping.until(/HTTP\/1\.1 200 /)).toMatch(refusal)
  })

  test.each([
    ['too much', { bulkBytesMax: 65_536, lineBytesMax: 4_096 }, 'x'.repeat(65_535)],
    ['nothing more', { bulkIdleMs: 100 }, ''],
  ])('in another format is refused and disconnected if its client sends %s', async (_, limits, more) => {
    useSteppedClock()
    const client = await begun((await startShop({ server: limits })).url)
    const ended = once(client.socket, 'end')
    if (more !== '') client.send(chunk(more))
    await client.until(refusal)
    await ended
  })

  test('in another format does not delay the close of the server', async () => {
    const { url, server } = await startShop({ app: { stopTimeoutMs: 600_000 } })
    const client = await begun(url)
    await expect.poll(() => gaugeOf(url, 'headrace_http_bulk_requests')).toBe(1)
    await server.close()
    await client.until(refusal)
  })

  test('fails a later line that is not UTF-8, or whose commands are separated by CR, and applies nothing of that line', async () => {
    const { url, taken } = await countingShop()
    const body = Buffer.concat([Buffer.from(`${first}\n${second}\r${second}\n`), Buffer.from('{"id":"z","input":"ë"}', 'latin1')])
    const { text } = await send(url, ndjson, body)
    expect(text).toMatch(/"committed".*\n.*The line is not JSON.*"line":2.*\n.*The line is not UTF-8.*"line":3/)
    expect(taken).toEqual(['a'])
  })

  test('keeps its line numbers if lines end in CR CR LF, which writing CRLF in text mode produces', async () => {
    const { lines: responseLines } = await bulk((await startShop()).url, 'echo.any', `${first}\r\r\n${first}\r\r\nwrong\r\r\n`)
    expect(responseLines.at(-1)).toMatchObject({ code: 'body-not-json', line: 3 })
  })
})
