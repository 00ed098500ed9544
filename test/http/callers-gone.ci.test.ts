/** A client that has disconnected stops counting toward inFlightMax, and its accepted commands still take effect. */
import { join } from 'node:path'
import { describe, expect, test } from 'vitest'
import { sqliteQueue } from '../../src/entries/sqlite.ts'
import { waitForOutcome, stateOf, temporaryFolder } from '../support/apps.ts'
import { bulk, countingShop } from './bulk-client.ts'
import { blockEcho, post, startShop } from './fixture.ts'
import { postHead, rawClient } from './raw.ts'

const whole = (headers: Record<string, string>, body: string): string =>
  postHead('/commands/echo.any', { ...headers, 'content-length': String(body.length) }) + body

const lines = '{"id":"a","input":1}\n{"id":"b","input":2}\n'
const ndjson = { 'content-type': 'application/x-ndjson' }

describe.each([
  ['without a queue', () => ({})],
  ['with a queue in front', () => ({ queue: sqliteQueue({ file: join(temporaryFolder(), 'queue.sqlite') }), queuePartitions: 1 })],
])('clients that disconnect while their commands wait behind a blocked key, %s,', (_, options) => {
  test('no longer count as callers, and their commands are applied later', async () => {
    const { app, url } = await startShop({ app: options(), server: { waitMsDefault: 60_000 } })
    const unblock = await blockEcho({ app, url })
    const inFlight = expect.poll(async () => (await app.status()).inFlight, { timeout: 10_000, interval: 10 })
    const requests = [
      whole(ndjson, lines),
      `${postHead('/commands/echo.any', { ...ndjson, 'content-length': '1000' })}{"id":"c","input":3}\n`,
      whole({ 'content-type': 'application/json', 'idempotency-key': 'd' }, '4'),
      // This request repeats the id 'a', so it waits for the command that is already stored under that id.
      whole({ 'content-type': 'application/json', 'idempotency-key': 'a' }, '1'),
    ]
    const clients = await Promise.all(requests.map(() => rawClient(url)))
    for (const [index, client] of clients.entries()) client.send(requests[index] as string)
    await expect.poll(async () => (await app.status()).counts.parked, { interval: 10 }).toBe(4)
    await inFlight.toBe(5)

    for (const { socket } of clients) socket.destroy()
    await inFlight.toBe(0)
    await unblock()
    for (const id of 'abcd')
      expect(await waitForOutcome(app, 'echo.any', id, AbortSignal.timeout(10_000))).toMatchObject({ status: 'committed' })
  })
})

test.each([
  ['number', { bulkInFlightMax: 2 }, '1'],
  ['size', { bulkInFlightBytesMax: 2_048, lineBytesMax: 2_048 }, JSON.stringify('x'.repeat(1_024))],
])('lines of a disconnected client that wait for capacity are limited in %s', async (_, limits, input) => {
  const { app, url, gates, taken } = await countingShop({ app: { inFlightMax: 1 }, server: { bulkRequestsMax: 1, ...limits } })
  const held = post(`${url}/commands/gate.pass`, { gate: 'g' }, { 'idempotency-key': 'held' })
  await gates.reached('g')
  const client = await rawClient(url)
  client.send(whole(ndjson, `{"id":"a","input":${input}}\n{"id":"b","input":${input}}\n`))
  await expect.poll(() => taken, { interval: 5 }).toEqual(['held', 'a', 'b'])
  client.socket.destroy()
  const send = () => bulk(url, 'echo.any', [{ id: 'c', input: 3 }])
  await expect.poll(async () => (await send()).json['code'], { interval: 5, timeout: 10_000 }).toBe('overloaded')

  gates.open('g')
  await held
  await expect.poll(() => stateOf(app, 'echo.any', 'b'), { interval: 5 }).toMatchObject({ state: 'done' })
  expect((await send()).lines).toMatchObject([{ id: 'c', status: 'committed' }])
})

test('a client that stays connected waits for the full time that it requested', async () => {
  const shop = await startShop()
  await blockEcho(shop)
  const sentAt = performance.now()
  const { status } = await post(`${shop.url}/commands/echo.any`, 1, { 'idempotency-key': 'a', prefer: 'wait=1' })
  expect(status).toBe(202)
  expect(performance.now() - sentAt).toBeGreaterThan(950)
})
