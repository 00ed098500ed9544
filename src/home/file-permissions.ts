/**
 * Checks file permissions before startup. Restricts access to the files that only Headrace uses, if they are
 * accessible to other users. Warns once about any other exposed files.
 */
import { existsSync, lstatSync, readdirSync } from 'node:fs'
import { dirname, join, resolve } from 'node:path'
import type { SqliteOptions } from '../databases/sqlite/database.ts'
import { warnOfExposedFiles } from '../std/os/permission-warnings.ts'
import { isWorldAccessible, restrictAccess } from '../std/os/private-files.ts'
import type { HomeOptions } from './contract.ts'
import { filesOf, defaultHomeFile } from './file-locations.ts'

const ownFiles = [defaultHomeFile, 'journal.sqlite', 'owner.lock']
const sidecarSuffix = /(?:-wal|-shm|-journal|\.lock|\.stamp)$/

/** `isDefault` is true if the user did not configure a data directory. */
export function keepDataPrivate(location: Pick<HomeOptions, 'home' | 'databases' | 'dataDir'>, isDefault: boolean): void {
  const folder = resolve(location.dataDir)
  const files = filesOf(location).map(({ path }) => path)
  const own = ownFiles.map((name) => join(folder, name)).filter((path) => !files.includes(path) && existsSync(path))
  const databases = location.databases.filter(({ options }) => (options as SqliteOptions).file === undefined)
  const defaultPaths = filesOf({ ...location, databases }).map(({ path }) => path)
  const usesFolder = location.home === null || [...files, ...own].some((path) => dirname(path) === folder)
  const isOurs = isDefault && usesFolder && isWorldAccessible(folder) && holdsOnly(folder, [...own, ...defaultPaths])
  for (const path of isOurs ? [folder, ...own, ...defaultPaths] : own) restrictAccess(path)
  warnOfExposedFiles([...(usesFolder ? [folder] : []), ...own, ...files])
}

/**
 * Returns true if the folder contains only the given files and their sidecar files, and other users cannot write to any
 * of them. SQLite never creates a file that other users can write, so such a file was shared on purpose.
 */
function holdsOnly(folder: string, files: readonly string[]): boolean {
  try {
    const paths = readdirSync(folder).map((name) => join(folder, name))
    const isUntouched = (path: string): boolean =>
      [path, path.replace(sidecarSuffix, '')].some((main) => files.includes(main)) && (lstatSync(path).mode & 0o022) === 0
    return !lstatSync(folder).isSymbolicLink() && paths.every(isUntouched)
  } catch {
    return false
  }
}
