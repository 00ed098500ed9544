/**
 * Restores a backup that backup.ts created, and replaces either all of the app's files or none. The app must not be
 * running. Home's lock is held during the restore.
 */
import { createHash } from 'node:crypto'
import { existsSync, readFileSync, rmSync, statSync } from 'node:fs'
import { dirname, join, resolve } from 'node:path'
import type { DatabaseSync } from 'node:sqlite'
import { openToWrite } from '../../../connections/sqlite/file.ts'
import { sqliteError } from '../../../connections/sqlite/errors.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { inheritPermissions, makeFolderForOwner } from '../../../std/os/private-files.ts'
import type { HomeCounts } from '../../contract.ts'
import { finalizeCopies, copyError, sumsFile } from './backup.ts'
import { lockHomeAfterReaders } from '../lock.ts'
import { writeStampFile } from '../vanished-tables.ts'
import { openImmutable, readMarker } from '../last-batch-marker.ts'
import { readChunks, writeChunks } from './chunked-copy.ts'
import { readLocations } from '../database-locations.ts'
import { partitionCountIn } from '../read-only-home.ts'
import { countBytes, type OnProgress } from './progress.ts'
import { finishReplacement, replaceFiles } from './atomic-replace.ts'

export interface RestoredFile {
  readonly name: string
  readonly copy: string
  readonly sum: string
  /** The path that the file is restored to. */
  readonly path: string
}

/**
 * Lists the files of a backup, with home last, and their target paths for a restore of home into `dataDir`. Changes
 * nothing. Throws 'data-corrupt' or 'data-version'.
 */
export function filesOfCopy(folder: string, dataDir: string): RestoredFile[] {
  const sums = sumsOf(folder)
  const home = [...sums.keys()].map((name) => join(folder, name)).find(isHome)
  if (home === undefined) throw corruptBackupError(folder, 'none of its files is the home of an app')
  const reader = openImmutable(home)
  try {
    const files = readLocations(reader).flatMap(({ name, file }) => {
      if (file === null) return []
      const sum = sums.get(`${name}.sqlite`)
      const copy = join(folder, `${name}.sqlite`)
      if (sum === undefined || !existsSync(copy)) throw corruptBackupError(folder, `${name}.sqlite is missing`)
      return [{ name, copy, sum, path: resolve(dataDir, file) }]
    })
    return [...files.filter(({ copy }) => copy !== home), ...files.filter(({ copy }) => copy === home)]
  } finally {
    reader.close()
  }
}

/** Returns the number of partitions of the app that a copied home belongs to, or undefined if that app has none. */
export function partitionCountOfCopy(files: readonly RestoredFile[]): number | undefined {
  const reader = openImmutable((files.at(-1) as RestoredFile).copy)
  try {
    return partitionCountIn(reader)
  } finally {
    reader.close()
  }
}

/**
 * Replaces the app's files with the files of a backup. Throws 'data-in-use' if a node is running on the existing files.
 * Also throws the errors with which a start would refuse the backup's files. `beforeReplace` is called once the
 * new files are ready. If it rejects, nothing is changed.
 */
export async function restoreApp(
  files: readonly RestoredFile[],
  onProgress: OnProgress = () => {},
  beforeReplace: () => Promise<void> = async () => {},
): Promise<HomeCounts> {
  const home = files.at(-1) as RestoredFile
  for (const { path } of files) makeFolderForOwner(dirname(path))
  const release = await lockHomeAfterReaders(home.path)
  const fresh = files.map(({ name, path }) => ({ name, path: `${path}.restored`, schema: null }))
  const clear = (): void => {
    for (const { path } of fresh) for (const suffix of ['', '-wal', '-shm', '-journal']) rmSync(path + suffix, { force: true })
  }
  const copyFiles = async (): Promise<HomeCounts> => {
    try {
      clear()
      const count = countBytes(
        onProgress,
        'copying',
        files.map(({ copy }) => statSync(copy).size),
      )
      for (const [index, { copy, sum, path: target }] of files.entries()) {
        const path = fresh[index]?.path as string
        const hash = createHash('sha256')
        const onChunk = (bytes: Uint8Array): void => {
          hash.update(bytes)
          count(bytes.length)
        }
        // If root runs the restore, the new file must belong to the app's OS user, who owns the old file or its folder.
        const ownerOf = existsSync(target) ? target : dirname(target)
        await writeChunks(readChunks(copy), path, { isAppRunning: false, onChunk, ownerOf })
        if (hash.digest('hex') !== sum) throw corruptBackupError(dirname(copy), `${copy} does not match its checksum`)
      }
      const counts = await finalizeCopies(fresh, onProgress)
      // Home's lock protects only the files in home's folder. For each file in another folder, check that no program has it open.
      for (const { path } of files) if (dirname(path) !== dirname(home.path)) refuseOpen(path)
      await beforeReplace()
      return counts
    } catch (error) {
      clear()
      throw copyError(error)
    }
  }
  try {
    finishReplacement(home.path)
    const counts = await copyFiles()
    inheritPermissions(`${home.path}.lock`, `${home.path}.restored`)
    replaceFiles(
      home.path,
      files.map(({ path }) => ({ fresh: `${path}.restored`, path })),
    )
    writeStampFile(home.path)
    return counts
  } finally {
    release()
  }
}

/** Throws 'data-in-use' if another program has the file open, such as an app whose home is in a different folder. */
function refuseOpen(path: string): void {
  if (!existsSync(path)) return
  let database: DatabaseSync | null = null
  try {
    database = openToWrite(path)
    database.exec('pragma busy_timeout = 0; pragma locking_mode = exclusive; begin exclusive; rollback')
  } catch (error) {
    // Ignore all errors except a held lock. The file may be damaged, and a restore must be able to replace a damaged file.
    if (sqliteError(path, error).code !== 'sql-busy') return
    throw new HeadraceError(
      'data-in-use',
      `Another program has the file ${path} open, such as a node of the app. Stop that program; nothing was changed.`,
      {
        details: { path },
      },
    )
  } finally {
    database?.close()
  }
}

function sumsOf(folder: string): Map<string, string> {
  const path = join(folder, sumsFile)
  if (!existsSync(path)) throw corruptBackupError(folder, `it has no ${sumsFile}, which is written last`)
  const lines = readFileSync(path, 'utf8').split('\n')
  return new Map(lines.filter((line) => line !== '').map((line) => [line.slice(66), line.slice(0, 64)]))
}

function isHome(path: string): boolean {
  if (!existsSync(path)) return false
  const reader = openImmutable(path)
  try {
    return readMarker(reader, path)?.position != null
  } finally {
    reader.close()
  }
}

export function corruptBackupError(folder: string, why: string): HeadraceError {
  return new HeadraceError('data-corrupt', `${folder} is not an intact backup: ${why}. Use another backup; nothing was changed.`)
}
