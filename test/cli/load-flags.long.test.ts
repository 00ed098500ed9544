/** Tests the flags of `headrace load` for ids, for the inputs of queries, and for giving up. */
import { writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { get, headrace, onlyDocument } from './headrace.ts'
import { openSale, type Sale } from './loaded-sale.ts'

let sale: Sale
beforeAll(async () => {
  sale = await openSale()
})
afterAll(() => sale.close())

const stock = '{ sku: "s" + i, price: 1, remaining: 10 }'

describe('headrace load', () => {
  it('sends ids that begin with --id-prefix', async () => {
    const ended = await sale.load('stock.put', '-n', '4', '-c', '1', '--input', stock, '--id-prefix', 'fill')
    expect(onlyDocument(ended)).toMatchObject({ ok: true, url: sale.url, answers: { committed: 4 } })
    expect((await get(`${sale.url}/outcomes/stock.put/fill-3`)).body).toMatchObject({ status: 'committed' })
  })

  it('takes queries from --query-input, beside commands from a file', async () => {
    const file = join(sale.folder, 'stock.ndjson')
    writeFileSync(file, '{"sku":"filed","price":1,"remaining":1}\n'.repeat(6))
    const ended = await sale.load('stock.put', '--from', file, '--query', 'stock.left', '--query-input', '{ sku: "q" + (i % 3) }')
    expect(onlyDocument(ended)).toMatchObject({ ok: true, reads: { answers: { answered: 6 } }, cache: { keys: 3 } })
  })

  it('gives a command up after --timeout and --retry-for', async () => {
    // This server describes the app as the node does, and responds to no command.
    const silent = createServer((request, response) => {
      if (request.method === 'GET') void fetch(sale.url + request.url).then(async (answer) => response.end(await answer.text()))
    })
    await new Promise<void>((resolve) => silent.listen(0, '127.0.0.1', resolve))
    onTestFinished(() => void silent.close().closeAllConnections())
    const url = `http://127.0.0.1:${(silent.address() as AddressInfo).port}`
    const words = ['load', 'stock.put', '-n', '1', '--input', stock, '--timeout', '1s', '--retry-for', '2500ms', '--url', url, '--json']
    const summary = onlyDocument<{ ok: boolean; retries: object }>(await headrace(words, { timeoutMs: 25_000 }))
    expect(summary.ok).toBe(false)
    expect(summary.retries).not.toEqual({})
  })
})
