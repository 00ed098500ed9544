/**
 * The baseline across PostgreSQL and MariaDB. The two databases work in parallel wherever that is safe. It commits in one
 * of two ways:
 *
 *   two phases      Both databases prepare, the decision is written to PostgreSQL, and both databases commit.
 *   last resource   Only MariaDB prepares, and the commit in PostgreSQL is the decision. Headrace commits a batch this way.
 *
 * No order of a benchmark is rejected, and an error ends the benchmark. So nothing is ever rolled back.
 */
import { createPool, type PoolConnection, type ResultSetHeader } from 'mysql2/promise'
import type pg from 'pg'
import { type Baseline, decide, keysOf, type Order, type Wallet } from './contract.ts'
import { connectionsMax, executeOn, insertOrder, lockItems, openPool, saveOrders, takeStock } from './postgres.ts'
import { accept, type Outcome } from './serve.ts'

export interface Branches {
  readonly gid: string
  readonly shop: pg.PoolClient
  readonly bank: PoolConnection
}

/** Commits both branches. Each branch goes on as soon as its own last statement has ended. */
type Commit = (branches: Branches, lastInShop: Promise<unknown>, lastInBank?: Promise<unknown>) => Promise<void>

async function prepareBank({ gid, bank }: Branches, last?: Promise<unknown>): Promise<void> {
  await last
  await bank.query(`xa end '${gid}'`)
  await bank.query(`xa prepare '${gid}'`)
}

export const commitInTwoPhases: Commit = async (branches, lastInShop, lastInBank) => {
  const { gid, shop, bank } = branches
  await Promise.all([prepareBank(branches, lastInBank), lastInShop.then(() => shop.query(`prepare transaction '${gid}'`))])
  await shop.query({ name: 'decide', text: 'insert into decision values ($1)', values: [gid] })
  await Promise.all([shop.query(`commit prepared '${gid}'`), bank.query(`xa commit '${gid}'`)])
}

const commitWithLastResource: Commit = async (branches, lastInShop, lastInBank) => {
  await Promise.all([prepareBank(branches, lastInBank), lastInShop])
  await branches.shop.query('commit')
  await branches.bank.query(`xa commit '${branches.gid}'`)
}

let transactions = 0

/** Opens a pool for each database. `withBranches` lends a connection of each, on which no transaction has begun. */
export async function openPools(shopUrl: string, bankUrl: string, pipeline = false) {
  const [shops, banks] = [openPool(shopUrl, pipeline), createPool({ uri: bankUrl, connectionLimit: connectionsMax })]
  await shops.query('create table if not exists decision (gid text primary key)')
  return {
    async withBranches<Result>(work: (branches: Branches) => Promise<Result>): Promise<Result> {
      const [shop, bank] = [await shops.connect(), await banks.getConnection()]
      try {
        return await work({ gid: `${process.pid}_${transactions++}`, shop, bank })
      } finally {
        shop.release()
        bank.release()
      }
    },
    close: () => Promise.all([shops.end(), banks.end()]),
  }
}

/** The wallet is locked before the product and not in parallel, because neither server could detect a deadlock that spans both. */
async function applyOrder(branches: Branches, order: Order, commit: Commit): Promise<Outcome> {
  const { gid, shop, bank } = branches
  const execute = executeOn(shop)
  const [total] = await Promise.all([shop.query('begin').then(() => insertOrder(execute, order)), bank.query(`xa start '${gid}'`)])
  const debit = 'update wallet set balance = balance - ? where buyer = ? and balance >= ?'
  const [{ affectedRows }] = await bank.execute<ResultSetHeader>(debit, [total, order.buyer, total])
  if (affectedRows === 0) throw new Error('The wallet was not debited.')
  const taking = takeStock(execute, order).then((isTaken) => {
    if (!isTaken) throw new Error('The product is sold out.')
  })
  await commit(branches, taking)
  return accept({ total })
}

async function applyBatch(branches: Branches, orders: readonly Order[]): Promise<void> {
  const { gid, shop, bank } = branches
  const execute = executeOn(shop)
  const { skus, buyers } = keysOf(orders)
  const [items, [wallets]] = await Promise.all([
    shop.query('begin').then(() => lockItems(execute, skus)),
    bank.query(`xa start '${gid}'`).then(() => bank.query('select * from wallet where buyer in (?) order by buyer for update', [buyers])),
  ])
  const decided = decide(orders, items, wallets as Wallet[])
  const saveWallets = 'insert into wallet values ? on duplicate key update balance = values(balance)'
  await commitInTwoPhases(branches, saveOrders(execute, orders, decided), bank.query(saveWallets, [[...decided.balances]]))
}

export async function openTwoDatabases(shopUrl: string, bankUrl: string): Promise<Baseline> {
  const pools = await openPools(shopUrl, bankUrl)
  const pipelined = await openPools(shopUrl, bankUrl, true)
  return {
    order: (order) => pools.withBranches((branches) => applyOrder(branches, order, commitInTwoPhases)),
    lastResource: (order) => pools.withBranches((branches) => applyOrder(branches, order, commitWithLastResource)),
    batch: (orders) => pipelined.withBranches((branches) => applyBatch(branches, orders)),
    close: () => Promise.all([pools.close(), pipelined.close()]),
  }
}
