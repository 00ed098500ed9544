/** Home as it is on disk, for the command line and the choice of home: only read, beside a node or without one. */
import { readdirSync, statSync } from 'node:fs'
import { basename, join } from 'node:path'
import type { DatabaseSyncInstance } from '@photostructure/sqlite'
import { openToRead } from '../../connections/sqlite/file.ts'
import { DecisionTable } from '../../databases/sqlite/system-tables/decisions.ts'
import { claimPrefix } from '../../databases/sql/database-claim.ts'
import type { HomeSpace } from '../contract.ts'
import { claimsMax, outcomesMaxNote } from '../servers/recovery.ts'
import { checkIntegrity } from './integrity-check.ts'
import { AppFile } from './file.ts'
import { journalMarkers, readMarker } from './file-marker.ts'
import { readLocations } from './database-locations.ts'
import { Records } from './records/records.ts'
import { spaceOf } from './disk-space.ts'

/** How long a program that holds a whole file is waited for, in milliseconds. */
const busyMs = 250

export interface ReadOnlyHome {
  readonly identity: string
  readonly records: Records
  space(): HomeSpace | null
  close(): void
}

/**
 * Null when the file is not there, or is not home. Throws what a start would refuse it with. Each read sees what is
 * committed by then; `forOutcomes` sees one moment instead, in which no page is dropped, and can look ids up.
 */
export function openHomeReadOnly(path: string, forOutcomes = false): ReadOnlyHome | null {
  const options = { name: 'home', path, schema: null }
  const examined = checkIntegrity(options, true)
  const file = new AppFile(options, examined)
  if (examined.marker === null) {
    file.close()
    return null
  }
  file.database.exec('begin')
  const close = (): void => {
    if (file.inTransaction) file.database.exec('rollback')
    file.close()
  }
  try {
    const records = new Records(file, examined.marker, forOutcomes)
    if (!forOutcomes) file.database.exec('rollback')
    return { identity: examined.marker.home, records, space: () => spaceOf(file), close }
  } catch (error) {
    close()
    throw error
  }
}

/** The files in a folder that are homes, one for each app that has its data there; or the file that is named itself. */
export function homesIn(data: string): string[] {
  const found = statSync(data, { throwIfNoEntry: false })
  if (found === undefined) return []
  const files = found.isFile() ? [data] : readdirSync(data).flatMap((name) => (name.endsWith('.sqlite') ? [join(data, name)] : []))
  return files.filter((path) => readHomeSummary(path)?.isHome)
}

export interface HomeSummary {
  /** Of the home that the file belongs to. */
  readonly identity: string
  readonly isHome: boolean
  /** Whether it is a home that has taken a command. A start that was refused leaves one that has not. */
  readonly isUsed: boolean
  /** The other databases that the last start of a home had. */
  readonly databases: readonly string[]
  /** Of the apps that have started on a home. */
  readonly claims: readonly string[]
  /** The `outcomesMax` that the app had when home took its journal over. */
  readonly firstOutcomesMax: number | null
}

/** What a file says of itself; null when it has no mark that can be read. Whoever opens it is told what is wrong with it. */
export function readHomeSummary(path: string): HomeSummary | null {
  return tryRead(path, (database) => {
    const marker = readMarker(database, path)
    if (marker === null) return null
    if (marker.position === null)
      return { identity: marker.home, isHome: false, isUsed: false, databases: [], claims: [], firstOutcomesMax: null }
    const notes = new DecisionTable({ run: (text) => database.prepare(text) })
    const [outcomesMax] = notes.find(outcomesMaxNote)?.participants ?? []
    return {
      identity: marker.home,
      isHome: true,
      isUsed: marker.position > 0,
      databases: readLocations(database).flatMap(({ name, file }) => (file === basename(path) ? [] : [name])),
      claims: notes.list(claimPrefix, claimsMax).map(({ gid }) => gid),
      firstOutcomesMax: outcomesMax === undefined ? null : Number(outcomesMax),
    }
  })
}

/** The identities of the journals that have written a file. */
export function journalsOf(path: string): string[] {
  return tryRead(path, (database) => [...journalMarkers(database).keys()].map((scope) => scope.slice(0, scope.indexOf('/')))) ?? []
}

function tryRead<T>(path: string, read: (database: DatabaseSyncInstance) => T): T | null {
  let database: DatabaseSyncInstance | null = null
  try {
    // SQLite would delete the log beside an empty file.
    if (statSync(path).size === 0) return null
    database = openToRead(path)
    database.exec(`pragma busy_timeout = ${busyMs}`)
    return read(database)
  } catch {
    return null
  } finally {
    database?.close()
  }
}
