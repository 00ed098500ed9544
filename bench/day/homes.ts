/**
 * Creates home databases for the shop app that store a given number of command ids. Filling a database takes minutes,
 * so each database is created once and reused by several comparisons.
 */
import { randomUUID } from 'node:crypto'
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import pg from 'pg'
import type { Server } from '../../test/support/dev-servers/servers.ts'
import { defineShop } from '../embedded/shop.ts'
import type { BenchContext } from '../harness.ts'
import { fillShop, newPostgres } from '../servers/database.ts'
import { closing, fill, homeAt, type Place } from './fill.ts'

/** The fraction of the ids that a `--quick` run uses. */
const quickShare = 1 / 500

export const idsOf = (ids: number, { quick }: Pick<BenchContext, 'quick'>): number => (quick ? ids * quickShare : ids)

let folder: string | null = null

function newDataDir(): string {
  if (folder === null) {
    const parent = fileURLToPath(new URL('../../.cache/bench', import.meta.url))
    mkdirSync(parent, { recursive: true })
    const made = mkdtempSync(join(parent, 'day-homes-'))
    process.once('exit', () => rmSync(made, { recursive: true, force: true }))
    folder = made
  }
  return mkdtempSync(join(folder, 'home-'))
}

async function filled(place: Place, ids: number, perBatch: number): Promise<void> {
  if (ids > 0) console.error(`filling a home with ${ids.toLocaleString('en-US')} ids …`)
  const home = await homeAt(place)
  await closing(
    fill(home, home.firstPosition - 1, ids, perBatch, () => randomUUID()),
    () => home.close(),
  )
}

function memoized<T>(make: (ids: number) => Promise<T>): (ids: number) => Promise<T> {
  const made = new Map<number, Promise<T>>()
  return (ids) => made.get(ids) ?? (made.set(ids, make(ids)).get(ids) as Promise<T>)
}

export const fileWith = memoized(async (ids): Promise<Place> => {
  const place = { dataDir: newDataDir() }
  const { app, fill: stock } = defineShop(place)
  await app.start()
  await closing(app.submit(stock, {}), () => app.stop())
  // Use batches of 4,096 ids, because a stored page of ids has this size when real batches are small.
  await filled(place, ids, 4_096)
  return place
})

let server: Promise<Server> | null = null

/**
 * Returns a PostgreSQL home database that stores the given number of ids. All these databases are on one server, so
 * that they share its write-ahead log and its cache.
 */
export const serverWith = memoized(async (ids): Promise<Place & { readonly url: string }> => {
  server ??= newPostgres()
  const { url: first } = await server
  const place = { dataDir: newDataDir(), url: new URL(`/ids_${ids}`, first).href }
  await queryValue(first, `create database ids_${ids}`)
  await fillShop(place.url)
  await filled(place, ids, 8_192)
  // Do the work that autovacuum would have done over a day. Otherwise autovacuum would run while another contender is being measured.
  await queryValue(place.url, 'vacuum (freeze, analyze)')
  return place
})

export async function stopServer(): Promise<void> {
  const started = server
  server = null
  await (await started)?.stop()
}

/** Runs a SQL statement, and returns the first column of its first row. */
export async function queryValue(url: string, text: string): Promise<unknown> {
  const client = new pg.Client(url)
  await client.connect()
  const { rows } = await closing(client.query({ text, rowMode: 'array' }), () => client.end())
  return rows[0]?.[0]
}
