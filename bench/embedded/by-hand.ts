/**
 * The baseline that a user would write without Headrace: either one transaction per order, or a loop over batches. It
 * uses the same SQLite driver, and one file with synchronous=FULL. A primary key rejects duplicate ids.
 */
import path from 'node:path'
import { DatabaseSync } from '@photostructure/sqlite'
import { accounts, buyerOf, buyers, plenty, price, schemas } from './shop.ts'

export interface Order {
  readonly id: string
  readonly sku: string
  readonly buyer: string
  readonly quantity: number
}

export function openByHand(directory: string) {
  const database = new DatabaseSync(path.join(directory, 'by-hand.sqlite'))
  database.exec('pragma journal_mode = wal; pragma synchronous = full; pragma cache_size = -65536')
  database.exec(
    `${Object.values(schemas).join('\n')} create table outcome (id text primary key not null, body text not null) without rowid`,
  )
  const atOnce = (work: () => void): void => {
    database.exec('begin immediate')
    work()
    database.exec('commit')
  }
  atOnce(() => {
    database.prepare('insert into stock values (?, ?)').run('hot', plenty)
    const wallet = database.prepare('insert into wallet values (?, ?)')
    for (let index = 0; index < buyers; index++) wallet.run(buyerOf(index), plenty)
    const account = database.prepare('insert into account values (?, ?)')
    for (let number = 0; number < accounts; number++) account.run(number, plenty)
  })

  const readStock = database.prepare('select remaining from stock where sku = ?')
  const writeStock = database.prepare('update stock set remaining = ? where sku = ?')
  const readWallet = database.prepare('select balance from wallet where buyer = ?')
  const writeWallet = database.prepare('update wallet set balance = ? where buyer = ?')
  const readAccount = database.prepare('select balance from account where number = ?')
  const writeAccount = database.prepare('update account set balance = ? where number = ?')
  const writeOrder = database.prepare('insert into orders (id, sku, buyer, quantity) values (?, ?, ?, ?)')
  const writeOutcome = database.prepare('insert into outcome values (?, ?)')
  const decided = (id: string, command: string, result: object): string => {
    const body = JSON.stringify({ id, command, status: 'committed', result })
    writeOutcome.run(id, body)
    return body
  }

  return {
    /** Applies a batch of orders in one transaction, as carefully written application code would. */
    apply(batch: readonly Order[]): string[] {
      const bodies: string[] = []
      atOnce(() => {
        const items = new Map<string, number>()
        const wallets = new Map<string, number>()
        for (const { id, sku, buyer, quantity } of batch) {
          const remaining = items.get(sku) ?? (readStock.get(sku) as { remaining: number }).remaining
          const balance = wallets.get(buyer) ?? (readWallet.get(buyer) as { balance: number }).balance
          if (remaining < quantity || balance < quantity * price) throw new Error('the floor expects plenty')
          items.set(sku, remaining - quantity)
          wallets.set(buyer, balance - quantity * price)
          writeOrder.run(id, sku, buyer, quantity)
          bodies.push(decided(id, 'order.buy', { order: id }))
        }
        for (const [sku, remaining] of items) writeStock.run(remaining, sku)
        for (const [buyer, balance] of wallets) writeWallet.run(balance, buyer)
      })
      return bodies
    },
    transfer({
      id,
      from,
      to,
      amount,
    }: {
      readonly id: string
      readonly from: number
      readonly to: number
      readonly amount: number
    }): string {
      let body = ''
      atOnce(() => {
        const { balance } = readAccount.get(from) as { balance: number }
        if (balance < amount) throw new Error('the floor expects plenty')
        writeAccount.run(balance - amount, from)
        writeAccount.run((readAccount.get(to) as { balance: number }).balance + amount, to)
        body = decided(id, 'money.transfer', {})
      })
      return body
    },
    close: () => database.close(),
  }
}
