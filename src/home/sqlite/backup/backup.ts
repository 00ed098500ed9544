/**
 * Copies the SQLite files of an app into a folder, whether or not the app is running.
 *
 *   1 A read transaction takes a snapshot of each file. Home's snapshot is taken last.
 *   2 Each snapshot is copied while the app continues to run (snapshot.ts).
 *   3 The copy of home is opened as at startup, and applies missing redo to the other copies.
 *   4 The copies are checksummed and verified (verify.ts), with pauses if the app is running.
 *   5 The folder is renamed to its final name. Only then does the backup exist.
 *
 * The snapshots are taken one after the other, so the other files may lack home's last batches. Home has the redo of
 * these batches, so the finished backup matches home's snapshot.
 *
 * A backup never blocks a batch. If the app is not running, a start waits while the backup checks the app's WAL files.
 */
import { createHash } from 'node:crypto'
import { renameSync, rmSync, statSync } from 'node:fs'
import { basename, dirname, join, resolve } from 'node:path'
import { openToRead } from '../../../connections/sqlite/file.ts'
import { sqliteError } from '../../../connections/sqlite/errors.ts'
import { pause } from '../../../std/async/backoff.ts'
import { crashPoint } from '../../../std/crash-point.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { freeMemoryBytes } from '../../../std/os/machine.ts'
import { makeFolder, makeTemporaryFolder, writeFile } from '../../../std/os/private-files.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import type { HomeCounts } from '../../contract.ts'
import { verifyCopies } from './verify.ts'
import { checkIntegrity, type FileOptions } from '../integrity-check.ts'
import { lockHome, acquireSharedLock } from '../lock.ts'
import { type FileMarker, readMarker } from '../last-batch-marker.ts'
import { readChunks, createThrottle, writeChunks } from './chunked-copy.ts'
import { type DatabaseLocation, readLocations } from '../database-locations.ts'
import { countBytes, type OnProgress } from './progress.ts'
import { finishReplacement, isBeingReplaced, fsyncPath } from './atomic-replace.ts'
import { Snapshot } from './snapshot.ts'
import { openSqliteHome } from '../start.ts'

/** Lists the checksums in the format of `sha256sum -c`. A folder without this file is not a valid backup. */
export const sumsFile = 'SHA256SUMS'

/** How long a backup waits for an app that is still starting. */
const startWaitMsMax = 10_000
const startPauseMs = 20

export type CopiedCounts = Pick<HomeCounts, 'outcomes' | 'waiting' | 'dead' | 'followUps'>

export interface BackupResult {
  readonly files: readonly { readonly name: string; readonly bytes: number }[]
  readonly counts: CopiedCounts
  /** The name of the queue that the app's commands go through, or null if there is none. The backup does not include the queue. */
  readonly queue: string | null
}

interface FileSnapshot extends FileOptions {
  readonly snapshot: Snapshot
  readonly marker: FileMarker | null
}

export interface HomeSnapshots {
  readonly snapshots: readonly FileSnapshot[]
  readonly isRunning: boolean
}

export function locationsOf(home: string): DatabaseLocation[] {
  const reader = openToRead(home)
  try {
    return readLocations(reader)
  } finally {
    reader.close()
  }
}

/**
 * Backs up the app that has the given home file. The app may be running, but not in this process. `folder` must be new
 * or empty. Throws the same errors with which a start would refuse the files.
 */
export function copyApp(home: string, folder: string, onProgress: OnProgress = () => {}): Promise<BackupResult> {
  return createAtomically(folder, async (unfinished) => copySnapshots(await takeSnapshots(resolve(home)), unfinished, onProgress))
}

/** Lets `fill` write a backup into a temporary folder, and then gives that folder its final name. */
export async function createAtomically(folder: string, fill: (unfinished: string) => Promise<BackupResult>): Promise<BackupResult> {
  const parent = dirname(resolve(folder))
  makeFolder(parent)
  const unfinished = makeTemporaryFolder(join(parent, `${basename(folder)}.unfinished-`))
  try {
    const result = await fill(unfinished)
    fsyncPath(unfinished)
    crashPoint('backup.before-end')
    renameSync(unfinished, folder)
    fsyncPath(parent)
    return result
  } catch (error) {
    rmSync(unfinished, { recursive: true, force: true })
    throw copyError(error)
  }
}

/** Copies the snapshots of one home and its files into a folder, and verifies the copies. Closes the snapshots. */
export async function copySnapshots(
  { snapshots, isRunning }: HomeSnapshots,
  folder: string,
  onProgress: OnProgress,
): Promise<BackupResult> {
  const copies = snapshots.map(({ name }) => ({ name, path: join(folder, `${name}.sqlite`), schema: null }))
  try {
    const count = countBytes(
      onProgress,
      'copying',
      snapshots.map(({ snapshot }) => snapshot.bytes),
    )
    // Copy home first. Every write of the app goes to home's WAL, which keeps growing while the snapshot is open.
    for (const [index, { snapshot }] of [...snapshots.entries()].reverse()) {
      await writeChunks(snapshot.chunks(), (copies[index] as FileOptions).path, {
        isAppRunning: isRunning,
        onChunk: ({ length }) => count(length),
      })
      if (isRunning) snapshot.checkpointWal()
      snapshot.close()
      crashPoint('backup.between-files')
    }
  } finally {
    for (const { snapshot } of snapshots) snapshot.close()
  }
  const counts = await finalizeCopies(copies, onProgress)
  const sums = await sumsOf(copies, isRunning, onProgress)
  await verifyCopies(copies, createThrottle(isRunning), onProgress)
  writeFile(join(folder, sumsFile), sums)
  fsyncPath(join(folder, sumsFile))
  const files = copies.map(({ name, path }) => ({ name, bytes: statSync(path).size }))
  return { files, counts, queue: snapshots.at(-1)?.marker?.queue ?? null }
}

/** Converts an error from SQLite or the file system during a backup or restore to a `HeadraceError`. */
export function copyError(error: unknown): unknown {
  const { syscall, code } = error as NodeJS.ErrnoException
  if (syscall !== undefined)
    return new HeadraceError(code === 'ENOSPC' ? 'disk-full' : 'data-unreadable', errorMessage(error), { cause: error })
  return code === 'ERR_SQLITE_ERROR' ? sqliteError('of the app or its copy', error) : error
}

/**
 * Turns copies of an app's SQLite files into consistent databases. The copies must not be in use yet. Opens the last
 * file as home, applies missing redo to the other files, and leaves each database as a single file without a WAL.
 */
export async function finalizeCopies(copies: readonly FileOptions[], onProgress: OnProgress): Promise<HomeCounts> {
  onProgress({ phase: 'completing', bytes: null })
  const home = copies.at(-1) as FileOptions
  const opened = await openSqliteHome({ home, others: copies.slice(0, -1), servers: null, queue: null, outcomeRetentionMs: 0 })
  try {
    // The backup was taken during this command's attempt, which must not count against the command.
    if (opened.lastAttempted !== null) await opened.recordKill(opened.lastAttempted.position)
    return await opened.counts()
  } finally {
    await opened.close()
    for (const { path } of copies) removeWal(path)
    for (const suffix of ['.lock', '.stamp']) rmSync(home.path + suffix, { force: true })
  }
}

/**
 * Deletes the empty WAL of a copy, because a backup consists only of the main files. Throws 'disk-full' if the WAL is
 * not empty: on a full disk, home closes without an error and leaves its commits in the WAL.
 */
function removeWal(path: string): void {
  const log = statSync(`${path}-wal`, { throwIfNoEntry: false })
  if (log !== undefined && log.size > 0)
    throw new HeadraceError('disk-full', `There is not enough disk space to complete ${path}. Nothing was changed.`)
  for (const suffix of ['-wal', '-shm']) rmSync(path + suffix, { force: true })
  fsyncPath(path)
}

/** Home's snapshot is last in the list. */
export async function takeSnapshots(home: string): Promise<HomeSnapshots> {
  // Each attempt checks again whether the app is running, because a starting app may be killed between attempts.
  for (const deadline = performance.now() + startWaitMsMax; performance.now() < deadline; await pause(startPauseMs)) {
    if (isBeingReplaced(home)) finishRestore(home)
    const release = acquireSharedLock(home)
    try {
      const isRunning = release === null
      const snapshots = isBeingReplaced(home) ? null : trySnapshots(home, isRunning)
      if (snapshots !== null) return { snapshots, isRunning }
    } finally {
      release?.()
    }
  }
  throw new HeadraceError(
    'sql-busy',
    `The app of ${home} is still starting after ${startWaitMsMax / 1000} s. Try again when it is running.`,
  )
}

/** Returns null if the app was starting meanwhile, because the redo in home then cannot bring the other files up to date. */
function trySnapshots(home: string, isRunning: boolean): FileSnapshot[] | null {
  const snapshots: FileSnapshot[] = []
  let isConsistent = false
  try {
    const folder = dirname(home)
    const files = locationsOf(home).map(({ name, file }) => ({ name, path: resolve(folder, file ?? ''), schema: null }))
    for (const file of [...files.filter(({ path }) => path !== home), ...files.filter(({ path }) => path === home)]) {
      // SQLite reads damaged files without an error, so check the files first. A running node has already checked its files at startup.
      if (!isRunning) checkIntegrity(file, file.path === home).reader?.close()
      snapshots.push(snapshotFile(file, isRunning))
    }
    const { marker: homeMark, snapshot } = snapshots.at(-1) as FileSnapshot
    const selectRequiredBatch = snapshot.reader.prepare('select has from headrace_member where name = ?')
    const isReached = ({ name, marker }: FileSnapshot): boolean =>
      marker !== null &&
      marker.epoch === homeMark?.epoch &&
      marker.batch >= ((selectRequiredBatch.get(name) as { has: number } | undefined)?.has ?? 0)
    isConsistent = !isRunning || snapshots.every(isReached)
    return isConsistent ? snapshots : null
  } finally {
    if (!isConsistent) for (const { snapshot } of snapshots) snapshot.close()
  }
}

function snapshotFile(file: FileOptions, isRunning: boolean): FileSnapshot {
  const { name, path } = file
  let snapshot: Snapshot | null = null
  try {
    snapshot = new Snapshot(path, isRunning)
    return { ...file, snapshot, marker: readMarker(snapshot.reader, path) }
  } catch (error) {
    snapshot?.close()
    throw sqliteError(`${name}' (${path})`, error)
  }
}

/** Does nothing if another process holds home's lock, because that process finishes the interrupted restore. */
function finishRestore(home: string): void {
  let release: (() => void) | undefined
  try {
    release = lockHome(home)
    finishReplacement(home)
  } catch (error) {
    if (!HeadraceError.is(error) || error.code !== 'data-in-use') throw error
  } finally {
    release?.()
  }
}

/** Returns the content of `sumsFile`. */
async function sumsOf(copies: readonly FileOptions[], isRunning: boolean, onProgress: OnProgress): Promise<string> {
  const [throttle, yieldToLoop] = [createThrottle(isRunning), createThrottle(false)]
  const sizes = copies.map(({ path }) => statSync(path).size)
  const count = countBytes(onProgress, 'summing', sizes)
  // If the backup files fit in the page cache, this sequential read loads them into the cache. SQLite's integrity check would
  // otherwise read them from disk one page at a time.
  const fitsInCache = sizes.reduce((sum, size) => sum + size) < freeMemoryBytes() / 2
  let text = ''
  for (const { path } of copies) {
    const hash = createHash('sha256')
    for (const { bytes, bypassedCache } of readChunks(path, isRunning && !fitsInCache)) {
      hash.update(bytes)
      count(bytes.length)
      await (bypassedCache ? yieldToLoop() : throttle())
    }
    text += `${hash.digest('hex')}  ${basename(path)}\n`
  }
  return text
}
