/**
 * Where the databases of an app are, as its last start had them: home knows it,
 * so that a backup needs no code of the app.
 */
import { basename, dirname, isAbsolute, relative } from 'node:path'
import type { DatabaseSyncInstance } from '@photostructure/sqlite'
import { DecisionTable } from '../../databases/sqlite/system-tables/decisions.ts'
import { claimGidOf } from '../../databases/sql/database-claim.ts'
import { noteOf } from '../servers/recovery.ts'
import type { FileOptions } from './integrity-check.ts'
import type { AppFile } from './file.ts'

export interface DatabaseLocation {
  readonly name: string
  /** The path of a SQLite file: relative to the folder of home when it lies in there, so that the folder can move. Null for a database on a server. */
  readonly file: string | null
}

/** In the transaction of a start. */
export function writeLocations(home: AppFile, others: readonly Pick<FileOptions, 'name' | 'path'>[], servers: readonly string[]): void {
  home.run('delete from headrace_place').run()
  const insert = home.run('insert into headrace_place (name, file) values (?, ?)')
  insert.run(home.name, basename(home.path))
  for (const { name, path } of others) insert.run(name, relativeIfInside(dirname(home.path), path))
  for (const name of servers) insert.run(name, null)
}

/** Notes that home is that of this app: others may share its folder (home/choose-home.ts). In a transaction. */
export function writeClaim(home: AppFile, app: string): void {
  const notes = new DecisionTable(home)
  if (notes.find(claimGidOf(app)) === null) notes.insert(noteOf(claimGidOf(app), []))
}

export function readLocations(home: DatabaseSyncInstance): DatabaseLocation[] {
  return home.prepare('select name, file from headrace_place order by name').all() as DatabaseLocation[]
}

function relativeIfInside(folder: string, path: string): string {
  const relativePath = relative(folder, path)
  return relativePath.startsWith('..') || isAbsolute(relativePath) ? path : relativePath
}
