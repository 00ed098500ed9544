/** Homes on SQLite files in temporary folders, for the tests of this folder. */
import { cpSync, mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from '@photostructure/sqlite'
import { onTestFinished } from 'vitest'
import { sqlite } from '../../../databases/sqlite/database.ts'
import type { Home, HomeOptions } from '../../contract.ts'
import { entryOf, outcomeOf, recordOf } from '../../test-support/harness.ts'
import { openHome } from '../../open.ts'

const schema = `
  create table if not exists item (id text primary key not null, n bigint not null, note text);
  create table if not exists pair (a text, b integer, n integer not null, primary key (a, b));`

/** Removed when the test that asked for it has ended. */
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

/** Opens home in the first of these files; it is closed when the test has ended. */
export async function openOn(dataDir: string, names: readonly string[], overrides?: Partial<HomeOptions>): Promise<Home> {
  const home = await openHome(optionsOf(dataDir, names, overrides))
  onTestFinished(() => home.close().catch(() => undefined))
  return home
}

/** A command decided, and a row in each of the files. */
export async function put(home: Home, names: readonly string[], number: number): Promise<void> {
  const { id } = entryOf(number)
  const batch = await home.begin(names, [id])
  for (const name of names) await batch.database(name).insertMany('item', [{ id, n: number, note: null }])
  await (await batch.commit(recordOf({ position: number, outcomes: [outcomeOf(entryOf(number))] }))).visible
}

/** What a process that is killed now would leave. */
export function copyAsIfKilled(dataDir: string): string {
  const copy = newFolder()
  cpSync(dataDir, copy, { recursive: true, filter: (path) => !path.endsWith('.lock') && !path.endsWith('-shm') })
  return copy
}

/** The bytes of every file, but for what SQLite makes anew at each start. */
export function bytesIn(dataDir: string): Map<string, string> {
  const names = readdirSync(dataDir).filter((name) => !name.endsWith('-shm') && !name.endsWith('.lock'))
  return new Map(names.sort().map((name) => [name, readFileSync(join(dataDir, name), 'latin1')]))
}

/** Changes a file behind the back of Headrace. */
export function tamper(dataDir: string, name: string, sql: string): void {
  const database = new DatabaseSync(join(dataDir, `${name}.sqlite`))
  database.exec(sql)
  database.close()
}

export function rowsIn(dataDir: string, name: string, sql = 'select id from item order by n'): unknown[] {
  const database = new DatabaseSync(join(dataDir, `${name}.sqlite`), { readOnly: true, returnArrays: true })
  try {
    return (database.prepare(sql).all() as unknown[][]).map(([first]) => first)
  } finally {
    database.close()
  }
}
