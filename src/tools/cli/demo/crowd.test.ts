import { once } from 'node:events'
import { createServer, type ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import { describe, expect, it, onTestFinished } from 'vitest'
import { crowdSizeMax, gatherCrowd } from './crowd.ts'

/** Gathers a crowd before a server that replies to the orders only when all of them have arrived. */
async function gather(size: number, connectionsMax: number) {
  const waiting: ServerResponse[] = []
  const server = createServer((request, response) => {
    if (request.method === 'GET') response.end('{}')
    else if (waiting.push(response) === crowd.size) for (const each of waiting) each.end('{"status":"committed"}')
  })
  server.maxConnections = connectionsMax
  await once(server.listen({ port: 0, host: '127.0.0.1', backlog: 128 }), 'listening')
  const urls = [`http://127.0.0.1:${(server.address() as AddressInfo).port}`]
  const crowd = await gatherCrowd({ urls, size, requestTimeoutMs: 60_000, signal: new AbortController().signal })
  onTestFinished(async () => {
    await crowd.close()
    server.close()
  })
  return crowd
}

describe('the crowd', () => {
  it('has all its orders in flight at once, on the connections that it opened before', async () => {
    const { size, sender } = await gather(130, 130)
    const kinds: string[] = []
    const order = (index: number): Promise<void> =>
      sender.send([{ kind: 'command', index, id: String(index), input: '{}', dueAt: 0, repeat: false }], {
        timeoutMs: 60_000,
        onResponse: ({ kind }) => kinds.push(kind),
        onRetry: () => kinds.push('resent'),
      })
    await Promise.all(Array.from({ length: size }, (_, index) => order(index)))
    expect(kinds).toEqual(Array.from({ length: 130 }, () => 'committed'))
  })

  it('stops growing when connections fail', async () => {
    expect((await gather(5_000, 110)).size).toBe(100)
  })

  it('fits into the limit on open files', () => {
    expect(crowdSizeMax(64, false, 10_240)).toBeGreaterThan(5_000)
    expect(crowdSizeMax(64, false, 1_024)).toBe(760)
    expect(crowdSizeMax(64, true, 1_024)).toBe(210)
    expect(crowdSizeMax(64, false, 256)).toBe(0)
  })
})
