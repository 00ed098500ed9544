/** Read-only access to a home file, for the command line and for choosing an app's home. Works whether or not a node is running. */
import { readdirSync, statSync } from 'node:fs'
import { basename, join } from 'node:path'
import type { DatabaseSync } from 'node:sqlite'
import { openToRead } from '../../connections/sqlite/file.ts'
import { DecisionTable } from '../../databases/sqlite/system-tables/decision-table.ts'
import { claimPrefix } from '../../databases/sql/ownership-claim-key.ts'
import type { HomeSpace } from '../contract.ts'
import { claimsMax } from '../servers/recovery.ts'
import { checkIntegrity } from './integrity-check.ts'
import { AppFile } from './app-file.ts'
import { journalMarkers, type MoveState, moveStateOf, readMarker } from './last-batch-marker.ts'
import { readLocations } from './database-locations.ts'
import { Records } from './records/records.ts'
import { spaceOf } from './disk-space.ts'
import { hasAppRows, hasStamp } from './vanished-tables.ts'

/** How long to wait for a program that holds an exclusive lock on the file. */
const busyMs = 250

export interface ReadOnlyHome {
  readonly identity: string
  readonly records: Records
  space(): HomeSpace | null
  close(): void
}

/**
 * Opens a home file read-only. Returns null if the file does not exist or is not a home. Throws the same errors with
 * which a starting node would refuse the file.
 *
 * By default, each read sees the latest committed data. With `forOutcomes`, command ids can be looked up, and all reads
 * see one snapshot, so that no stored ids are deleted between reads.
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

/**
 * Returns the home files in the folder `data`, one for each app that stores its data there. If `data` is a file, only
 * that file is checked. `mayMove` includes the homes that are moving to PostgreSQL, or have moved there.
 */
export function homesIn(data: string, mayMove = false): string[] {
  const found = statSync(data, { throwIfNoEntry: false })
  if (found === undefined) return []
  const files = found.isFile() ? [data] : readdirSync(data).flatMap((name) => (name.endsWith('.sqlite') ? [join(data, name)] : []))
  return files.filter((path) => readHomeSummary(path, mayMove)?.isHome)
}

export interface HomeSummary {
  /** The identity of the home that the file belongs to. */
  readonly identity: string
  readonly isHome: boolean
  /** True for a home that has accepted a command. An app that is refused at startup leaves an unused home behind. */
  readonly isUsed: boolean
  /** The names of the app's other databases at the last start of this home. */
  readonly databases: readonly string[]
  /** The names of the claims of the apps that have started on this home, one per app name. */
  readonly claims: readonly string[]
  /** Set if the home is moving to PostgreSQL, or has moved there. */
  readonly move?: MoveState | null
  /** The number of partitions of the app, if the home is one of them. */
  readonly partitions?: number | undefined
}

/**
 * Returns null if the file's marker is missing or unreadable. Errors are reported only when the file is opened for use.
 * A home that is moving to PostgreSQL or has moved there counts as unreadable, unless `mayMove` is true.
 */
export function readHomeSummary(path: string, mayMove = false): HomeSummary | null {
  return tryRead(path, (database) => {
    const marker = readMarker(database, path, mayMove)
    if (marker === null) return null
    if (marker.position === null) return { identity: marker.home, isHome: false, isUsed: false, databases: [], claims: [] }
    const notes = new DecisionTable({ statement: (text) => database.prepare(text) })
    return {
      identity: marker.home,
      isHome: true,
      isUsed: marker.position > 0,
      databases: readLocations(database).flatMap(({ name, file }) => (file === basename(path) ? [] : [name])),
      claims: notes.list(claimPrefix, claimsMax).map(({ gid }) => gid),
      move: moveStateOf(database),
      partitions: partitionCountIn(database),
    }
  })
}

/** Returns undefined unless the home is a partition. See `ExchangeState` in `owner/follow-ups/cross-partition.ts`. */
export function partitionCountIn(home: DatabaseSync): number | undefined {
  if (home.prepare("select 1 from sqlite_master where name = 'headrace_position'").get() === undefined) return undefined
  const { positions = '""' } = (home.prepare('select positions from headrace_position').get() ?? {}) as { positions?: string }
  const count = /"partition":"\d+ of (\d+)"/.exec(JSON.parse(positions) as string)?.[1]
  return count === undefined ? undefined : Number(count)
}

/** Returns the identities of the 0.1.0 journals that have written to a file. */
export function journalsOf(path: string): string[] {
  return tryRead(path, (database) => [...journalMarkers(database).keys()].map((scope) => scope.slice(0, scope.indexOf('/')))) ?? []
}

/** Returns true for a separate home, which has no rows of an app, whose tables have vanished. */
export const isLostSeparateHome = (path: string): boolean =>
  tryRead(path, (database) => hasStamp(database, path) && readMarker(database, path, true) === null && !hasAppRows(database)) === true

export const fileHasAppRows = (path: string): boolean => tryRead(path, hasAppRows) === true

function tryRead<T>(path: string, read: (database: DatabaseSync) => T): T | null {
  let database: DatabaseSync | null = null
  try {
    // Do not open an empty file, because SQLite would delete the WAL next to it.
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
