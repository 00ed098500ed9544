/**
 * Creates the shop's databases on two private servers with default durability: the stock and the orders in PostgreSQL,
 * and the wallets in MariaDB. A relay adds a millisecond to each round trip to either server.
 */
import { mysql } from 'headrace/mysql'
import { postgres } from 'headrace/postgres'
import { createConnection, type RowDataPacket } from 'mysql2/promise'
import { startMariadb } from '../../test/support/dev-servers/servers.ts'
import { distantPostgres, startRelay, withClient } from '../distance/postgres.ts'
import { requirePrograms } from '../distance/settings.ts'
import { type BenchContext, shared } from '../harness.ts'

export const shopApp = new URL('./shop-app.ts', import.meta.url)
export const buyers = 100_000
const products = 10_000
const initialAmount = 1_000_000_000

// wrk orders the products s1, s2 and so on, and `orderDuring` orders the product 'hot'.
const shopSql = `
  create table stock (sku text primary key, price integer not null, remaining bigint not null);
  create table orders (id text primary key, sku text not null, buyer text not null, quantity integer not null, price integer not null);
  create table decision (gid text primary key);
  insert into stock select 's' || n, 5, ${initialAmount} from generate_series(1, ${products}) as n;
  insert into stock values ('hot', 5, ${initialAmount})`

const shopSumsSql = `
  select count(*) as commands, coalesce(sum(quantity * price), 0) as total,
    (select sum(${initialAmount} - remaining) from stock) - coalesce(sum(quantity), 0) as stock_difference,
    (select count(*) from pg_prepared_xacts) as prepared_in_postgres
  from orders`

async function queryMariadb(url: string, text: string, values: unknown[] = []): Promise<RowDataPacket[]> {
  const connection = await createConnection(url)
  try {
    return (await connection.query<RowDataPacket[]>(text, values))[0]
  } finally {
    await connection.end()
  }
}

const distantMariadb = shared(async () => {
  const server = await startMariadb({ settings: { innodb_buffer_pool_size: '256M' } })
  const relay = await startRelay(server).catch(async (error: unknown) => {
    await server.stop()
    throw error
  })
  let databases = 0
  return {
    async createBank() {
      const name = `bench_${databases++}`
      const [directUrl, relayedUrl] = [server.url.replace(/[^/]+$/, name), relay.url.replace(/[^/]+$/, name)]
      const wallets = Array.from({ length: buyers + 1 }, (_, index) => [`b${index}`, initialAmount])
      await queryMariadb(server.url, `create database ${name} collate utf8mb4_bin`)
      await queryMariadb(directUrl, 'create table wallet (buyer varchar(64) primary key, balance bigint not null)')
      await queryMariadb(directUrl, 'insert into wallet values ?', [wallets])
      return { directUrl, relayedUrl }
    },
    async close() {
      await relay.stop()
      await server.stop()
    },
  }
})

export interface DistantShop {
  /** The environment variables with the URLs that go through the relays. */
  readonly environment: Readonly<Record<string, string>>
  /** Returns the ids of the branches that are prepared in MariaDB. */
  listPrepared(): Promise<string[]>
  /** Returns the number of orders as `commands`, and differences that must be zero, for `verify`. */
  readSums(): Promise<Readonly<Record<string, unknown>>>
}

/**
 * Creates the databases, and calls `start` to start the servers that use them. Closing the result also stops the
 * database servers, unless another shop still uses them.
 */
export async function onDistantShop<Started extends { close(): Promise<void> }>(
  context: BenchContext,
  start: (shop: DistantShop) => Promise<Started>,
): Promise<Started> {
  requirePrograms()
  const leave = (): Promise<unknown> => Promise.allSettled([distantPostgres.leave(), distantMariadb.leave()])
  try {
    const [postgresServer, mariadbServer] = await Promise.all([distantPostgres.enter(context), distantMariadb.enter(context)])
    const [shop, bank] = await Promise.all([postgresServer.createDatabase(shopSql), mariadbServer.createBank()])
    for (const handle of [postgres('shop', { url: shop.directUrl }), mysql('bank', { url: bank.directUrl })]) {
      const connection = await handle.connect()
      await connection.migrate()
      await connection.close()
    }
    const listPrepared = async () => (await queryMariadb(bank.directUrl, 'xa recover')).map(({ data }) => String(data))
    const started = await start({
      environment: { BENCH_URL: shop.relayedUrl, BENCH_BANK_URL: bank.relayedUrl },
      listPrepared,
      async readSums() {
        const { total, ...sums } = await withClient(shop.directUrl, async (client) => (await client.query(shopSumsSql)).rows[0])
        const [wallets] = await queryMariadb(bank.directUrl, `select sum(${initialAmount} - balance) as spent from wallet`)
        return { ...sums, wallet_difference: Number(wallets?.spent) - Number(total), prepared_in_mariadb: (await listPrepared()).length }
      },
    })
    const close = async (): Promise<void> => {
      await started.close()
      await leave()
    }
    return { ...started, close }
  } catch (error) {
    await leave()
    throw error
  }
}
