/**
 * Puts new files in the place of the files of an app: all of them, or none.
 *
 *   1 the new files are complete and on disk, beside the old ones
 *   2 a list of them appears beside home. This decides.
 *   3 each new file takes its place, and the log of the old one goes; then the list goes
 *
 * Who has home's lock next finishes step 3, so that no start sees a part of it.
 */
import { closeSync, existsSync, fsyncSync, openSync, readFileSync, renameSync, rmSync } from 'node:fs'
import { dirname, relative, resolve } from 'node:path'
import { crashPoint } from '../../../std/crash-point.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { writeFile } from '../../../std/os/private-files.ts'

export interface Replacement {
  /** In the folder of `path`. */
  readonly fresh: string
  readonly path: string
}

const manifestPathOf = (home: string): string => `${home}.restore`

/** Whether a restore with this file as home was decided, and is not finished. */
export const isBeingReplaced = (home: string): boolean => existsSync(manifestPathOf(home))

/** The caller has home's lock, and the new files are on disk. */
export function replaceFiles(home: string, replacements: readonly Replacement[]): void {
  const manifest = manifestPathOf(home)
  // Seen from the folder of home: the next start may know it under another name, as in a container.
  const toRelative = (path: string): string => relative(dirname(home), path)
  const text = JSON.stringify(replacements.map(({ fresh, path }) => ({ fresh: toRelative(fresh), path: toRelative(path) })))
  // The user of the new files may have to finish this.
  writeFile(`${manifest}.new`, text, replacements.at(-1)?.fresh)
  fsyncPath(`${manifest}.new`)
  for (const folder of foldersOf(replacements)) fsyncPath(folder)
  crashPoint('restore.before-decision')
  renameSync(`${manifest}.new`, manifest)
  fsyncPath(dirname(manifest))
  finishReplacement(home)
}

/** Finishes what was decided, if anything was. The caller has home's lock. Throws 'data-diverged'. */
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
    // Also where the new file is in its place already: a power cut may have brought the old log back.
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

/** Brings a file, or the names in a folder, to disk. */
export function fsyncPath(path: string): void {
  const file = openSync(path, 'r')
  try {
    fsyncSync(file)
  } finally {
    closeSync(file)
  }
}
