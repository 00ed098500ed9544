/**
 * Looks at a file before anything may write to it. SQLite itself would take some
 * of what is refused here without a word: a log with damage in its middle, and an
 * old copy of a file beside a newer log.
 */
import { existsSync, statSync } from 'node:fs'
import type { DatabaseSyncInstance } from '@photostructure/sqlite'
import { openToRead, rollBackJournal } from '../../connections/sqlite/file.ts'
import { sqliteError } from '../../connections/sqlite/errors.ts'
import { refuseCoordinatorFile } from '../../databases/sqlite/system-tables/statements.ts'
import { checkSteps, type Schema } from '../../databases/sqlite/user-schema.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { corruptFileError } from './records/checksum.ts'
import { batchWithoutWal, type FileMarker, readMarker } from './file-marker.ts'
import { markerSignature } from './tables.ts'
import { examineWal, isDamaged } from './wal-check.ts'

/** A database of the app, as it is opened. */
export interface FileOptions {
  readonly name: string
  readonly path: string
  /** What makes the tables of the app. */
  readonly schema: Schema | null
}

export interface CheckedFile {
  /** Null for a file that is new to Headrace. */
  readonly marker: FileMarker | null
  /**
   * A connection that only reads, and null for a file that is not there. Closing
   * it changes nothing, while the last connection that can write moves the log
   * into the file when it is closed.
   */
  readonly reader: DatabaseSyncInstance | null
}

/** Throws 'data-corrupt', 'data-diverged', 'data-version', 'database-claimed', 'schema-differs'. */
export function checkIntegrity({ name, path, schema }: FileOptions, isHome: boolean): CheckedFile {
  const refuse = (code: 'data-corrupt' | 'data-diverged', why: string): never => {
    throw new HeadraceError(code, `SQLite '${name}' (${path}) ${why} Nothing was changed.`, { details: { database: name, path } })
  }
  // It may leave the file empty.
  rollBackJournal(path)
  const wal = examineWal(`${path}-wal`, markerSignature)
  if (!existsSync(path) || statSync(path).size === 0) {
    if (wal !== null) refuse('data-diverged', `is missing, but its WAL ${path}-wal exists. Restore both files from the same backup.`)
    return { marker: null, reader: null }
  }
  // The other files may lose the end of their logs by right: home has its redo.
  if (isHome && isDamaged(wal))
    refuse(
      'data-corrupt',
      `has a damaged WAL: ${wal.badFrame < 0 ? 'the header' : `frame ${wal.badFrame + 1}`} of ${path}-wal is corrupt, with ${wal.commitsBehind} commits after it. Restore the file and its WAL from a backup.`,
    )
  let reader: DatabaseSyncInstance | null = null
  try {
    reader = openToRead(path)
    refuseCoordinatorFile(name, path, reader)
    const marker = readMarker(reader, path)
    // Asked after the mark, since a node may be writing: the file only gets more.
    const fileBatch = batchWithoutWal(path)
    if (marker !== null && fileBatch !== null && fileBatch < marker.moved)
      refuse(
        'data-diverged',
        `is an old copy with a newer WAL: the file itself has batch ${fileBatch}, and its WAL begins after batch ${marker.moved}. Restore both files from the same backup.`,
      )
    if (marker !== null && isHome !== (marker.position !== null))
      refuse(
        'data-diverged',
        isHome
          ? `is not home: another file of the app is (home ${marker.home}). Specify that file as home, or do not specify a home.`
          : `is a home itself (${marker.home}), and cannot be an additional database of another home.`,
      )
    if (Array.isArray(schema)) checkSteps(name, reader, schema)
    return { marker, reader }
  } catch (error) {
    reader?.close()
    const known = sqliteError(name, error)
    // SQLite's own words name neither the file nor a remedy.
    throw known !== error && known.code === 'data-corrupt' ? corruptFileError({ name, path }, errorMessage(error), known) : known
  }
}
