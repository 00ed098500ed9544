/** Before a start: closes what Headrace alone uses and an earlier version left open, and warns once of the rest. */
import { existsSync, lstatSync, readdirSync } from 'node:fs'
import { dirname, join, resolve } from 'node:path'
import type { SqliteOptions } from '../databases/sqlite/database.ts'
import { warnOfExposedFiles } from '../std/os/permission-warnings.ts'
import { isWorldAccessible, restrictAccess } from '../std/os/private-files.ts'
import type { HomeOptions } from './contract.ts'
import { filesOf, defaultHomeFile } from './file-locations.ts'

const ownFiles = [defaultHomeFile, 'journal.sqlite', 'owner.lock']
const sidecarSuffix = /(?:-wal|-shm|-journal|\.lock)$/

/** `isDefault`: nobody has named the data directory. */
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

/** SQLite makes no file that others may write: such a file is shared on purpose. */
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
