/**
 * The benchmark's shop app, as a module for `headrace start`. BENCH_FILES sets the number of SQLite files (1 or 3).
 * BENCH_URL selects a PostgreSQL database instead.
 */
import { defineShop } from './shop.ts'

export default defineShop({ files: process.env['BENCH_FILES'] === '3' ? 3 : 1, url: process.env['BENCH_URL'] }).app
