/**
 * Reads the state that home has stored, in a SQLite file or in PostgreSQL. The helpers use plain SQL, so they do not
 * depend on the code under test.
 */
import { copyFileSync, existsSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { type Mark, readServer } from './servers.ts'
import { type DatabaseName, databaseNames, type Places } from './world.ts'

/**
 * Returns the name of the home database, which is the first database that is a SQLite file. If all databases are on
 * servers, home is a separate file named 'home'.
 */
export function homeOf(places: Places = {}): DatabaseName | 'home' {
  return databaseNames.find((name) => places[name] === undefined) ?? 'home'
}

/**
 * Runs a query on a copy of a SQLite file in the data directory, including its write-ahead log. Opening the original
 * file could change the state that is being tested.
 */
export function readRows<Row>(dataDir: string, name: string, sql: string): Row[] {
  const folder = mkdtempSync(join(tmpdir(), 'headrace-verdict-'))
  const [file, copy] = [join(dataDir, `${name}.sqlite`), join(folder, 'copy.sqlite')]
  try {
    copyFileSync(file, copy)
    if (existsSync(`${file}-wal`)) copyFileSync(`${file}-wal`, `${copy}-wal`)
    const database = new DatabaseSync(copy)
    try {
      return database.prepare(sql).all() as Row[]
    } finally {
      database.close()
    }
  } finally {
    rmSync(folder, { recursive: true, force: true })
  }
}

/**
 * Returns the marker row of a SQLite file, which records the file's home, epoch and last batch. Returns null if no
 * startup has written that row yet.
 */
export function markOf(dataDir: string, name: string): Mark | null {
  if (!existsSync(join(dataDir, `${name}.sqlite`)) || !hasTable(dataDir, name, 'headrace_home')) return null
  return readRows<Mark>(dataDir, name, 'select home, epoch, batch from headrace_home')[0] ?? null
}

/** Returns the URL of home if all databases share one PostgreSQL database. Otherwise home is a SQLite file, and the result is null. */
export function serverHome(places: Places = {}): string | null {
  const urls = new Set(databaseNames.map((name) => places[name]))
  const [url] = urls
  return urls.size === 1 && url?.startsWith('postgres:') === true ? url : null
}

/** Returns the epoch of the most recent startup, or 0 if no startup has recorded an epoch yet. */
export async function epochOf(dataDir: string, places: Places = {}): Promise<number> {
  const url = serverHome(places)
  if (url === null) return markOf(dataDir, homeOf(places))?.epoch ?? 0
  const [row] = await readServer<{ epoch: string }>(url, 'select epoch from headrace.headrace_home')
  return Number(row?.epoch ?? 0)
}

export interface OutcomeRow {
  readonly id: string
  readonly status: string
  readonly body: string
}

/**
 * Returns the outcomes stored in home. In SQLite, one row holds several outcomes, each as
 * `[id, status, digest, body, …]`. An entry with only an id means that the outcome was deleted.
 */
export async function outcomesIn(dataDir: string, places: Places = {}): Promise<OutcomeRow[]> {
  const url = serverHome(places)
  if (url !== null)
    return readServer(
      url,
      [3, 4, 5, 6, 7].map((table) => `select id, status, body from headrace.headrace_outcome_${table}`).join(' union all '),
    )
  const home = homeOf(places)
  if (!hasTable(dataDir, home, 'headrace_outcome')) return []
  const found = new Map<string, OutcomeRow[]>()
  for (const { outcomes } of readRows<{ outcomes: string }>(dataDir, home, 'select outcomes from headrace_outcome order by n'))
    for (const [id, status, , body] of JSON.parse(outcomes) as [string, string?, string?, string?][]) {
      if (status === undefined || body === undefined) found.delete(id)
      else found.set(id, [...(found.get(id) ?? []), { id, status, body }])
    }
  return [...found.values()].flat()
}

/** Returns the commands that are stored in home and have no outcome yet. */
export async function waitingIn(dataDir: string, places: Places = {}): Promise<{ readonly id: string; readonly parked: number }[]> {
  const url = serverHome(places)
  if (url !== null) return readServer(url, 'select id, parked::int as parked from headrace.headrace_command')
  const home = homeOf(places)
  return hasTable(dataDir, home, 'headrace_command')
    ? readRows(dataDir, home, "select entry ->> 'id' as id, parked from headrace_command")
    : []
}

function hasTable(dataDir: string, name: string, table: string): boolean {
  if (!existsSync(join(dataDir, `${name}.sqlite`))) return false
  return readRows(dataDir, name, `select 1 from sqlite_master where name = '${table}'`).length > 0
}
