/** Tests the client on platforms, such as React Native, that lack some of the APIs of browsers and Node.js. */
import { Readable } from 'node:stream'
import { expect, test, vi } from 'vitest'
import { afterTest } from '../../test/support/apps.ts'
import { refusingAddress } from '../../test/support/refusing-address.ts'
import { createClient, type FetchReply } from './index.ts'
import { replyBytesMax } from './response-body.ts'

const urls = `http://${refusingAddress}`
const outcome = '{"id":"1","status":"committed","result":"ä"}'

function clientWithReply(parts: Partial<FetchReply>) {
  const fetch = vi.fn(async () => ({ status: 200, headers: { get: () => null }, text: async () => outcome, ...parts }))
  return { fetch, client: createClient({ urls, fetch }) }
}

test.each<[string, () => Partial<FetchReply>]>([
  ['no body', () => ({})],
  ['bytes as its body', () => ({ body: Buffer.from(outcome) })],
  ['a stream of Node.js', () => ({ body: Readable.from([...Buffer.from(outcome)].map((byte) => Buffer.of(byte))) })],
])('reads a response with %s', async (_what, parts) => {
  expect(await clientWithReply(parts()).client.a({}, { id: '1' })).toMatchObject({ result: 'ä' })
})

test('the size limit also applies to a response that has no web stream', async () => {
  const streams: Readable[] = []
  const piece = 'x'.repeat(2 ** 24)
  const endless = async (): Promise<FetchReply> => {
    const body = new Readable({ objectMode: true, read: () => void body.push(piece) })
    streams.push(body)
    return { status: 200, headers: new Headers(), text: async () => '1', body }
  }
  await expect(createClient({ urls, fetch: endless }).query.a({})).rejects.toThrow(`more than ${replyBytesMax} bytes`)
  await expect.poll(() => streams.every(({ destroyed }) => destroyed)).toBe(true)
  const announced = clientWithReply({ headers: new Headers({ 'content-length': String(replyBytesMax + 1) }) })
  await expect(announced.client.query.a({})).rejects.toThrow(`more than ${replyBytesMax} bytes`)
})

test('a request whose response cannot be read is sent three times, and the error gives the cause', async () => {
  const broken = () => clientWithReply({ text: () => Promise.reject(new TypeError('body used already')) })
  const { client, fetch } = broken()
  await expect(client.a({})).rejects.toMatchObject({ code: 'outcome-unknown', message: expect.stringContaining('body used already') })
  expect(fetch).toHaveBeenCalledTimes(3)
  await expect(broken().client.query.a({})).rejects.toMatchObject({ code: 'answer-unreadable' })
})

test('calls work without crypto, TextDecoder, URL and Headers, and ids differ even if the random numbers repeat', async () => {
  const random = vi.spyOn(Math, 'random').mockReturnValue(0.5)
  afterTest(() => random.mockRestore())
  afterTest(() => vi.unstubAllGlobals())
  for (const name of ['crypto', 'TextDecoder', 'URL', 'URLSearchParams', 'Headers']) vi.stubGlobal(name, undefined)
  const client = createClient({
    urls,
    headers: { a: 'b' },
    fetch: async (url, { headers }) => ({
      status: 200,
      headers: { get: () => null },
      text: async () => JSON.stringify({ id: headers['idempotency-key'], status: 'committed', url }),
    }),
  })
  // The id generator buffers random bits for 256 ids. Make more calls than that, so that some ids must be created without `crypto`.
  const outcomes = await Promise.all(Array.from({ length: 400 }, () => client.a({})))
  const { url } = await client.query.a({ b: 'c d' })
  vi.unstubAllGlobals()
  expect(new Set(outcomes.map(({ id }) => id)).size).toBe(400)
  expect(url).toBe(`${urls}/queries/a?b=c+d`)
})

test('calls work if setTimeout returns a plain number, and leave no timer running', async () => {
  const timers = new Set<number>()
  let last = 0
  afterTest(() => vi.unstubAllGlobals())
  vi.stubGlobal('setTimeout', () => timers.add(++last) && last)
  vi.stubGlobal('clearTimeout', (timer: number) => timers.delete(timer))
  const outcome = await clientWithReply({}).client.a({}, { id: '1' })
  vi.unstubAllGlobals()
  expect([outcome.status, last > 0, timers.size]).toEqual(['committed', true, 0])
})

test('a query is retried until its response is complete if the connection breaks during the body', async () => {
  const cut = Object.assign(new Error('socket hang up'), { code: 'ECONNRESET' })
  let readCount = 0
  const text = async (): Promise<string> => (++readCount > 3 ? '7' : Promise.reject(cut))
  const client = createClient({ urls, fetch: async () => ({ status: 200, headers: { get: () => null }, text }) })
  expect(await client.query.a({})).toBe(7)
})
