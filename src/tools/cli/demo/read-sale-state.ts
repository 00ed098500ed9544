/**
 * Reads the three databases of the flash sale with plain SQL, bypassing Headrace. SQLite files are opened directly, and
 * servers are queried through their client libraries.
 */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { postgresSettings } from '../../../connections/postgres/url.ts'
import { loadDriver } from '../../../connections/mysql/driver.ts'
import { mysqlTarget } from '../../../connections/mysql/url.ts'

export interface OrderRow {
  /** A sequence number that reflects the order in which the rows were written. */
  readonly number: number
  readonly id: string
  readonly sku: string
  readonly buyer: string
  readonly quantity: number
  readonly price: number
  readonly position: number
}

export interface SaleState {
  readonly items: ReadonlyMap<string, { readonly price: number; readonly remaining: number }>
  readonly wallets: ReadonlyMap<string, { readonly balance: number }>
  /** The rows of the orders table, in the sequence in which they were written. */
  readonly orders: readonly OrderRow[]
}

/** The names of the sale's databases, in the order in which the app declares them. */
export type SaleDatabase = 'stock' | 'orders' | 'wallet'

export type ReadRows = <Row>(database: SaleDatabase, sql: string) => Promise<Row[]>

const busyTimeoutMs = 5_000

export async function readSale(read: ReadRows): Promise<SaleState> {
  const items = await read<{ sku: string; price: number; remaining: number }>('stock', 'select sku, price, remaining from stock')
  const wallets = await read<{ buyer: string; balance: number }>('wallet', 'select buyer, balance from wallet')
  const orders = await read<OrderRow>('orders', 'select number, id, sku, buyer, quantity, price, position from orders order by number')
  return {
    items: new Map(items.map((item) => [item.sku, item])),
    wallets: new Map(wallets.map((wallet) => [wallet.buyer, wallet])),
    orders,
  }
}

export function querySqliteFile<Row>(dataDir: string, name: SaleDatabase, sql: string): Row[] {
  const file = join(dataDir, `${name}.sqlite`)
  if (!existsSync(file)) throw new Error(`there is no database ${file}`)
  const database = new DatabaseSync(file, { readOnly: true })
  try {
    database.exec(`pragma busy_timeout = ${busyTimeoutMs}`)
    return database.prepare(sql).all() as Row[]
  } finally {
    database.close()
  }
}

export async function queryServer<Row>(url: string, sql: string): Promise<Row[]> {
  if (url.startsWith('postgres')) {
    const { default: pg } = await import('pg')
    const client = new pg.Client({ ...postgresSettings('PostgreSQL', url)(), connectionTimeoutMillis: busyTimeoutMs })
    await client.connect()
    try {
      return parseIntegerColumns((await client.query(sql)).rows as Record<string, unknown>[]) as Row[]
    } finally {
      await client.end()
    }
  }
  const driver = await loadDriver()
  const client = await driver.createConnection({ ...mysqlTarget('MySQL', url).options(driver), connectTimeout: busyTimeoutMs })
  try {
    return parseIntegerColumns((await client.query(sql))[0] as Record<string, unknown>[]) as Row[]
  } finally {
    await client.end()
  }
}

/** The drivers return 64-bit integers as strings, but the sale's values all fit in a JavaScript number. */
function parseIntegerColumns(rows: readonly Record<string, unknown>[]): Record<string, unknown>[] {
  const integerColumns = new Set(['number', 'quantity', 'price', 'position', 'remaining', 'balance', 'n'])
  return rows.map((row) =>
    Object.fromEntries(Object.entries(row).map(([column, value]) => [column, integerColumns.has(column) ? Number(value) : value])),
  )
}
