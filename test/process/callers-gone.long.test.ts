/**
 * Tests that, under `headrace start`, the owner stops counting a caller as in flight when its client disconnects or its
 * edge process dies.
 */
import { fileURLToPath } from 'node:url'
import { expect, onTestFinished, test } from 'vitest'
import { post, startNode, temporaryFolder } from '../cli/headrace.ts'
import { gaugeOf } from '../http/bulk-client.ts'
import { postHead, type RawClient, rawClient } from '../http/raw.ts'
import { partsOf } from './processes.ts'

const app = fileURLToPath(new URL('blocked.mjs', import.meta.url))

test('bulk requests, single requests and event streams stop counting as in flight when their client or edge is gone', async () => {
  const folder = temporaryFolder()
  onTestFinished(() => folder.drop())
  const node = await startNode(app, folder.path, ['--edges', '2', '--wait-ms-default', '60000'])
  onTestFinished(async () => void (await node.stop()))
  expect((await post(node.url, 'put', 'first', { blocks: true })).status).toBe(500)
  expect((await post(node.url, 'put', 'watched', {}, { prefer: 'respond-async' })).status).toBe(202)
  const inFlight = expect.poll(() => gaugeOf(node.url, 'headrace_in_flight_commands'), { timeout: 20_000 })
  const whole = (headers: Record<string, string>, body: string): string =>
    postHead('/commands/put', { ...headers, 'content-length': String(body.length) }) + body
  const wait = async (): Promise<RawClient[]> => {
    const requests = [
      whole({ 'content-type': 'application/x-ndjson' }, '{"id":"a","input":{}}\n{"id":"b","input":{}}\n'),
      whole({ 'content-type': 'application/json', 'idempotency-key': 'c' }, '{}'),
      'GET /outcomes/put/watched HTTP/1.1\r\nhost: localhost\r\naccept: text/event-stream\r\n\r\n',
    ]
    const clients = await Promise.all(requests.map(() => rawClient(node.url)))
    for (const [index, client] of clients.entries()) client.send(requests[index] as string)
    await inFlight.toBe(4)
    return clients
  }

  for (const { socket } of await wait()) socket.destroy()
  await inFlight.toBe(0)

  await wait()
  for (const edge of partsOf(node.child.pid as number, 'edge')) process.kill(edge, 'SIGKILL')
  await inFlight.toBe(0)
})
