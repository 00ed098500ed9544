/**
 * Checks a SQLite file before anything may write to it. SQLite itself would silently accept some of the files that are
 * refused here: a WAL that is damaged in the middle, and an old copy of a file next to a newer WAL.
 */
import { existsSync, statSync } from 'node:fs'
import type { DatabaseSync } from 'node:sqlite'
import { openToRead, rollBackJournal } from '../../connections/sqlite/file.ts'
import { sqliteError } from '../../connections/sqlite/errors.ts'
import { refuseCoordinatorFile } from '../../databases/sqlite/system-tables/statements.ts'
import { checkSteps, type Schema } from '../../databases/sqlite/user-schema.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import { corruptFileError } from './records/checksum.ts'
import { batchWithoutWal, type FileMarker, readMarker } from './last-batch-marker.ts'
import { markerSignature } from './tables.ts'
import { lossIn } from './vanished-tables.ts'
import { vanishedError } from '../vanished-tables.ts'
import { examineWal, isDamaged } from './wal-check.ts'

export interface FileOptions {
  readonly name: string
  readonly path: string
  readonly schema: Schema | null
}

export interface CheckedFile {
  /** Null if Headrace has not used the file before. */
  readonly marker: FileMarker | null
  /** Null if the file does not exist. It is read-only, because closing the last writable connection would checkpoint the WAL. */
  readonly reader: DatabaseSync | null
}

/**
 * Checks a SQLite file and opens it read-only. Throws 'data-corrupt', 'data-diverged', 'data-version',
 * 'database-claimed', 'tables-vanished' or 'schema-differs'. Throws 'home-moved' unless `mayMove` is true.
 */
export function checkIntegrity({ name, path, schema }: FileOptions, isHome: boolean, mayMove = false): CheckedFile {
  const refuse = (code: 'data-corrupt' | 'data-diverged', why: string): never => {
    throw new HeadraceError(code, `SQLite '${name}' (${path}) ${why} Nothing was changed.`, { details: { database: name, path } })
  }
  // Roll back a leftover rollback journal before checking the size, because the rollback may leave the file empty.
  rollBackJournal(path)
  const wal = examineWal(`${path}-wal`, markerSignature)
  if (!existsSync(path) || statSync(path).size === 0) {
    if (wal !== null) refuse('data-diverged', `is missing, but its WAL ${path}-wal exists. Restore both files from the same backup.`)
    return { marker: null, reader: null }
  }
  // Check only home's WAL. The other files may lose the end of their WAL without harm, because home has their redo.
  if (isHome && isDamaged(wal))
    refuse(
      'data-corrupt',
      `has a damaged WAL: ${wal.badFrame < 0 ? 'the header' : `frame ${wal.badFrame + 1}`} of ${path}-wal is corrupt, with ${wal.commitsAfter} commits after it. Restore the file and its WAL from a backup.`,
    )
  let reader: DatabaseSync | null = null
  try {
    reader = openToRead(path)
    refuseCoordinatorFile(name, path, reader)
    const marker = readMarker(reader, path, mayMove)
    // Detect a main file that is an old copy next to a newer WAL. The last checkpointed batch number was read above, with the WAL
    // applied. Only now read the last batch number of the main file alone. A node may be writing meanwhile, but the main file's
    // number only increases. So in this order, a current file is never mistaken for an old copy.
    const fileBatch = batchWithoutWal(path)
    if (marker !== null && fileBatch !== null && fileBatch < marker.moved)
      refuse(
        'data-diverged',
        `is an old copy with a newer WAL: the file itself has batch ${fileBatch}, and its WAL begins after batch ${marker.moved}. Restore both files from the same backup.`,
      )
    const loss = lossIn(reader, path, marker)
    if (loss !== null) throw vanishedError(`SQLite '${name}' (${path}) has lost ${loss}`, { database: name, path })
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
    // SQLite's own error message names neither the file nor a remedy.
    throw known !== error && known.code === 'data-corrupt' ? corruptFileError({ name, path }, errorMessage(error), known) : known
  }
}
