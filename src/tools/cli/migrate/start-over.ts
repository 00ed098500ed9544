/** The part of `headrace migrate --start-over` for SQLite files. It changes only what a start would refuse. */
import { existsSync, statSync } from 'node:fs'
import { basename, dirname } from 'node:path'
import type { DatabaseSync } from 'node:sqlite'
import type { App } from '../../../process/app-contract.ts'
import { sqliteError } from '../../../connections/sqlite/errors.ts'
import { openToWrite } from '../../../connections/sqlite/file.ts'
import { claimGidOf } from '../../../databases/sql/ownership-claim-key.ts'
import { refuseCoordinatorFile } from '../../../databases/sqlite/system-tables/statements.ts'
import type { HomeOptions } from '../../../home/contract.ts'
import { appFilesOf, filesOf, homeFileOf, homeServerOf } from '../../../home/file-locations.ts'
import { type FileMarker, readMarker } from '../../../home/sqlite/last-batch-marker.ts'
import { lockHome } from '../../../home/sqlite/lock.ts'
import { readHomeSummary } from '../../../home/sqlite/read-only-home.ts'
import { emptyStampFile, eraseHome, hasStamp, lossIn } from '../../../home/sqlite/vanished-tables.ts'
import { locationOf } from '../../../partitions/partition-definition.ts'
import { makeDatabaseFile, makeFolder } from '../../../std/os/private-files.ts'
import { withChosenHome } from '../shell/app-home.ts'

export async function startOverInFiles(app: App, options: HomeOptions): Promise<void> {
  if (homeServerOf(options) !== undefined) return
  const { partitions = 1 } = app.definition
  for (let index = 0; index < partitions; index++) {
    const location = { ...options, ...locationOf(options, partitions === 1 ? undefined : index) }
    eraseDamagedHomes(pathsOf(location))
    if (partitions === 1) return forgetUnmarkedFiles(await withChosenHome(app, options))
    makeFolder(dirname(homeFileOf(location).path))
    makeDatabaseFile(homeFileOf(location).path)
  }
}

const stateOf = (path: string): 'home' | 'damaged' | 'other' =>
  inFile(path, (database, marker) => {
    if (lossIn(database, path, marker) !== null || (marker === null && hasStamp(database, path))) return 'damaged'
    return marker === null || marker.position === null ? 'other' : 'home'
  }) ?? 'other'

/** Returns the app's files. The separate home in their directory counts only with evidence, because it may belong to another app. */
function pathsOf(location: HomeOptions): string[] {
  const own = filesOf(location).map(({ path }) => path)
  if (own.some((path) => stateOf(path) !== 'other')) return own
  const { path } = homeFileOf({ ...location, home: null })
  const { claims = [] } = readHomeSummary(path) ?? {}
  const isClaimed = claims.length === 0 ? location.home === null : claims.includes(claimGidOf(location.app))
  return isClaimed || own.some((each) => readHomeSummary(each) !== null) ? [path, ...own] : own
}

function eraseDamagedHomes(paths: readonly string[]): void {
  const states = paths.map(stateOf)
  // The other files name the lost home as their own. They come first, so that an interrupted run can be repeated.
  if (states.includes('damaged') && !states.includes('home'))
    for (const path of paths)
      inFile(path, (database, marker) => {
        if (marker?.position !== null) return
        database.exec('drop table headrace_home')
        emptyStampFile(database, path)
      })
  for (const path of paths.filter((_, index) => states[index] === 'damaged')) inFile(path, (database) => eraseHome(database, path))
}

/** Lets an intact home take each other file that has lost its marker as a new file. Home keeps its ids. */
function forgetUnmarkedFiles(options: HomeOptions): void {
  if (homeServerOf(options) !== undefined) return
  const { home, others } = appFilesOf(options)
  for (const { name } of others.filter(({ path }) => inFile(path, (_, marker) => marker === null)))
    inFile(home.path, (database, marker) => {
      if (marker === null) return
      for (const table of ['headrace_member', 'headrace_redo']) database.prepare(`delete from ${table} where name = ?`).run(name)
    })
}

/** Runs `action` in one transaction, if the file has content. Throws 'data-in-use' if a node is running. */
function inFile<T>(path: string, action: (database: DatabaseSync, marker: FileMarker | null) => T): T | undefined {
  // SQLite would delete the WAL next to an empty file.
  if (!statSync(path, { throwIfNoEntry: false })?.size) return undefined
  // Only a home has a lock file.
  using _lock = existsSync(`${path}.lock`) ? { [Symbol.dispose]: lockHome(path) } : null
  const database = openToWrite(path)
  try {
    database.exec('begin immediate')
    refuseCoordinatorFile(basename(path), path, database)
    const result = action(database, readMarker(database, path, true))
    database.exec('commit')
    return result
  } catch (error) {
    throw sqliteError(path, error)
  } finally {
    database.close()
  }
}
