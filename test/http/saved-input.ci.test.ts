/**
 * Tests request bodies and bulk files in the encodings and formats that editors, shells and other programs produce.
 * Each variant must get either the same result as the plain UTF-8 version, or an error that explains the problem.
 */
import { gzipSync } from 'node:zlib'
import { once } from 'node:events'
import { describe, expect, test } from 'vitest'
import { bulk, countingShop, gaugeOf, ndjson } from './bulk-client.ts'
import { call, post, startShop } from './fixture.ts'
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
  for (const body of [`\ufeff${text}\r\n`, utf16(text), utf16(text).swap16()])
    expect((await send(url, headers, body)).text).toBe(clean.text)
})

test('a body with several JSON values is refused with a hint about bulk requests', async () => {
  const { url } = await startShop()
  const { status, json } = await post(`${url}/commands/echo.any`, '{}\n{}\n', { 'idempotency-key': 'k' })
  expect([status, json['detail']]).toEqual([400, expect.stringMatching(/line 2, column 1: a second value.*application\/x-ndjson/)])
})

describe('a bulk file', () => {
  const commands = ['a', 'b', 'c'].map((id) => ({ id, input: { name: `${id}ë😀` } }))
  const lines = commands.map((command) => JSON.stringify(command))
  const [first = '', second = ''] = lines

  test('gets the same response in every supported encoding and with every line ending', async () => {
    const { url } = await startShop()
    const all = [...lines, '', '  {"id":"d","input":NaN}']
    const clean = await bulk(url, 'echo.any', all)
    expect(clean.lines).toMatchObject([
      ...commands.map(({ input }) => ({ result: input })),
      { line: 5, detail: expect.stringContaining('line 5, column 21: NaN') as string },
    ])
    for (const end of ['\n', '\r\n', '\r']) {
      const text = all.join(end) + end
      for (const body of [text, `\ufeff${text}`, `\ufeff${all.join(`${end}\ufeff`)}`, utf16(text), utf16(text).swap16()])
        expect((await send(url, ndjson, body)).text).toBe(clean.text)
    }
  })

  test('in another format is refused as a whole, and no command is accepted', async () => {
    const { url, taken } = await countingShop({ server: { lineBytesMax: 1_000 } })
    const pretty = commands.map((command) => JSON.stringify(command, null, 2)).join('\n')
    const forms: readonly (readonly [string | Buffer, string])[] = [
      [JSON.stringify(commands), 'JSON array'],
      [JSON.stringify(commands, null, 2), 'JSON array'],
      [`[\n${lines.join(',\n')}\n]\n`, 'JSON array'],
      [`[${lines.join(',\r')}]`, 'JSON array'],
      [`${first} ,\n${first}`, 'a comma follows'],
      [`${first}, // note\n${first}`, 'a comma follows'],
      [`[ # orders\n${first}\n]`, 'JSON array'],
      [`{"commands":[${first},\n${first}\n]}`, 'JSON array'],
      [`Here it is: \`\`\`json\n${first}\n\`\`\``, 'Markdown fence'],
      [utf16(`\r\n[\r\n${lines.join(',\r\n')}\r\n]`), 'JSON array'],
      [`[${`${first},`.repeat(50_000)}${first}]`, 'JSON array'],
      [lines.join(',\n'), 'Remove the commas'],
      [`\`\`\`json\n${lines.join('\n')}\n\`\`\`\n`, 'Markdown fence'],
      [pretty, 'pretty-printed'],
      [pretty.replaceAll('\n', '\r'), 'pretty-printed'],
      [`{"commands": [\n${first}\n]}`, 'pretty-printed'],
      [gzipSync(`\n${lines.join('\n')}\n`, { level: 0 }), 'gzip'],
      [Buffer.from(lines.join('\n'), 'utf16le'), 'UTF-16 without a byte order mark'],
    ]
    for (const [body, words] of forms) {
      const { status, json, headers } = await send(url, ndjson, body)
      expect([status, json['code'], json['detail']]).toEqual([400, 'body-not-json', expect.stringContaining(words)])
      expect(headers.get('content-type')).toMatch(/^application\/problem\+json/)
    }
    expect(taken).toEqual([])
    expect(await gaugeOf(url, 'headrace_http_bulk_requests')).toBe(0)
  })

  test('whose wrong format is detected after an invalid first line ends there, and no command is accepted', async () => {
    const { url, taken } = await countingShop()
    for (const [text, words] of [
      [`Here is the file:\n\`\`\`\n${lines.join('\n')}\n\`\`\``, 'Markdown fence'],
      [`// orders\n[\n${lines.join(',\n')}\n]`, 'JSON array'],
      [`{"id":"x",\n "input":1}\n${second}\n`, 'pretty-printed'],
    ] as const) {
      const response = await bulk(url, 'echo.any', text)
      expect(response.lines).toMatchObject([{ line: 1 }, { line: 2, detail: expect.stringContaining(words) as string }])
    }
    expect(taken).toEqual([])
  })

  test('with an invalid first line fails only that line', async () => {
    const { url } = await startShop()
    for (const wrong of ['{"id":"x","input":', '{"id":"x",', '{"id":"x","input":"{', '{"id":"x","input":1,}', '# orders', '[1]']) {
      const response = await bulk(url, 'echo.any', [wrong, first, second])
      expect(response.lines).toMatchObject([{ line: 1 }, { status: 'committed' }, { status: 'committed' }])
    }
  })

  const begun = async (url: string, headers: Readonly<Record<string, string>> = {}): Promise<RawClient> => {
    const client = await rawClient(url)
    client.send(postHead('/commands/echo.any', { ...ndjson, ...headers, 'transfer-encoding': 'chunked' }) + chunk('[\n'))
    return client
  }
  const refusal = /^HTTP\/1\.1 400 .*JSON array/s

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

  test.each(['{"id":"cut","input":{', '{"input":[{"a":1},', '{"id":"cut","input":"```js'])(
    'with a truncated first line fails only that line: %s',
    async (cut) => {
      const { lines: responseLines } = await bulk((await startShop()).url, 'echo.any', [cut, first])
      expect(responseLines).toMatchObject([{ code: 'body-not-json', line: 1 }, { status: 'committed' }])
    },
  )

  test('keeps its line numbers if lines end in CR CR LF, which writing CRLF in text mode produces', async () => {
    const { lines: responseLines } = await bulk((await startShop()).url, 'echo.any', `${first}\r\r\n${first}\r\r\nwrong\r\r\n`)
    expect(responseLines.at(-1)).toMatchObject({ code: 'body-not-json', line: 3 })
  })
})
