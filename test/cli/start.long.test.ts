/** Tests of `headrace start` with the flash sale example that need several processes, one after the other. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { createServer } from 'node:net'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { afterAll, describe, expect, it } from 'vitest'
import { flashSale, get, headrace, main, post, spawnHeadrace, startNode, temporaryFolder } from './headrace.ts'

const folder = temporaryFolder()
afterAll(() => folder.drop())

describe('headrace start', () => {
  it('ends with 3 when the port or the data directory is taken', async () => {
    const taken = createServer().listen(0, '127.0.0.1')
    await once(taken, 'listening')
    const { port } = taken.address() as { port: number }
    const ended = await headrace(['start', flashSale, '--port', String(port), '--json', '--data', join(folder.path, 'unused')])
    taken.close()
    expect(ended.code).toBe(3)
    expect(ended.stdout).toContain('listen-failed')

    const dataDir = join(folder.path, 'taken')
    const node = await startNode(flashSale, dataDir)
    const second = await headrace(['start', flashSale, '--port', '0', '--json', '--data', dataDir])
    expect(second.code).toBe(3)
    expect(second.stdout).toContain('data-in-use')
    expect((await node.stop()).code).toBe(0)
  })

  it('ends with the npx that started it, which hands no signal on', async () => {
    const npx = spawn('npx', ['-c', `node ${main} start ${flashSale} --port 0 --data ${join(folder.path, 'npx')} --json`])
    const lines = createInterface({ input: npx.stdout })
    const events: string[] = []
    lines.on('line', (line) => {
      const { event } = JSON.parse(line) as { event?: string }
      if (event !== undefined) events.push(event)
      if (event === 'ready') npx.kill('SIGTERM')
    })
    await once(lines, 'close')
    expect(events).toEqual(['ready', 'stopping', 'stopped'])
  })

  it('stops gracefully when the same Ctrl-C has ended the reader of its output', async () => {
    const dataDir = join(folder.path, 'piped')
    const running = spawnHeadrace(['start', flashSale, '--port', '0', '--data', dataDir])
    await running.line(/Ctrl-C/)
    for (const stream of [running.child.stdout, running.child.stderr]) stream?.destroy()
    running.child.kill('SIGINT')
    expect(await running.ended).toMatchObject({ code: 0 })
  })

  it('keeps its exit code when nobody reads its JSON', async () => {
    const running = spawnHeadrace(['start', 'nowhere.ts', '--json'])
    running.child.stdout?.destroy()
    expect(await running.ended).toMatchObject({ code: 2 })
  })

  it('goes on after SIGKILL where it was', async () => {
    const dataDir = join(folder.path, 'killed')
    const first = await startNode(flashSale, dataDir)
    await post(first.url, 'stock.put', 'k1', { sku: 'a', price: 5, remaining: 3 })
    await first.stop('SIGKILL')
    const second = await startNode(flashSale, dataDir)
    expect(await get(`${second.url}/queries/stock.left?sku=a`)).toMatchObject({ body: { remaining: 3 } })
    expect((await second.stop()).code).toBe(0)
  })

  it('ends when the process that started it is gone', async () => {
    const node = await startNode(flashSale, join(folder.path, 'parent'), [], {}, true)
    node.child.disconnect()
    expect(await node.ended).toMatchObject({ code: 0 })
  })
})
