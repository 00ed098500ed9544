/** Creates homes in SQLite files in temporary folders, for the tests in `src/home/sqlite`. */
import { cpSync, mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { onTestFinished } from 'vitest'
import { sqlite } from '../../../../src/databases/sqlite/database.ts'
import type { Home, HomeOptions } from '../../../../src/home/contract.ts'
import { entryOf, outcomeOf, recordOf } from '../harness.ts'
import { openHome } from '../../../../src/home/open.ts'

const schema = `
  create table if not exists item (id text primary key not null, n bigint not null, note text);
  create table if not exists pair (a text, b integer, n integer not null, primary key (a, b));`

/** Creates a temporary folder, which is deleted when the current test finishes. */
export function newFolder(): string {
  const folder = mkdtempSync(join(tmpdir(), 'headrace-home-'))
  onTestFinished(() => rmSync(folder, { recursive: true, force: true }))
  return folder
}

function optionsOf(dataDir: string, names: readonly string[], overrides: Partial<HomeOptions> = {}): HomeOptions {
  return {
    app: 'unit',
    dataDir,
    databases: names.map((name) => sqlite(name, { schema })),
    home: names[0] as string,
    databaseWaitMs: 0,
    statementTimeoutMs: 5_000,
    outcomeRetentionMs: 86_400_000,
    queue: { name: null, leave: false },
    ...overrides,
  }
}

/** Opens the named SQLite files, with the first file as home. Home is closed when the current test finishes. */
export async function openOn(dataDir: string, names: readonly string[], overrides?: Partial<HomeOptions>): Promise<Home> {
  const home = await openHome(optionsOf(dataDir, names, overrides))
  onTestFinished(() => home.close().catch(() => undefined))
  return home
}

/** Commits a batch with one command that inserts a row into each named file. Resolves when the rows are visible. */
export async function put(home: Home, names: readonly string[], number: number): Promise<void> {
  const { id } = entryOf(number)
  const batch = await home.begin(names, [id])
  for (const name of names) await batch.database(name).insertMany('item', [{ id, n: number, note: null }])
  await (await batch.commit(recordOf({ position: number, outcomes: [outcomeOf(entryOf(number))] }))).visible
}

/** Copies the data directory in the state that killing the process at this moment would leave. Returns the path of the copy. */
export function copyAsIfKilled(dataDir: string): string {
  const copy = newFolder()
  cpSync(dataDir, copy, { recursive: true, filter: (path) => !path.endsWith('.lock') && !path.endsWith('-shm') })
  return copy
}

/**
 * Returns the contents of every file in the data directory, except the `-shm` and `.lock` files, which each start recreates,
 * and the empty stamp file that comes with a lock file.
 */
export function bytesIn(dataDir: string): Map<string, string> {
  const isEmptyStamp = (name: string): boolean => name.endsWith('.stamp') && readFileSync(join(dataDir, name)).length === 0
  const names = readdirSync(dataDir).filter((name) => !name.endsWith('-shm') && !name.endsWith('.lock') && !isEmptyStamp(name))
  const files = names.sort().map((name) => [name, readFileSync(join(dataDir, name), 'latin1')] as const)
  // Even a read-only connection leaves an empty WAL behind.
  return new Map(files.filter(([name, bytes]) => bytes !== '' || !name.endsWith('-wal')))
}

/** Runs SQL directly on a SQLite file, bypassing Headrace. */
export function tamper(dataDir: string, name: string, sql: string): void {
  const database = new DatabaseSync(join(dataDir, `${name}.sqlite`))
  database.exec(sql)
  database.close()
}

export function rowsIn(dataDir: string, name: string, sql = 'select id from item order by n'): unknown[] {
  const database = new DatabaseSync(join(dataDir, `${name}.sqlite`), { readOnly: true, returnArrays: true })
  try {
    return (database.prepare(sql).all() as unknown as unknown[][]).map(([first]) => first)
  } finally {
    database.close()
  }
}
