/** What home remembers, read from its file or its database with SQL of our own; Headrace has no part in it. */
import { copyFileSync, existsSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from '@photostructure/sqlite'
import { type Mark, readServer } from './servers.ts'
import { type DatabaseName, databaseNames, type Places } from './world.ts'

/** The database that is home: the first that is a file; a file of its own when all are on servers. */
export function homeOf(places: Places = {}): DatabaseName | 'home' {
  return databaseNames.find((name) => places[name] === undefined) ?? 'home'
}

/**
 * Runs a query on a copy of a file of the data directory and of its log: a
 * reader on the files themselves would take part in what is tested.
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

/** The mark of a file; null when no start came so far. */
export function markOf(dataDir: string, name: string): Mark | null {
  if (!existsSync(join(dataDir, `${name}.sqlite`)) || !hasTable(dataDir, name, 'headrace_home')) return null
  return readRows<Mark>(dataDir, name, 'select home, epoch, batch from headrace_home')[0] ?? null
}

/** The url of the PostgreSQL database that is home: that of all databases. Null when home is a file. */
export function serverHome(places: Places = {}): string | null {
  const urls = new Set(databaseNames.map((name) => places[name]))
  const [url] = urls
  return urls.size === 1 && url?.startsWith('postgres:') === true ? url : null
}

/** The epoch of the last start; 0 when none came so far. */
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

/** Outcomes that home keeps: several stand in one row, as [id, status, digest, body, …]; an id alone was forgotten. */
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

/** Commands that wait in home. */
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
