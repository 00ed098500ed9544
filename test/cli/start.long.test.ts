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
  it('exits with code 3 if the port or the data directory is in use', async () => {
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

  it.each(['1', '2'])('with --edges %s exits with code 2 if a variable looks like a limit but is none', async (edges) => {
    const words = ['start', flashSale, '--port', '0', '--edges', edges, '--data', join(folder.path, 'misspelled')]
    const ended = await headrace(words, { environment: { HEADRACE_BATCH_COMMAND_MAX: '64' } })
    expect([ended.code, ended.stderr]).toEqual([2, expect.stringContaining('HEADRACE_BATCH_COMMANDS_MAX')])
  })

  it('stops when the npx process that started it exits, although npx does not forward signals', async () => {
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

  it('stops gracefully if the same Ctrl-C has also terminated the process that reads its output', async () => {
    const dataDir = join(folder.path, 'piped')
    const running = spawnHeadrace(['start', flashSale, '--port', '0', '--data', dataDir])
    await running.line(/Ctrl-C/)
    for (const stream of [running.child.stdout, running.child.stderr]) stream?.destroy()
    running.child.kill('SIGINT')
    expect(await running.ended).toMatchObject({ code: 0 })
  })

  it('keeps its exit code if the pipe for its JSON output is closed', async () => {
    const running = spawnHeadrace(['start', 'nowhere.ts', '--json'])
    running.child.stdout?.destroy()
    expect(await running.ended).toMatchObject({ code: 2 })
  })

  it('restarts with its committed data after SIGKILL', async () => {
    const dataDir = join(folder.path, 'killed')
    const first = await startNode(flashSale, dataDir)
    await post(first.url, 'stock.put', 'k1', { sku: 'a', price: 5, remaining: 3 })
    await first.stop('SIGKILL')
    const second = await startNode(flashSale, dataDir)
    expect(await get(`${second.url}/queries/stock.left?sku=a`)).toMatchObject({ body: { remaining: 3 } })
    expect((await second.stop()).code).toBe(0)
  })

  it('exits when its parent process is gone', async () => {
    const node = await startNode(flashSale, join(folder.path, 'parent'), [], {}, true)
    node.child.disconnect()
    expect(await node.ended).toMatchObject({ code: 0 })
  })
})
