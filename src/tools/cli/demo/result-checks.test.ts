import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import { querySqliteFile, readSale } from './read-sale-state.ts'
import { orderId, orderInput, planSale, type SalePlan } from './sale-data-generator.ts'
import { OrderRecords } from './order-records.ts'
import { formatTable, widthOf } from '../shell/terminal.ts'
import { verifySale, type SaleEvidence, type Verdict } from './result-checks.ts'

/**
 * Each test starts from a correct flash sale, which is stored in real SQLite files and in the client's records. The
 * test then introduces one defect.
 */
let folder: string
let plan: SalePlan
let record: OrderRecords

beforeEach(() => {
  folder = mkdtempSync(join(tmpdir(), 'headrace-verdict-'))
  plan = planSale({ seed: 42, orders: 400, skus: 3, buyers: 20, stock: null })
  record = new OrderRecords(plan.orders)
  const stock = open('stock')
  const orders = open('orders')
  const wallet = open('wallet')
  stock.exec('create table stock (sku text primary key, price integer, remaining integer)')
  orders.exec(
    'create table orders (number integer primary key, id text, sku text, buyer text, quantity integer, price integer, position integer)',
  )
  wallet.exec('create table wallet (buyer text primary key, balance integer)')
  const left = plan.items.map((item) => item.stock)
  const balances = plan.wallets.map((row) => row.balance)
  for (const database of [stock, orders, wallet]) database.exec('pragma synchronous = off; begin')
  const insert = orders.prepare('insert into orders (id, sku, buyer, quantity, price, position) values (?, ?, ?, ?, ?, ?)')
  for (let index = 0; index < plan.orders; index++) {
    const sku = plan.skuOf[index] as number
    const buyer = plan.buyerOf[index] as number
    const input = orderInput(plan, index)
    const { price } = plan.items[sku] as { price: number }
    const position = index + 1
    record.sentAt[index] = index * 10
    record.completedAt[index] = index * 10 + 15
    if ((left[sku] as number) < input.quantity) record.set(index, 'rejected', 'sold-out', position)
    else if ((balances[buyer] as number) < price * input.quantity) record.set(index, 'rejected', 'insufficient-funds', position)
    else {
      left[sku]! -= input.quantity
      balances[buyer]! -= price * input.quantity
      record.set(index, 'committed', null, position)
      insert.run(orderId(index), input.sku, input.buyer, input.quantity, price, position)
    }
  }
  for (const [sku, item] of plan.items.entries())
    stock.prepare('insert into stock values (?, ?, ?)').run(item.sku, item.price, left[sku] as number)
  for (const [buyer, row] of plan.wallets.entries())
    wallet.prepare('insert into wallet values (?, ?)').run(row.buyer, balances[buyer] as number)
  for (const database of [stock, orders, wallet]) {
    database.exec('commit')
    database.close()
  }
})

afterEach(() => rmSync(folder, { recursive: true, force: true }))

function open(name: string): DatabaseSync {
  return new DatabaseSync(join(folder, `${name}.sqlite`))
}

function change(name: string, text: string): void {
  const database = open(name)
  database.exec('pragma synchronous = off')
  database.exec(text)
  database.close()
}

async function verdict(more: Partial<SaleEvidence> = {}): Promise<Verdict> {
  return verifySale({
    plan,
    record,
    state: await readSale(async (database, text) => querySqliteFile(folder, database, text)),
    outcomes: { checked: 400, missing: [], different: [] },
    inDoubt: null,
    repeats: { sent: 40, different: 0 },
    restart: null,
    ...more,
  })
}

function broken(found: Verdict): string[] {
  return found.checks.filter((check) => !check.ok).map((check) => check.name)
}

function indexOf(kind: string, code: string | null = null): number {
  for (let index = plan.orders - 1; index >= 0; index--) if (record.kindOf(index) === kind && record.codeOf(index) === code) return index
  throw new Error(`the sale has no ${kind} order`)
}

describe('the verification of a flash sale', () => {
  it('passes for a correct sale that contains every kind of response', async () => {
    const found = await verdict()
    expect(broken(found)).toEqual([])
    expect(found.ok).toBe(true)
    expect(found.accepted).toBeGreaterThan(100)
    expect(indexOf('rejected', 'sold-out')).toBeGreaterThan(0)
    expect(indexOf('rejected', 'insufficient-funds')).toBeGreaterThan(0)
    const lines = formatTable(found.checks.map((check) => ['✓', check.name, check.found]))
    expect(lines.filter((line) => widthOf(line) > 80)).toEqual([])
    expect(found.accepted + found.rejected).toBe(plan.orders)
  })

  it('detects an order row that no client was notified of', async () => {
    change('orders', `insert into orders (id, sku, buyer, quantity, price, position) values ('stray', 'sku-1', 'buyer-1', 1, 100, 9999)`)
    const found = await verdict()
    expect(found.unexpected).toBe(1)
    expect(broken(found)).toEqual(
      expect.arrayContaining(['stock conserved', 'money conserved', 'nothing half-written', 'no other order found']),
    )
  })

  it('detects an order that was rejected but still written', async () => {
    const index = indexOf('rejected', 'sold-out')
    change(
      'orders',
      `insert into orders (id, sku, buyer, quantity, price, position) values ('${orderId(index)}', 'sku-1', 'buyer-1', 1, 100, 9999)`,
    )
    expect((await verdict()).unexpected).toBe(1)
  })

  it('detects an order that failed but was still written', async () => {
    record.set(indexOf('committed'), 'failed', 'handler-failed', null)
    expect((await verdict()).unexpected).toBe(1)
  })

  it('detects an accepted order that is missing from the databases', async () => {
    const id = orderId(indexOf('committed'))
    change('orders', `delete from orders where id = '${id}'`)
    const found = await verdict()
    expect(found.lost).toBe(1)
    expect(found.checks.find((check) => check.name === 'each accepted order found')?.examples).toEqual([id])
  })

  it('detects an accepted order whose row contains different values', async () => {
    const id = orderId(indexOf('committed'))
    for (const set of ['quantity = quantity + 1', `buyer = 'buyer-x'`, 'price = price + 1', 'position = position + 10000']) {
      change('orders', `create table kept as select * from orders where id = '${id}'; update orders set ${set} where id = '${id}'`)
      expect((await verdict()).lost, set).toBe(1)
      change('orders', `delete from orders where id = '${id}'; insert into orders select * from kept; drop table kept`)
    }
    expect((await verdict()).ok).toBe(true)
  })

  it('detects an id that was applied twice, even if the stock and the wallet are consistent', async () => {
    const index = indexOf('committed')
    const { sku, buyer, quantity } = orderInput(plan, index)
    change(
      'orders',
      `insert into orders (id, sku, buyer, quantity, price, position) select id, sku, buyer, quantity, price, position + 10000 from orders where id = '${orderId(index)}'`,
    )
    change('stock', `update stock set remaining = remaining - ${quantity} where sku = '${sku}'`)
    change(
      'wallet',
      `update wallet set balance = balance - ${quantity} * ${plan.items[plan.skuOf[index] as number]?.price} where buyer = '${buyer}'`,
    )
    const found = await verdict()
    expect(found.duplicated).toBe(1)
    expect(found.halfWritten).toBe(0)
    expect(broken(found)).toContain('each id once')
  })

  it('detects an order whose wallet change is missing', async () => {
    const index = indexOf('committed')
    const { buyer, quantity } = orderInput(plan, index)
    change(
      'wallet',
      `update wallet set balance = balance + ${quantity} * ${plan.items[plan.skuOf[index] as number]?.price} where buyer = '${buyer}'`,
    )
    const found = await verdict()
    expect(found.halfWritten).toBe(1)
    expect(broken(found)).toEqual(expect.arrayContaining(['money conserved', 'nothing half-written']))
  })

  it('detects an order whose stock change is missing', async () => {
    change('stock', `update stock set remaining = remaining + 1 where sku = 'sku-2'`)
    const found = await verdict()
    expect(found.halfWritten).toBe(1)
    expect(broken(found)).toEqual(expect.arrayContaining(['stock conserved', 'nothing half-written']))
  })

  it('detects two half-written orders that cancel out in the totals', async () => {
    change(
      'wallet',
      `update wallet set balance = balance + 1 where buyer = 'buyer-1'; update wallet set balance = balance - 1 where buyer = 'buyer-2'`,
    )
    const found = await verdict()
    expect(broken(found)).toEqual(['nothing half-written'])
    expect(found.halfWritten).toBe(2)
  })

  it('detects a missing SKU or wallet', async () => {
    change('wallet', `delete from wallet where buyer = 'buyer-3'`)
    expect((await verdict()).halfWritten).toBe(1)
    change('stock', `delete from stock where sku = 'sku-3'`)
    expect((await verdict()).halfWritten).toBe(2)
  })

  it('detects that more units were sold than were in stock', async () => {
    change('orders', `update orders set quantity = quantity + 1000 where number = 1`)
    change('stock', `update stock set remaining = remaining - 1000 where sku = (select 'sku-' || ${(plan.skuOf[0] as number) + 1})`)
    const found = await verdict()
    expect(found.oversold).toBeGreaterThan(0)
    expect(broken(found)).toEqual(expect.arrayContaining(['nothing oversold', 'nothing below zero']))
  })

  it('detects a negative balance', async () => {
    change('wallet', `update wallet set balance = -1 where buyer = 'buyer-1'`)
    expect(broken(await verdict())).toContain('nothing below zero')
  })

  it('detects rows of a SKU that were written out of order', async () => {
    change(
      'orders',
      `create temporary table pair as select number, position from orders where sku = 'sku-1' order by number limit 2;
      update orders set position = (select sum(position) from pair) - position where number in (select number from pair)`,
    )
    const found = await verdict()
    expect(found.disordered).toBeGreaterThan(0)
    expect(broken(found)).toContain('order per key kept')
  })

  it('detects an order that was applied before another order, although it was sent after that order had completed', async () => {
    const hot = [...plan.skuOf.keys()].filter((index) => plan.skuOf[index] === 0 && record.kindOf(index) === 'rejected')
    const [first, second] = [hot.at(-2) as number, hot.at(-1) as number]
    record.set(first, 'rejected', 'sold-out', (record.positionOf[second] as number) + 0.5)
    expect(record.completedAt[first]).toBeLessThan(record.sentAt[second] as number)
    expect(broken(await verdict())).toEqual(['order per key kept'])
  })

  it('detects an order that was rejected as sold out while there was stock', async () => {
    const index = indexOf('rejected', 'insufficient-funds')
    record.set(index, 'rejected', 'sold-out', record.positionOf[index] as number)
    expect((await verdict()).wronglyRejected).toBe(1)
  })

  it('detects an order that was rejected for insufficient funds while the buyer had enough money', async () => {
    const index = indexOf('rejected', 'insufficient-funds')
    const { buyer } = orderInput(plan, index)
    change('wallet', `update wallet set balance = 1000000000 where buyer = '${buyer}'`)
    expect((await verdict()).wronglyRejected).toBeGreaterThan(0)
  })

  it('detects an order that was rejected for insufficient funds when it should have been rejected as sold out', async () => {
    const index = indexOf('rejected', 'sold-out')
    change('wallet', `update wallet set balance = 0 where buyer = '${orderInput(plan, index).buyer}'`)
    expect((await verdict()).wronglyRejected).toBe(0)
    record.set(index, 'rejected', 'insufficient-funds', record.positionOf[index] as number)
    expect((await verdict()).wronglyRejected).toBe(1)
  })

  it('detects a rejection with an unexpected code', async () => {
    const index = indexOf('rejected', 'sold-out')
    record.set(index, 'rejected', 'unknown-sku', record.positionOf[index] as number)
    expect((await verdict()).wronglyRejected).toBe(1)
  })

  it('detects an order that has no outcome, whatever the reason', async () => {
    const index = indexOf('rejected', 'sold-out')
    for (const kind of ['failed', 'pending', 'problem', 'transport'] as const) {
      record.set(index, kind, 'x', null)
      expect(broken(await verdict()), kind).toEqual(['every order got an outcome'])
    }
  })

  it('allows a row for an order whose response never arrived', async () => {
    record.set(indexOf('committed'), 'transport', 'ECONNRESET', null)
    expect((await verdict()).unexpected).toBe(0)
  })

  it('detects missing or changed outcomes, and repeated requests that got a different response', async () => {
    const missing = await verdict({ outcomes: { checked: 400, missing: ['order-1'], different: [] } })
    expect(missing.lost).toBe(1)
    expect(broken(missing)).toEqual(['each outcome kept'])
    expect(broken(await verdict({ outcomes: { checked: 400, missing: [], different: ['order-1'] } }))).toEqual(['each outcome kept'])
    expect(broken(await verdict({ repeats: { sent: 40, different: 1 } }))).toEqual(['repeats answered alike'])
    expect(broken(await verdict({ inDoubt: 1 }))).toEqual(['nothing left in doubt'])
    expect(broken(await verdict({ inDoubt: 0 }))).toEqual([])
  })

  it('detects a request that failed while nodes were restarted', async () => {
    expect(broken(await verdict({ restart: { restarted: 3, failures: [] } }))).toEqual([])
    expect(broken(await verdict({ restart: { restarted: 3, failures: ['stopping'] } }))).toEqual(['no request failed in a restart'])
  })
})
