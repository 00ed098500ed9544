import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { expect, onTestFinished, test, vi } from 'vitest'
import type { NodeProcess } from './node-process.ts'
import { SaleNodes } from './sale-nodes.ts'

const partitions = [0, 1, 2, 3]

/** Drains a node that gives away one of its four partitions every `moveMs`. Each request advances the clock by 10 s. */
async function drain(moveMs: number): Promise<number> {
  let now = 0
  const server = createServer((_request, response) => {
    now += 10_000
    const moved = Math.floor(now / moveMs)
    const nodes = [
      { name: 'node-1', owner: true, partitions: partitions.slice(moved) },
      { name: 'node-2', owner: true, partitions: partitions.slice(0, moved) },
    ]
    response.writeHead(200, { 'content-type': 'application/json', connection: 'close' }).end(JSON.stringify({ nodes }))
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => {
    vi.restoreAllMocks()
    server.close()
  })
  const { port } = server.address() as AddressInfo
  const nodes = new SaleNodes([port, port], partitions.length, { app: '', dataDir: '', onCrash: () => {} })
  for (const node of nodes.all) {
    vi.spyOn(node, 'url', 'get').mockReturnValue(`http://127.0.0.1:${port}`)
    vi.spyOn(node, 'running', 'get').mockReturnValue(true)
  }
  vi.spyOn(performance, 'now').mockImplementation(() => now)
  await nodes.drain(nodes.all[0] as NodeProcess)
  return now
}

test('a drain waits for partitions that together take longer to move than one failover may take', async () => {
  expect(await drain(20_000)).toBe(80_000)
})

test('a drain fails if the partitions do not move', async () => {
  await expect(drain(Number.POSITIVE_INFINITY)).rejects.toThrow('No node could take over from node-1 within 120 s.')
})
