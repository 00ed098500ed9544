/** Runs `headrace load` against the flash sale example, and checks its counts and its output. */
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { get, headrace, onlyDocument } from './headrace.ts'
import { openSale, type Sale, type Summary } from './loaded-sale.ts'

let sale: Sale
beforeAll(async () => {
  sale = await openSale()
})
afterAll(() => sale.close())

describe('headrace load', () => {
  it('fills the stock over NDJSON from an input expression, sells it out, and counts every response', async () => {
    const stocked = await sale.load('stock.put', '-n', '5', '--bulk', '--input', '{ sku: "sku-" + i, price: 100, remaining: 50 }')
    expect(stocked.code).toBe(0)
    expect(onlyDocument<Summary>(stocked).answers.committed).toBe(5)
    expect(
      onlyDocument<Summary>(await sale.load('wallet.put', '-n', '20', '--bulk', '7', '--input', '{ buyer: "b" + i, balance: 1000000 }'))
        .answers.committed,
    ).toBe(20)

    const sold = await sale.load(
      'order.buy',
      '-n',
      '1000',
      '--repeat',
      '10%',
      '--seed',
      '3',
      '--input',
      '{ sku: "sku-" + i % 5, buyer: "b" + random.int(20), quantity: 1 }',
    )
    expect(sold.code).toBe(0)
    const { ok, answers, repeats, loop, latencyMs, seed } = onlyDocument<Summary>(sold)
    expect({ ok, loop, seed, committed: answers.committed, rejected: answers.rejected }).toEqual({
      ok: true,
      loop: 'closed',
      seed: 3,
      committed: 250,
      rejected: { 'sold-out': 750 },
    })
    expect(repeats.sent).toBeGreaterThan(50)
    expect(repeats.same).toBe(repeats.sent)
    expect(latencyMs.p99).toBeGreaterThanOrEqual(latencyMs.p50)
    expect(await get(`${sale.url}/queries/stock.left?sku=sku-0`)).toMatchObject({ body: { remaining: 0 } })
  })

  it('prints a human-readable summary of the responses, with a histogram', async () => {
    const { code, stdout } = await headrace([
      'load',
      'order.buy',
      '-n',
      '50',
      '--url',
      sale.url,
      '--input',
      '{"sku":"none","buyer":"b0","quantity":1}',
    ])
    expect(code).toBe(0)
    expect(stdout).toMatch(/rejected +unknown-sku +50 +100\.0 %/)
    expect(stdout).toMatch(/per second/)
    expect(stdout).toMatch(/p50.*p99/)
    expect(stdout).toContain('█')
  })
})
