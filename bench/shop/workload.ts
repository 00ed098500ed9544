/** The shop's tables, its orders, and the totals that must match the acknowledged orders. No order of one unit is rejected. */
import type { Requests } from '../driver/wrk.ts'
import { createStore, type DatabaseServer, type Store, type Workload } from '../servers/databases.ts'
import type { OrderInput } from './input.ts'

export const productsMax = 10_000
export const price = 5
/** The initial stock of each product, and the initial balance of each wallet. */
export const initialAmount = 1_000_000_000
const buyers = 100_000

/** Random orders of one unit, for one of the first `products` products. */
export const ordersOf = (products: number, command = 'order.buy'): Requests => ({
  WORKLOAD: 'shop',
  COMMAND: command,
  PRODUCTS: products,
  BUYERS: buyers,
})

/** The same orders for loads other than wrk. The primes spread consecutive numbers over the tables. */
export const orderOf = (number: number, products = 1): OrderInput => ({
  sku: `s${1 + ((number * 7_919) % products)}`,
  buyer: `b${1 + ((number * 104_729) % buyers)}`,
  quantity: 1,
})

/** SQLite has no generate_series. */
const numbersUpTo = (count: number): string =>
  `with recursive numbers (n) as (select 1 union all select n + 1 from numbers where n < ${count})`

/** The SQL runs on PostgreSQL and on SQLite. */
export const shop: Workload = {
  app: new URL('./app.ts', import.meta.url),
  baseline: new URL('../baselines/shop-server.ts', import.meta.url),
  setupSql: `
    create table stock (sku text primary key not null, price integer not null, remaining bigint not null);
    create table wallet (buyer text primary key not null, balance bigint not null);
    create table orders (
      id text primary key not null, sku text not null, buyer text not null, quantity integer not null, price integer not null);
    ${numbersUpTo(productsMax)} insert into stock select 's' || n, ${price}, ${initialAmount} from numbers;
    ${numbersUpTo(buyers)} insert into wallet select 'b' || n, ${initialAmount} from numbers`,
  verificationSql: `
    select commands,
      (select sum(${initialAmount} - remaining) from stock) - units as stock_difference,
      (select sum(${initialAmount} - balance) from wallet) - total as wallet_difference
    from (select count(*) as commands, coalesce(sum(quantity), 0) as units, coalesce(sum(quantity * price), 0) as total from orders) as ordered`,
}

const bankSql = `
  create table wallet (buyer varchar(64) primary key, balance bigint not null);
  insert into wallet select concat('b', seq), ${initialAmount} from seq_1_to_${buyers}`

/** Creates a store with the stock and the orders in PostgreSQL, and the wallets in MariaDB. No transaction may stay prepared. */
export async function storeInBoth(postgres: DatabaseServer, mariadb: DatabaseServer): Promise<Store> {
  const [home, bank] = await Promise.all([postgres.createDatabase(shop.setupSql), mariadb.createDatabase(bankSql)])
  return createStore(shop, { BENCH_URL: home.url, BENCH_BANK_URL: bank.url }, home.query, async () => {
    const [sums] = await home.query(shop.verificationSql)
    const [wallets] = await bank.query(`select sum(${initialAmount} - balance) as spent from wallet`)
    const prepared = [...(await home.query('select from pg_prepared_xacts')), ...(await bank.query('xa recover'))]
    // The wallets in PostgreSQL are unused, so their difference is the amount that MariaDB must have debited.
    return { ...sums, wallet_difference: Number(sums?.['wallet_difference']) + Number(wallets?.['spent']), prepared: prepared.length }
  })
}
