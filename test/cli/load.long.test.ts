/**
 * Tests `headrace load`: its sources of input, queries mixed with commands, and how it compares its results with the
 * node's metrics and with the model's predictions.
 */
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Readable } from 'node:stream'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { refusingAddress } from '../support/refusing-address.ts'
import { get, headrace, onlyDocument, spawnHeadrace } from './headrace.ts'
import { openSale, type Sale, type Summary } from './loaded-sale.ts'

interface NodeSummary extends Summary {
  readonly reads: { readonly requests: number; readonly answers: { readonly answered: number } }
  readonly cache: {
    readonly keys: number
    readonly measured: { readonly hitRatio: number; readonly loadsPerSecond: number; readonly floorsRaisedPerSecond: number } | null
    readonly predicted: { readonly hitRatio: number } | null
    readonly why: string | null
  }
  readonly queue: {
    readonly measured: { readonly batchCommands: number }
    readonly predicted: object | null
    readonly why: string | null
  }
}

let sale: Sale
beforeAll(async () => {
  sale = await openSale()
})
afterAll(() => sale.close())

describe('headrace load', () => {
  it('prints its report and exits when its parent process is gone', async () => {
    const args = ['stock.put', '--url', sale.url, '--input', '{ sku: "gone", price: 1, remaining: 1 }', '--rate', '10']
    const running = spawnHeadrace(['load', ...args, '--duration', '20s', '--json'], {}, true)
    await once(running.child.stderr as Readable, 'data')
    running.child.disconnect()
    const ended = await running.ended
    expect(ended.code).toBe(130)
    expect(onlyDocument(ended)).toHaveProperty('answers')
  })

  it('mixes queries with commands over the same key distribution, and compares predictions with measurements', async () => {
    expect((await sale.load('stock.put', '-n', '20', '--bulk', '--input', '{ sku: "hot-" + i, price: 1, remaining: 1000000 }')).code).toBe(
      0,
    )
    expect((await sale.load('wallet.put', '-n', '20', '--bulk', '--input', '{ buyer: "reader-" + i, balance: 1000000 }')).code).toBe(0)
    const ended = await sale.load(
      ...['order.buy', '-n', '400', '-c', '8', '--query', 'stock.left', '--queries-per-command', '5'],
      ...['--input', '{ sku: "hot-" + random.zipf(20), buyer: "reader-" + i % 20, quantity: 1 }'],
    )
    expect(ended.code, ended.stdout).toBe(0)
    const { commands, answers, reads, cache, queue } = onlyDocument<NodeSummary>(ended)
    expect({ commands, committed: answers.committed, reads: reads.requests, answered: reads.answers.answered }).toEqual({
      commands: 400,
      committed: 400,
      reads: 2_000,
      answered: 2_000,
    })
    expect(cache).toMatchObject({ keys: expect.any(Number) as number, ttlMs: 60_000, why: null })
    expect(cache.keys).toBeGreaterThan(10)
    expect(cache.keys).toBeLessThanOrEqual(20)
    // The node and the load generator count the same reads, so the measured and predicted hit ratios must be close.
    expect(cache.measured?.loadsPerSecond).toBeGreaterThan(0)
    expect(cache.measured?.floorsRaisedPerSecond).toBeGreaterThan(0)
    expect(Math.abs((cache.predicted?.hitRatio ?? 9) - (cache.measured?.hitRatio ?? 0))).toBeLessThan(0.2)
    expect(queue.measured.batchCommands).toBeGreaterThanOrEqual(1)
    expect(queue.why === null).toBe(queue.predicted !== null)
  })

  it('gives a reason instead of a prediction if the connections cannot sustain the requested rate', async () => {
    const rate = onlyDocument<NodeSummary>(
      await sale.load('order.buy', '-n', '1000', '-c', '1', '--rate', '10000', '--input', '{"sku":"none","buyer":"b0","quantity":1}'),
    )
    expect(rate.queue).toMatchObject({
      predicted: null,
      why: expect.stringMatching(/^Overload: 10,000 commands a second were due/) as string,
    })
  })

  it('refuses an invalid combination of commands and queries before sending any load', async () => {
    const input = ['--input', '{"sku":"a"}']
    for (const [args, code, words] of [
      [[], 'usage', 'No command or query was specified.'],
      [['order.buy', '--queries-per-command', '2', ...input], 'usage', 'need a query'],
      [['order.buy', '--query', 'stock.left', '--bulk', ...input], 'usage', '--bulk and --query'],
      [['order.buy', '--query', 'stock.lefd', ...input], 'query-unknown', "did you mean 'stock.left'"],
      [['order.buy', '--query', 'stock.left', '--from', '-'], 'usage', 'for the commands only, not for the queries'],
      [['order.buy', '--query', 'stock.left', '-n', '5', '--input', '{"buyer":"b"}'], 'query-parameters', "'stock.left' requires: sku"],
    ] as const) {
      const refused = await sale.load(...args)
      expect(refused.code, words).toBe(2)
      expect(onlyDocument(refused)).toMatchObject({ error: { code, message: expect.stringContaining(words) as string } })
    }
  })

  it('sends at the given rate for the given duration', async () => {
    const { commands, loop } = onlyDocument<Summary>(
      await sale.load('order.buy', '--duration', '1s', '--rate', '100', '--input', '{"sku":"none","buyer":"b0","quantity":1}'),
    )
    expect(loop).toBe('open')
    expect(commands).toBe(100)
  })

  it('reads inputs from a file and from standard input, and reports an invalid line by its error code', async () => {
    const file = join(sale.folder, 'stock.ndjson')
    writeFileSync(file, Array.from({ length: 30 }, (_, i) => JSON.stringify({ sku: `file-${i}`, price: 1, remaining: i })).join('\n'))
    expect(onlyDocument<Summary>(await sale.load('stock.put', '--from', file)).answers.committed).toBe(30)

    const lines = `{"sku":"in-1","price":1,"remaining":1}\n\n{"sku":"in-2"}\n{"sku":"in-3","price":1,"remaining":1}`
    const piped = await headrace(['load', 'stock.put', '--from', '-', '--bulk', '--url', sale.url, '--json'], { input: lines })
    expect(piped.code).toBe(1)
    expect(onlyDocument<Summary>(piped).answers).toMatchObject({ committed: 2, problem: { 'input-invalid': 1 } })
  })

  it('reads inputs from a TypeScript generator until the generator returns null', async () => {
    const file = join(sale.folder, 'generator.ts')
    writeFileSync(
      file,
      `export default (i: number, random: { int(n: number): number }) => {
        const input = { sku: 'gen-' + i, price: random.int(100), remaining: 1 }
        // Some as a query builder gives them.
        return i === 40 ? null : i % 2 === 0 ? input : { then: (resolve: (value: object) => void) => resolve(input) }
      }`,
    )
    expect(onlyDocument<Summary>(await sale.load('stock.put', '--generator', file)).answers).toMatchObject({ committed: 40 })
  })

  it('sends the same inputs for the same seed, and different inputs for a different seed', async () => {
    const draw = async (seed: string): Promise<object> => {
      const input = '{ buyer: "seeded", balance: random.int(1000000000) }'
      expect((await sale.load('wallet.put', '-n', '1', '--seed', seed, '--input', input)).code).toBe(0)
      return (await get(`${sale.url}/queries/wallet.show?buyer=seeded`)).body
    }
    const nine = await draw('9')
    expect(await draw('10')).not.toEqual(nine)
    expect(await draw('9')).toEqual(nine)
  })

  it('fails before sending any load if the command is unknown, the expression invalid, or the node unreachable', async () => {
    const unknown = await sale.load('order.bye', '--input', '{}')
    expect(unknown.code).toBe(2)
    expect(onlyDocument(unknown)).toMatchObject({
      error: { code: 'command-unknown', message: expect.stringContaining("'order.buy'") as string },
    })
    for (const wrong of ['{ sku: }', '{ sku: nope(1) }', '{ sku: random.int(0) }'])
      expect(onlyDocument(await sale.load('order.buy', '--input', wrong))).toMatchObject({ error: { code: 'input-invalid' } })
    const nobody = await headrace(['load', 'order.buy', '--url', `http://${refusingAddress}`, '--input', '{}', '--json'])
    expect(nobody.code).toBe(3)
    expect(onlyDocument(nobody)).toMatchObject({ error: { code: 'node-unreachable' } })
  })

  it('sends only queries at a given rate, and prints the measured and the predicted hit ratio', async () => {
    const args = [
      'load',
      '--query',
      'stock.left',
      '-d',
      '1s',
      '--rate',
      '200',
      '--input',
      '{ sku: "hot-" + random.zipf(20) }',
      '--url',
      sale.url,
    ]
    const { code, stdout, stderr } = await headrace(args)
    expect(code, stderr).toBe(0)
    expect(stdout).toMatch(/^Queries {2}stock\.left$/m)
    expect(stdout).toMatch(/answered +200 +100\.0 %/)
    expect(stdout).toMatch(/hit ratio +\d+\.\d % +\d+\.\d %/)
    expect(stdout).not.toMatch(/^(Answers|Queue)/m)
  })
})
