/**
 * Single transactions, through Headrace's coordinator and with the plain drivers. No app runs, and the servers are on
 * loopback, so that a round trip hides none of the coordinator's cost.
 *
 * A *transfer* updates one row and inserts one row in each of its databases. Twenty callers run transfers, and never touch
 * the same rows. After each turn, each database must contain exactly the transfers.
 */
import { randomUUID } from 'node:crypto'
import { mysql } from 'headrace/mysql'
import { postgres } from 'headrace/postgres'
import { createCoordinator } from 'headrace/transaction'
import { createPool, type PoolConnection } from 'mysql2/promise'
import type pg from 'pg'
import { connectionsMax, openPool } from '../baselines/postgres.ts'
import { commitInTwoPhases, openPools } from '../baselines/two-databases.ts'
import { closedLoop } from '../driver/loops.ts'
import type { Contender, Context } from '../harness.ts'
import { type Database, mariadbAt, postgresAt } from '../servers/databases.ts'

interface Transfer {
  readonly id: string
  readonly account: number
}

const callers = 20
const accounts = 10_000
const setupSql = `
  create table account (id integer primary key, balance bigint not null);
  create table entry (id varchar(60) primary key, account integer not null, amount bigint not null);
  insert into account values ${Array.from({ length: accounts }, (_, id) => `(${id}, 0)`).join()}`

function transferring(databases: readonly Database[], apply: (transfer: Transfer) => Promise<unknown>): Contender {
  let applied = 0
  return async ({ quick }) => {
    const [count, run] = [quick ? 100 : 2_000, randomUUID().slice(0, 8)]
    const rate = await closedLoop(count, callers, (number, caller) =>
      apply({ id: `${run}_${number}`, account: ((number * callers) % accounts) + caller }),
    )
    applied += count
    for (const { query } of databases) {
      const [sums] = await query('select sum(balance) as balances, (select count(*) from entry) as entries from account')
      if (Object.values(sums ?? {}).some((sum) => Number(sum) !== applied))
        throw new Error(`A database does not agree with ${applied} transfers: ${JSON.stringify(sums)}`)
    }
    return rate
  }
}

async function coordinated(context: Context, ...databases: readonly Database[]): Promise<Contender> {
  const handles = databases.map(({ url }) => (url.startsWith('mysql') ? mysql('bank', { url }) : postgres('shop', { url })))
  const names = handles.map(({ name }) => name)
  const coordinator = await createCoordinator({
    deployment: `bench${randomUUID().slice(0, 7)}`,
    databases: handles,
    transactionsMax: callers,
  })
  context.defer(() => coordinator.close())
  return transferring(databases, ({ id, account }) =>
    coordinator.transaction({ databases: names }, (tx) =>
      Promise.all(
        names.map(async (name) => {
          await tx.database(name).addMany('account', 'id', [{ id: account, balance: 1 }])
          await tx.database(name).insertMany('entry', [{ id, account, amount: 1 }])
        }),
      ),
    ),
  )
}

async function writeInPostgres(client: pg.PoolClient, { id, account }: Transfer): Promise<void> {
  await client.query('begin')
  await client.query('update account set balance = balance + 1 where id = $1', [account])
  await client.query('insert into entry values ($1, $2, 1)', [id, account])
}

async function writeInMariadb(connection: PoolConnection, begin: string, { id, account }: Transfer): Promise<void> {
  await connection.query(begin)
  await connection.query('update account set balance = balance + 1 where id = ?', [account])
  await connection.query('insert into entry values (?, ?, 1)', [id, account])
}

function postgresByHand(context: Context, database: Database): Contender {
  const pool = openPool(database.url)
  context.defer(() => pool.end())
  return transferring([database], async (transfer) => {
    const client = await pool.connect()
    await writeInPostgres(client, transfer)
      .then(() => client.query('commit'))
      .finally(() => client.release())
  })
}

function mariadbByHand(context: Context, database: Database): Contender {
  const pool = createPool({ uri: database.url, connectionLimit: connectionsMax })
  context.defer(() => pool.end())
  return transferring([database], async (transfer) => {
    const connection = await pool.getConnection()
    await writeInMariadb(connection, 'start transaction', transfer)
      .then(() => connection.query('commit'))
      .finally(() => connection.release())
  })
}

async function bothByHand(context: Context, shop: Database, bank: Database): Promise<Contender> {
  const pools = await openPools(shop.url, bank.url)
  context.defer(() => pools.close())
  return transferring([shop, bank], (transfer) =>
    pools.withBranches((branches) =>
      commitInTwoPhases(
        branches,
        writeInPostgres(branches.shop, transfer),
        writeInMariadb(branches.bank, `xa start '${branches.gid}'`, transfer),
      ),
    ),
  )
}

export async function transfers(context: Context) {
  const servers = { shop: await postgresAt(context, 0), bank: await mariadbAt(context, 0) }
  const [shop, bank] = [() => servers.shop.createDatabase(setupSql), () => servers.bank.createDatabase(setupSql)]
  return {
    'postgres': await coordinated(context, await shop()),
    'postgres-by-hand': postgresByHand(context, await shop()),
    'mariadb': await coordinated(context, await bank()),
    'mariadb-by-hand': mariadbByHand(context, await bank()),
    'both': await coordinated(context, await shop(), await bank()),
    'both-by-hand': await bothByHand(context, await shop(), await bank()),
  }
}
