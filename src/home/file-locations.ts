/** Resolves the paths of an app's SQLite files, and determines which database is home. */
import { join, resolve } from 'node:path'
import { serverDatabaseOf } from '../databases/server-database.ts'
import type { DatabaseHandle } from '../databases/contract.ts'
import type { ParticipantHandle } from '../databases/participant-contract.ts'
import type { SqliteOptions } from '../databases/sqlite/database.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { defaultHomeName, type HomeOptions } from './contract.ts'
import type { FileOptions } from './sqlite/integrity-check.ts'

type DataLocation = Pick<HomeOptions, 'home' | 'databases' | 'dataDir'>

/** The file name of home when none of the app's own databases is home. */
export const defaultHomeFile = 'home.sqlite'

export function isOnServer(handle: DatabaseHandle): handle is ParticipantHandle {
  return 'connect' in handle && (handle as ParticipantHandle).embedded !== true
}

export function serverNamesOf({ databases }: Pick<DataLocation, 'databases'>): string[] {
  return databases.filter(isOnServer).map(({ name }) => name)
}

/** Returns the handle of the home database if it is on a server, or undefined if home is a SQLite file. */
export function homeServerOf({ home, databases }: Omit<DataLocation, 'dataDir'>): ParticipantHandle | undefined {
  return databases.filter(isOnServer).find(({ name }) => name === home)
}

/** Returns the databases on servers that commit in two phases. These are all except home, which may have several handles. */
export function otherServersOf(location: Omit<DataLocation, 'dataDir'>): ParticipantHandle[] {
  const home = homeServerOf(location)
  return location.databases.filter(isOnServer).filter((each) => home === undefined || serverDatabaseOf(each) !== serverDatabaseOf(home))
}

export function fileOf(handle: DatabaseHandle, dataDir: string): FileOptions {
  const { file, schema } = handle.options as SqliteOptions
  return {
    name: handle.name,
    path: file === undefined ? join(resolve(dataDir), `${handle.name}.sqlite`) : resolve(file),
    schema: schema ?? null,
  }
}

export function filesOf({ databases, dataDir }: Omit<DataLocation, 'home'>): FileOptions[] {
  return databases.filter((handle) => !isOnServer(handle)).map((handle) => fileOf(handle, dataDir))
}

export function homeFileOf(location: DataLocation): FileOptions {
  const { home, databases, dataDir } = location
  if (home === null)
    return { name: defaultHomeName(databases.map(({ name }) => name)), path: resolve(dataDir, defaultHomeFile), schema: null }
  const file = filesOf(location).find(({ name }) => name === home)
  if (file !== undefined) return file
  throw new HeadraceError('app-invalid', `The home of the app must be one of its SQLite databases, and '${home}' is not one of them.`)
}

/** Throws 'app-invalid' if two databases use the same path. */
export function appFilesOf(location: DataLocation): { readonly home: FileOptions; readonly others: FileOptions[] } {
  const home = homeFileOf(location)
  const others = filesOf(location).filter(({ name }) => name !== location.home)
  const names = new Map<string, string>()
  for (const { name, path } of [home, ...others]) {
    const other = names.get(path)
    if (other !== undefined)
      throw new HeadraceError('app-invalid', `SQLite '${name}' and '${other}' use the same file: ${path}. Give each a file of its own.`)
    names.set(path, name)
  }
  return { home, others }
}
