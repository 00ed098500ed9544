/**
 * The locations of an app's databases at its last start. Home stores the locations, so that a backup does not need to
 * load the app's code.
 */
import { basename, dirname, isAbsolute, relative } from 'node:path'
import type { DatabaseSync } from 'node:sqlite'
import { DecisionTable } from '../../databases/sqlite/system-tables/decision-table.ts'
import { claimGidOf } from '../../databases/sql/ownership-claim-key.ts'
import { noteOf } from '../servers/recovery.ts'
import type { FileOptions } from './integrity-check.ts'
import type { AppFile } from './app-file.ts'

export interface DatabaseLocation {
  readonly name: string
  /** Null for a database on a server. A file inside home's folder has a relative path, so that the folder can be moved. */
  readonly file: string | null
}

/** Must be called inside the startup transaction. */
export function writeLocations(home: AppFile, others: readonly Pick<FileOptions, 'name' | 'path'>[], servers: readonly string[]): void {
  home.statement('delete from headrace_place').run()
  const insert = home.statement('insert into headrace_place (name, file) values (?, ?)')
  insert.run(home.name, basename(home.path))
  for (const { name, path } of others) insert.run(name, relativeIfInside(dirname(home.path), path))
  for (const name of servers) insert.run(name, null)
}

/** Records that this home belongs to the app, as apps may share a folder (home/choose-home.ts). Needs an open transaction. */
export function writeClaim(home: AppFile, app: string): void {
  const notes = new DecisionTable(home)
  if (notes.find(claimGidOf(app)) === null) notes.insert(noteOf(claimGidOf(app), []))
}

export function readLocations(home: DatabaseSync): DatabaseLocation[] {
  return home.prepare('select name, file from headrace_place order by name').all() as unknown as DatabaseLocation[]
}

function relativeIfInside(folder: string, path: string): string {
  const relativePath = relative(folder, path)
  return relativePath.startsWith('..') || isAbsolute(relativePath) ? path : relativePath
}
