/** Tests several edge processes that share one port, and the termination of a busy node. */
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { createServer } from 'node:net'
import { fileURLToPath } from 'node:url'
import { afterAll, describe, expect, onTestFinished, test } from 'vitest'
import { post, startNode, temporaryFolder } from '../cli/headrace.ts'
import { freePort } from '../support/dev-servers/servers.ts'
import { serverTable } from '../../src/app/http-limits.ts'
import { rawClient } from '../http/raw.ts'
import { nextPart, partsOf } from './processes.ts'

const app = fileURLToPath(new URL('app.mjs', import.meta.url))
const folder = temporaryFolder()
afterAll(() => folder.drop())

/** These headers give each request its own connection, so that any edge process may receive the request. */
const alone = { connection: 'close' }

describe('--edges 2', () => {
  test('serves one app on one port from two processes, and survives the death of either process', async () => {
    const node = await startNode(app, `${folder.path}/edges`, ['--edges', '2', '--port', '0'])
    const pid = node.child.pid as number
    const edges = partsOf(pid, 'edge')
    expect(edges).toHaveLength(2)
    const write = async (name: string): Promise<void> => {
      const responses = await Promise.all(Array.from({ length: 40 }, (_, n) => post(node.url, 'note.add', `${name}-${n}`, {}, alone)))
      expect(new Set(responses.map(({ status }) => status))).toEqual(new Set([200]))
    }
    await write('both')
    // Whichever edge responds, the metrics cover the whole node: both edges and the owner.
    const metrics = await (await fetch(`${node.url}/metrics`, { headers: alone })).text()
    expect(metrics).toContain('\nheadrace_ready 1\n')
    expect(metrics).toContain('headrace_outcomes_total{command="note.add",status="committed"} 40')
    const [killed = 0, other = 0] = edges
    process.kill(killed, 'SIGKILL')
    while (partsOf(pid, 'edge').includes(killed)) await new Promise((resolve) => setTimeout(resolve, 5))
    await write('one')
    process.kill(other, 0)
    expect(await nextPart(pid, 'edge', other)).not.toBe(killed)
    expect(await node.stop()).toMatchObject({ code: 0 })
  })

  test('divides connectionsMax, refuses further connections with 503, and gives each edge the whole default', async () => {
    const limitOf = async (url: string) =>
      /^headrace_http_connections_max\S* (\d+)/m.exec(await (await fetch(`${url}/metrics`)).text())?.[1]
    const usual = await startNode(app, `${folder.path}/usual`, ['--edges', '2'])
    expect(await limitOf(usual.url)).toBe(String(serverTable.connectionsMax.default))
    await usual.stop()
    const node = await startNode(app, `${folder.path}/full`, ['--edges', '2', '--connections-max', '4'])
    const crowd = await Promise.all(Array.from({ length: 20 }, () => rawClient(node.url)))
    for (const client of crowd) client.send('GET /openapi.json HTTP/1.1\r\nhost: a\r\n\r\n')
    const statuses = await Promise.all(crowd.map(async (client) => (await client.until(/\r\n\r\n/)).slice(9, 12)))
    expect(new Set(statuses)).toEqual(new Set(['200', '503']))
    expect(statuses.filter((status) => status === '200').length).toBeLessThanOrEqual(4)
    expect(await limitOf(node.url)).toBe('2')
    for (const { socket } of crowd) socket.destroy()
    await node.stop()
  })

  test('waits for the full drain delay before its edges stop', async () => {
    const node = await startNode(app, `${folder.path}/delay`, ['--edges', '2', '--drain-delay-ms', '2000', '--stop-timeout-ms', '100'])
    const signalledAt = performance.now()
    await node.stop()
    expect(performance.now() - signalledAt).toBeGreaterThan(1_900)
  })

  // This test is slow, because the node keeps trying to restart each edge for about 20 seconds.
  test('exits with 1 if no edge can be restarted', { timeout: 180_000 }, async () => {
    const port = await freePort()
    const node = await startNode(app, `${folder.path}/lost`, ['--edges', '2', '--port', String(port)])
    onTestFinished(() => void node.child.kill('SIGKILL'))
    for (const edge of partsOf(node.child.pid as number, 'edge')) process.kill(edge, 'SIGKILL')
    const other = createServer()
    onTestFinished(() => void other.close())
    await expect.poll(() => once(other.listen(port, '127.0.0.1'), 'listening'), { interval: 1 }).toEqual([])
    expect(await node.ended).toMatchObject({ code: 1, stdout: expect.stringContaining('cannot be restarted and stays down') })
  })
})

test('all child processes exit when a node is killed, even an owner whose handler loops forever', async () => {
  const node = await startNode(app, `${folder.path}/killed`, ['--handler-timeout-ms', '60000'])
  const pid = node.child.pid as number
  const parts = [...partsOf(pid, 'owner'), ...partsOf(pid, 'reader')]
  expect(parts).toHaveLength(2)
  const held = `${folder.path}/loops`
  post(node.url, 'note.slow', 'loops', { file: held, ms: -1 }).catch(() => {})
  while (!existsSync(held)) await new Promise((resolve) => setTimeout(resolve, 5))
  await node.stop('SIGKILL')
  const gone = (part: number): boolean => {
    try {
      process.kill(part, 0)
      return false
    } catch {
      return true
    }
  }
  await expect.poll(() => parts.every(gone), { timeout: 20_000 }).toBe(true)
})
