/**
 * Creates files and folders with private permissions. Headrace must use this module whenever it creates a file, a
 * folder or a socket.
 *
 * Invariants:
 * - Everything is private from the moment of creation, under any umask: folders have mode 0700, and files 0600. The
 *   umask is never changed, because it belongs to the user's program.
 * - This module never opens a file descriptor for a database file. A process that closes such a descriptor loses all of
 *   its SQLite locks on that file.
 * - A failure to change a mode or an owner is ignored. The file may belong to another user, or be on a file system
 *   without modes. Windows has no such modes or owners.
 * - The target of a symbolic link belongs to the user, so its mode is not changed.
 */
import {
  chmodSync,
  chownSync,
  closeSync,
  constants,
  existsSync,
  fchmodSync,
  fchownSync,
  fstatSync,
  lchmodSync,
  lchownSync,
  linkSync,
  lstatSync,
  mkdirSync,
  mkdtempSync,
  openSync,
  readFileSync,
  readlinkSync,
  realpathSync,
  renameSync,
  rmSync,
  type Stats,
  statSync,
  writeFileSync,
} from 'node:fs'
import { dirname, join, resolve } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'

const hasModes = process.platform !== 'win32'
const [folderMode, fileMode] = [0o700, 0o600]
const [setgid, sticky] = [0o2000, 0o1000]
/** Linux follows as many symbolic links. */
const linksMax = 40
/** With the Linux flag O_PATH, a descriptor refers to a file without opening it, so closing the descriptor releases no locks. */
const oPathFlag = 0o10000000

/** Also creates missing parent folders. The mode of an existing folder is not changed. */
export function makeFolder(path: string): void {
  mkdirSync(path, { recursive: true, mode: folderMode })
}

/** Like `makeFolder`, but if the process runs as root, each new folder is assigned to the owner of its parent folder. */
export function makeFolderForOwner(path: string): void {
  const parent = dirname(resolve(path))
  if (existsSync(path)) return
  makeFolderForOwner(parent)
  makeFolder(path)
  const { uid, gid } = statSync(parent)
  if (isRoot()) attempt(() => setOwnerAndModeNoFollow(path, uid, gid, folderMode | (statSync(path).mode & setgid)))
}

/** Returns the text of a file if only the current user can have read or written that file. Otherwise returns null. */
export function readPrivateFile(path: string): string | null {
  // Without O_NONBLOCK, the call would block forever if the path is a named pipe.
  const file = attempt(() => openSync(path, constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK))
  if (file === undefined) return null
  try {
    const found = fstatSync(file)
    return found.isFile() && (!hasModes || (isOwn(found) && (found.mode & 0o077) === 0)) ? readFileSync(file, 'utf8') : null
  } finally {
    closeSync(file)
  }
}

/** With `passable`, other users can reach an entry whose name they know, but cannot list the folder. */
export function makeTemporaryFolder(prefix: string, { passable = false } = {}): string {
  const folder = mkdtempSync(prefix)
  if (passable) chmodSync(folder, 0o711)
  return folder
}

/** For a predictable path, as in /tmp, that another user could create first. Returns true only if the folder is then private. */
export function claimFolder(path: string): boolean {
  attempt(() => makeFolder(path))
  const found = attempt(() => lstatSync(path))
  return found?.isDirectory() === true && (!hasModes || (isOwn(found) && (found.mode & 0o077) === 0))
}

/**
 * Creates a file and opens it for reading and writing. Throws EEXIST if the path exists, even as a symbolic link.
 *
 * If the process runs as root, the new file is assigned to the owner of the path `ownerOf`. If `ownerOf` is a file that
 * is shared with a group but not with all users, that group gets the same permissions on the new file.
 */
export function createFile(path: string, ownerOf?: string): number {
  const file = openSync(path, 'wx+', fileMode)
  const owner = ownerOf === undefined ? undefined : statOf(ownerOf)
  if (owner === undefined) return file
  const isShared = owner.isFile() && (owner.mode & 0o060) !== 0 && (owner.mode & 0o007) === 0
  const hasGroup = (isRoot() || isShared) && succeeds(() => fchownSync(file, isRoot() ? owner.uid : -1, owner.gid))
  if (isShared && hasGroup) attempt(() => fchmodSync(file, fileMode | (owner.mode & 0o060)))
  return file
}

/** An existing file is removed first, because its mode might not be private. */
export function writeFile(path: string, text: string, ownerOf?: string): void {
  rmSync(path, { force: true })
  writeAndClose(createFile(path, ownerOf), text)
}

/**
 * Atomically replaces a file that another program reads. The file must not contain secrets. An existing file keeps its
 * mode and owner, and a new file gets mode 0644.
 */
export function publishFile(path: string, text: string): void {
  const [fresh, old] = [`${path}.new`, statOf(path)]
  rmSync(fresh, { force: true })
  const file = createFile(fresh)
  const hasOwner = old !== undefined && succeeds(() => fchownSync(file, old.uid, old.gid))
  // If the new file could not be given to the owner of the old file, the old mode might lock out the program that reads the file.
  attempt(() => fchmodSync(file, ((old?.mode ?? 0) & 0o777) | (hasOwner ? 0 : 0o644)))
  writeAndClose(file, text)
  renameSync(fresh, path)
}

/**
 * Creates a missing database file with a private mode. Call this before SQLite opens the file for writing, because
 * SQLite would create it with mode 0644.
 *
 * SQLite gives new WAL, shared-memory and journal files the mode of the database file. If such files already exist,
 * this function restricts them to that mode. Never throws, because SQLite itself reports an invalid path.
 */
export function makeDatabaseFile(path: string): void {
  const file = path.startsWith('file:') ? attempt(() => fileOfUri(path)) : path
  if (!hasModes || file === undefined || file === '' || path.includes(':memory:')) return
  const real = resolveSymlinks(file)
  if (existsSync(real)) restrictSqliteLogs(real)
  else if (!succeeds(() => linkEmptyFile(real))) attempt(() => closeSync(createFile(real)))
}

/** SQLite accepts a `file:` URI in place of a path. Returns undefined if SQLite would not create a file for this URI. */
function fileOfUri(uri: string): string | undefined {
  const url = new URL(uri, pathToFileURL('./'))
  return (url.searchParams.get('mode') ?? 'rwc') === 'rwc' && !url.searchParams.has('vfs') ? fileURLToPath(url) : undefined
}

/** The file is closed before it is linked to `path`, because another thread may open and lock it as soon as `path` exists. */
function linkEmptyFile(path: string): void {
  const folder = makeTemporaryFolder(join(dirname(path), '.headrace-'))
  try {
    closeSync(createFile(join(folder, 'empty')))
    linkSync(join(folder, 'empty'), path)
  } finally {
    rmSync(folder, { recursive: true, force: true })
  }
}

function restrictSqliteLogs(database: string): void {
  const allowed = statOf(database)?.mode ?? 0o777
  for (const end of ['-wal', '-shm', '-journal']) restrictMode(database + end, allowed)
}

/** Follows symbolic links and returns the final target, even if that target does not exist yet. */
function resolveSymlinks(path: string): string {
  let real = path
  for (let links = 0; links < linksMax; links++) {
    const next = attempt(() => resolve(realpathSync(dirname(real)), readlinkSync(real)))
    if (next === undefined) break
    real = next
  }
  return real
}

/**
 * Makes `path` (a lock file, a socket or their folder) accessible to exactly the users who may write the file `main`.
 * This is needed because the permissions of `main` may let several users share it, and because root can work on the
 * files of other users. If `main` is not given, `path` becomes private.
 */
export function inheritPermissions(path: string, main?: string): void {
  const found = attempt(() => lstatSync(path))
  if (!hasModes || found === undefined || !isOwn(found)) return
  const { uid, gid, mode } = (main === undefined ? undefined : statOf(main)) ?? { uid: found.uid, gid: found.gid, mode: 0 }
  const writers = (0o700 | (mode & 0o020 ? 0o070 : 0) | (mode & 0o002 ? 0o007 : 0)) & (found.isDirectory() ? 0o777 : 0o666)
  const user = isRoot() ? uid : found.uid
  if ((found.mode & 0o777) === writers && found.uid === user && found.gid === gid) return
  attempt(() => setOwnerAndModeNoFollow(path, user, gid, writers))
}

/** Any user who can write to the folder could replace `path` with a symbolic link at any moment. */
function setOwnerAndModeNoFollow(path: string, uid: number, gid: number, mode: number): void {
  const file = process.platform === 'linux' ? openSync(path, oPathFlag | constants.O_NOFOLLOW) : null
  try {
    const found = file === null ? lstatSync(path) : fstatSync(file)
    if (found.isSymbolicLink() || !isOwn(found) || (!found.isDirectory() && found.nlink > 1)) return
    const [name, chown, chmod] = file === null ? [path, lchownSync, lchmodSync] : [`/proc/self/fd/${file}`, chownSync, chmodSync]
    // If the group could not be set, its permissions would apply to the wrong group. Drop them, unless all users have access.
    chmod(name, succeeds(() => chown(name, uid, gid)) || mode & 0o007 ? mode : mode & 0o700)
  } finally {
    if (file !== null) closeSync(file)
  }
}

/** Creates a folder for the users who may write the file `main`. Returns false if the folder belongs to any other user. */
export function makeFolderFor(path: string, main: string): boolean {
  makeFolder(path)
  const [{ uid }, owner] = [lstatSync(path), statOf(main)]
  if (owner !== undefined && (owner.mode & 0o022) === 0 && ![0, owner.uid, process.geteuid?.() ?? 0].includes(uid)) return false
  inheritPermissions(path, main)
  return true
}

/**
 * Restricts the permissions of a world-accessible file or folder that only Headrace uses. A folder with the setgid bit
 * is treated as a volume that is shared with its Unix group, so that group keeps its access.
 */
export function restrictAccess(path: string): void {
  if (!isWorldAccessible(path)) return
  const folder = statOf(path)?.isDirectory() === true ? path : dirname(path)
  restrictMode(path, (statOf(folder)?.mode ?? 0) & setgid ? 0o7770 : 0o700)
  if (folder !== path) restrictSqliteLogs(path)
}

/** Group access and sticky folders such as /tmp do not count, because they are assumed to be intentional. */
export function isWorldAccessible(path: string): boolean {
  const mode = statOf(path)?.mode ?? 0
  return hasModes && (mode & 0o006) !== 0 && (mode & sticky) === 0
}

function restrictMode(path: string, allowed: number): void {
  const found = attempt(() => lstatSync(path))
  if (found === undefined || found.isSymbolicLink() || !isOwn(found) || (found.mode & 0o077 & ~allowed) === 0) return
  attempt(() => chmodSync(path, found.mode & (allowed | 0o700) & 0o7777))
}

function writeAndClose(file: number, text: string): void {
  try {
    writeFileSync(file, text)
  } finally {
    closeSync(file)
  }
}

const isRoot = (): boolean => process.geteuid?.() === 0
const isOwn = ({ uid }: Stats): boolean => uid === process.geteuid?.()
const statOf = (path: string): Stats | undefined => attempt(() => statSync(path))

function succeeds(action: () => void): boolean {
  try {
    action()
    return true
  } catch {
    return false
  }
}

function attempt<T>(action: () => T): T | undefined {
  try {
    return action()
  } catch {
    return undefined
  }
}
