/** Chooses the baseline for the databases of a store. */
import type { ShopSettings } from '../shop/shop.ts'
import type { Baseline } from './contract.ts'
import { openPostgres } from './postgres.ts'
import { openSqlite } from './sqlite.ts'
import { openTwoDatabases } from './two-databases.ts'

export async function openBaseline({ BENCH_URL: url, BENCH_BANK_URL: bankUrl, BENCH_DATA: directory }: ShopSettings): Promise<Baseline> {
  if (url === undefined) return openSqlite(directory as string)
  return bankUrl === undefined ? openPostgres(url) : openTwoDatabases(url, bankUrl)
}
