/**
 * Atomically replaces the files of an app: either all files are replaced, or none.
 *
 *   1 The new files are complete and synced to disk, next to the old files.
 *   2 A manifest that lists them appears next to home. This is the commit point.
 *   3 Each old file's WAL is deleted, and the new file is renamed into place.
 *     Finally, the manifest is deleted.
 *
 * If step 3 is interrupted, the next process that acquires home's lock finishes it. So no start sees a partial
 * replacement.
 */
import { closeSync, existsSync, fsyncSync, openSync, readFileSync, renameSync, rmSync } from 'node:fs'
import { dirname, relative, resolve } from 'node:path'
import { crashPoint } from '../../../std/crash-point.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { writeFile } from '../../../std/os/private-files.ts'

export interface Replacement {
  /** The path of the new file, which must be in the same folder as `path`. */
  readonly fresh: string
  readonly path: string
}

const manifestPathOf = (home: string): string => `${home}.restore`

/** Returns true if a restore of this home file has passed its commit point, but has not finished. */
export const isBeingReplaced = (home: string): boolean => existsSync(manifestPathOf(home))

/** The caller must hold home's lock, and must have synced the new files to disk. */
export function replaceFiles(home: string, replacements: readonly Replacement[]): void {
  const manifest = manifestPathOf(home)
  // Store paths relative to home's folder. The next start may see that folder under a different path, for example in a container.
  const toRelative = (path: string): string => relative(dirname(home), path)
  const text = JSON.stringify(replacements.map(({ fresh, path }) => ({ fresh: toRelative(fresh), path: toRelative(path) })))
  // Give the manifest to the OS user who owns the new files, because that user may have to finish the replacement.
  writeFile(`${manifest}.new`, text, replacements.at(-1)?.fresh)
  fsyncPath(`${manifest}.new`)
  for (const folder of foldersOf(replacements)) fsyncPath(folder)
  crashPoint('restore.before-decision')
  renameSync(`${manifest}.new`, manifest)
  fsyncPath(dirname(manifest))
  finishReplacement(home)
}

/** Does nothing if no replacement is pending. The caller must hold home's lock. Throws 'data-diverged'. */
export function finishReplacement(home: string): void {
  const manifest = manifestPathOf(home)
  if (!existsSync(manifest)) return
  const toAbsolute = (path: string): string => resolve(dirname(home), path)
  const replacements = (JSON.parse(readFileSync(manifest, 'utf8')) as Replacement[]).map(({ fresh, path }) => ({
    fresh: toAbsolute(fresh),
    path: toAbsolute(path),
  }))
  const lost = replacements.find(({ fresh, path }) => !existsSync(fresh) && !existsSync(path))
  if (lost !== undefined)
    throw new HeadraceError(
      'data-diverged',
      `A restore was killed, and cannot be finished: ${lost.path} is missing. Start the app where it can reach all of its files, or delete ${manifest} and restore again.`,
      { details: { path: lost.path } },
    )
  for (const { fresh, path } of replacements) {
    // Delete the old WAL even if the new file is already in place, because a power cut may have undone an earlier deletion.
    for (const suffix of ['-wal', '-shm', '-journal']) rmSync(path + suffix, { force: true })
    crashPoint('restore.between-files')
    if (existsSync(fresh)) renameSync(fresh, path)
  }
  for (const folder of foldersOf(replacements)) fsyncPath(folder)
  crashPoint('restore.before-end')
  rmSync(manifest)
  fsyncPath(dirname(manifest))
}

function foldersOf(replacements: readonly Replacement[]): Set<string> {
  return new Set(replacements.map(({ path }) => dirname(path)))
}

/** Syncs a file, or the entries of a folder, to disk. */
export function fsyncPath(path: string): void {
  const file = openSync(path, 'r')
  try {
    fsyncSync(file)
  } finally {
    closeSync(file)
  }
}
