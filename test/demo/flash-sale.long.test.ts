/** Tests the flash sale demo: it must detect bugs in an app, clean up on exit, and leave a server running for manual requests. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, describe, expect, it, onTestFinished } from 'vitest'
import { flashSale, get, headrace, onlyDocument, post, spawnHeadrace, temporaryFolder } from '../cli/headrace.ts'
import { type Sale, sell } from './sale.ts'

const folder = temporaryFolder()
afterAll(() => folder.drop())

/** Writes a copy of the example app in which `from` is replaced with `to`, and returns the path of the copy. */
function brokenApp(name: string, from: string, to: string): string {
  const text = readFileSync(flashSale, 'utf8')
  if (!text.includes(from)) throw new Error(`the example has no ${from}`)
  const file = join(folder.path, `${name}.ts`)
  // The copy is in another folder, so rewrite its imports to the files that the example imports.
  writeFileSync(
    file,
    text
      .replace(from, to)
      .replace("'zod'", JSON.stringify(new URL('../../node_modules/zod/index.js', import.meta.url).pathname))
      .replace("'./databases.ts'", JSON.stringify(new URL('../../examples/flash-sale/databases.ts', import.meta.url).pathname)),
  )
  return file
}

describe('headrace demo flash-sale', () => {
  it('leaves its databases in the --data folder, and refuses a folder that is not empty', async () => {
    const data = join(folder.path, 'kept')
    expect((await sell('--kill', '0', '--orders', '50', '--data', data)).code).toBe(0)
    for (const name of ['stock', 'orders', 'wallet']) expect(existsSync(join(data, `${name}.sqlite`)), name).toBe(true)
    const again = await sell('--data', data)
    expect(again.code).toBe(2)
    expect(onlyDocument(again)).toMatchObject({ error: { code: 'data-not-empty' } })
  })

  it('stops during the sale on Ctrl-C, and also stops its server', async () => {
    const running = spawnHeadrace(['demo', 'flash-sale', '--orders', '2000000', '--kill', '0', '--buyers', '10'])
    let stderr = ''
    const started = new Promise<string>((resolve) => {
      running.child.stderr?.on('data', (text: string) => {
        stderr += text
        if (/wallets created in/.test(stderr)) resolve(/http:\/\/[^,\s]+/.exec(stderr)?.[0] ?? '')
      })
    })
    const url = await started
    expect(await get(`${url}/livez`)).toMatchObject({ status: 200 })
    running.child.kill('SIGINT')
    expect((await running.ended).code).toBe(130)
    await expect(get(`${url}/livez`)).rejects.toThrow()
  })

  it.each([
    ['does not charge some orders', 'wallets.add(', 'if (position % 50 !== 0) wallets.add(', 'halfWritten'],
    [
      'writes an order twice',
      'orders.insert(',
      'for (let left = position % 50 === 0 ? 2 : 1; left > 0; left--) orders.insert(',
      'duplicated',
    ],
    ['omits an order row', 'orders.insert(', 'if (position % 50 !== 0) orders.insert(', 'lost'],
    ['sells more than its stock', 'if (item.remaining < quantity) return', 'if (item.remaining < quantity - 1) return', 'oversold'],
  ])('reports a failure with exit code 1 for an app that %s', async (_name, from, to, figure) => {
    const ended = await sell('--kill', '0', '--data', join(folder.path, figure), '--app', brokenApp(figure, from, to))
    expect(ended.code).toBe(1)
    const sale = onlyDocument<Sale & Record<string, number>>(ended)
    expect(sale.ok).toBe(false)
    expect(sale[figure]).toBeGreaterThan(0)
  })

  it('exits when its parent process disconnects', async () => {
    const args = ['demo', 'flash-sale', '--orders', '5', '--buyers', '2', '--kill', '0', '--connections', '1']
    const running = spawnHeadrace(args, { timeoutMs: 40_000 }, true)
    await running.line(/Ctrl-C stops the server/)
    running.child.disconnect()
    expect(await running.ended).toMatchObject({ code: 0 })
  })

  it('keeps orders, follow-ups, a schedule and a dead letter ready for the console, and prints no secret to a pipe', async () => {
    const running = spawnHeadrace(['demo', 'flash-sale', '--orders', '50', '--skus', '1', '--kill', '0'])
    onTestFinished(() => void running.child.kill('SIGINT'))
    const url = (await running.line(/\/console\/$/)).trim().replace('/console/', '')
    const ask = async (...words: string[]): Promise<string> => (await headrace([...words, '--url', url])).stdout
    const left = async (sku: string): Promise<unknown> => (await get(`${url}/queries/stock.left?sku=${sku}`)).body['remaining']
    const patiently = { timeout: 30_000 }

    const [deadLetters, scheduled] = await Promise.all([ask('dlq', 'ls', '--json'), ask('scheduled', 'ls')])
    expect(JSON.parse(deadLetters)).toMatchObject({ command: 'stock.deliver', blocks: false })
    expect(scheduled).toMatch(/stock\.deliver/)
    expect(scheduled).toMatch(/0 3 \* \* \*/)
    await ask('dlq', 'redrive', '--all')
    await expect.poll(() => left('raincoat'), patiently).toBe(40)

    // The stock only grows when a SKU that was sold out is refilled.
    await post(url, 'stock.put', 'sell-out', { sku: 'sku-1', price: 100, remaining: 0 })
    await expect.poll(() => left('sku-1'), patiently).toBeGreaterThan(0)

    running.child.kill('SIGINT')
    const { code, stdout, stderr } = await running.ended
    expect(code).toBe(0)
    expect(stdout).toContain('npx headrace console --url')
    expect(stdout + stderr).not.toMatch(/ticket|error|warning/i)
  })

  it('leaves the server running without --once, prints working curl commands, and stops the server on Ctrl-C', async () => {
    const running = spawnHeadrace(['demo', 'flash-sale', '--orders', '200', '--kill', '1', '--seed', '5'])
    await running.line(/crowd +100 orders at once; the last buyer waited [\d.]+ m?s$/)
    await running.line(/speed +[\d,]+ orders\/s between the kills$/)
    await running.line(/Verdict: it all adds up/)
    await running.line(/Ctrl-C stops the server/)
    const url = /http:\/\/\S+/.exec(await running.line(/still up at/))?.[0]?.replace(/\.$/, '') ?? ''
    expect(await run(await running.line(/curl .*stock\.put/))).toMatchObject({ status: 'committed' })
    const order = await running.line(/curl .*order\.buy -H/)
    const first = await run(order)
    expect(first).toMatchObject({ command: 'order.buy', id: 'mine-1', status: expect.stringMatching(/committed|rejected/) as string })
    expect(await run(order)).toEqual(first)
    expect(await run(await running.line(/curl .*stock\.left/))).toMatchObject({ price: 500 })
    expect(await run(await running.line(/curl .*outcomes/))).toEqual(first)

    running.child.kill('SIGINT')
    const { code, stderr } = await running.ended
    expect(code).toBe(0)
    await expect(get(`${url}/livez`)).rejects.toThrow()
    const data = /data +SQLite files in (\S+)/.exec(stderr)?.[1] ?? ''
    expect(data).toContain('headrace-flash-sale-')
    expect(existsSync(data)).toBe(false)
  })
})

/** Runs a curl command line in a shell, and parses its output as JSON. */
async function run(line: string): Promise<unknown> {
  const shell = spawn('sh', ['-c', `${line.trim()} -s`], { stdio: ['ignore', 'pipe', 'inherit'] })
  let text = ''
  shell.stdout.setEncoding('utf8').on('data', (part: string) => {
    text += part
  })
  await once(shell, 'close')
  return JSON.parse(text)
}
