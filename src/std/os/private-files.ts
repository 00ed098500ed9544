/**
 * The only way in which Headrace makes a file, a folder or a socket.
 *
 * What must hold:
 * - Each is private from its first moment, under any umask: folders 0700, files
 *   0600. The umask stays as it is: it belongs to the program of the user.
 * - No descriptor of a database file is opened here. A process that closes one
 *   loses all locks that SQLite holds for it on that file.
 * - A mode or an owner that cannot be changed stops nothing: the file may be
 *   another user's, or on a file system without modes. Windows has none of these.
 * - What a symbolic link leads to is the user's, and keeps its mode.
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
/** As many as Linux follows. */
const linksMax = 40
/** O_PATH of Linux: names a file without opening it, so that closing it drops no lock. */
const oPathFlag = 0o10000000

/** With the folders above it that are missing. A folder that exists keeps its mode. */
export function makeFolder(path: string): void {
  mkdirSync(path, { recursive: true, mode: folderMode })
}

/** As `makeFolder`. Root gives the new folders to the owner of the one in which they are made. */
export function makeFolderForOwner(path: string): void {
  const parent = dirname(resolve(path))
  if (existsSync(path)) return
  makeFolderForOwner(parent)
  makeFolder(path)
  const { uid, gid } = statSync(parent)
  if (isRoot()) attempt(() => setOwnerAndModeNoFollow(path, uid, gid, folderMode | (statSync(path).mode & setgid)))
}

/** The text of a file that nobody but this user can have written or read; else null. */
export function readPrivateFile(path: string): string | null {
  // A pipe in its place would never open.
  const file = attempt(() => openSync(path, constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK))
  if (file === undefined) return null
  try {
    const found = fstatSync(file)
    return found.isFile() && (!hasModes || (isOwn(found) && (found.mode & 0o077) === 0)) ? readFileSync(file, 'utf8') : null
  } finally {
    closeSync(file)
  }
}

/** A new folder whose name begins with `prefix`. With `passable` others reach a name in it that they know, and no content. */
export function makeTemporaryFolder(prefix: string, { passable = false } = {}): string {
  const folder = mkdtempSync(prefix)
  if (passable) chmodSync(folder, 0o711)
  return folder
}

/** For a name that others can guess and take first, as in /tmp. False unless the folder is now private to this user. */
export function claimFolder(path: string): boolean {
  attempt(() => makeFolder(path))
  const found = attempt(() => lstatSync(path))
  return found?.isDirectory() === true && (!hasModes || (isOwn(found) && (found.mode & 0o077) === 0))
}

/**
 * Opens a new file to read and write. Throws EEXIST, also for a link. Root gives the file to
 * the owner of `ownerOf`. Where that is a file which only a group shares, the group keeps its rights.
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

/** A file that is there is removed first: its mode may be any. */
export function writeFile(path: string, text: string, ownerOf?: string): void {
  rmSync(path, { force: true })
  writeAndClose(createFile(path, ownerOf), text)
}

/** Replaces at once a file without secrets that another program reads. It keeps its mode and owner; a new one is 0644. */
export function publishFile(path: string, text: string): void {
  const [fresh, old] = [`${path}.new`, statOf(path)]
  rmSync(fresh, { force: true })
  const file = createFile(fresh)
  const hasOwner = old !== undefined && succeeds(() => fchownSync(file, old.uid, old.gid))
  // Under another owner, the old mode might shut its reader out.
  attempt(() => fchmodSync(file, ((old?.mode ?? 0) & 0o777) | (hasOwner ? 0 : 0o644)))
  writeAndClose(file, text)
  renameSync(fresh, path)
}

/**
 * Before SQLite opens a file to write: it would make a missing one 0644. What it
 * makes beside a file gets the mode of that file, and what it made earlier follows
 * here. Never throws: SQLite says what is wrong with a path.
 */
export function makeDatabaseFile(path: string): void {
  const file = path.startsWith('file:') ? attempt(() => fileOfUri(path)) : path
  if (!hasModes || file === undefined || file === '' || path.includes(':memory:')) return
  const real = resolveSymlinks(file)
  if (existsSync(real)) restrictSqliteLogs(real)
  else if (!succeeds(() => linkEmptyFile(real))) attempt(() => closeSync(createFile(real)))
}

/** SQLite takes a URI for a path. Undefined where it would make no file. */
function fileOfUri(uri: string): string | undefined {
  const url = new URL(uri, pathToFileURL('./'))
  return (url.searchParams.get('mode') ?? 'rwc') === 'rwc' && !url.searchParams.has('vfs') ? fileURLToPath(url) : undefined
}

/** The file is closed before it has its name: another thread may open and lock it from then on. */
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

/** Where a path leads, also when nothing is there yet. */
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
 * Opens a lock file, a socket or their folder to exactly those who may write
 * `main`: users share a file by its mode, and root works on the files of others.
 * Without `main` it is private.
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

/** Whoever may write the folder can put a link in the place of `path` at any moment. */
function setOwnerAndModeNoFollow(path: string, uid: number, gid: number, mode: number): void {
  const file = process.platform === 'linux' ? openSync(path, oPathFlag | constants.O_NOFOLLOW) : null
  try {
    const found = file === null ? lstatSync(path) : fstatSync(file)
    if (found.isSymbolicLink() || !isOwn(found) || (!found.isDirectory() && found.nlink > 1)) return
    const [name, chown, chmod] = file === null ? [path, lchownSync, lchmodSync] : [`/proc/self/fd/${file}`, chownSync, chmodSync]
    // The rights of a group are for that group alone.
    chmod(name, succeeds(() => chown(name, uid, gid)) || mode & 0o007 ? mode : mode & 0o700)
  } finally {
    if (file !== null) closeSync(file)
  }
}

/** Makes a folder that follows `main`. False when it is that of a user who has no right to `main`. */
export function makeFolderFor(path: string, main: string): boolean {
  makeFolder(path)
  const [{ uid }, owner] = [lstatSync(path), statOf(main)]
  if (owner !== undefined && (owner.mode & 0o022) === 0 && ![0, owner.uid, process.geteuid?.() ?? 0].includes(uid)) return false
  inheritPermissions(path, main)
  return true
}

/** Closes what Headrace alone uses, where every user could use it. A folder that hands down its group (setgid) is a volume of that group. */
export function restrictAccess(path: string): void {
  if (!isWorldAccessible(path)) return
  const folder = statOf(path)?.isDirectory() === true ? path : dirname(path)
  restrictMode(path, (statOf(folder)?.mode ?? 0) & setgid ? 0o7770 : 0o700)
  if (folder !== path) restrictSqliteLogs(path)
}

/** Access for a group is somebody's decision, and so is a folder for all, such as /tmp. */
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
