/**
 * Copies the SQLite files of an app into a folder, whether it runs or not.
 *
 *   1 a reader on each file sees it as it is at one moment; that of home begins last
 *   2 each file is copied as its reader sees it, while the app goes on (snapshot.ts)
 *   3 home is opened on the copies, as a start does, and gives each what it lacks
 *   4 the copies are summed and checked (verify.ts); beside an app, with rests
 *   5 the folder gets its name: before that there is no copy
 *
 * The readers begin one after the other, so the other files may lack the last
 * batches of home. Home has their redo: what it sees is what the copy becomes.
 * No batch waits. A start waits while the logs of an app that does not run are examined.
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
import { errorMessage } from '../../../std/errors/thrown.ts'
import type { HomeCounts } from '../../contract.ts'
import { verifyCopies } from './verify.ts'
import { checkIntegrity, type FileOptions } from '../integrity-check.ts'
import { lockHome, acquireSharedLock } from '../lock.ts'
import { type FileMarker, readMarker } from '../file-marker.ts'
import { readChunks, createThrottle, writeChunks } from './chunked-copy.ts'
import { type DatabaseLocation, readLocations } from '../database-locations.ts'
import { countBytes, type OnProgress } from './progress.ts'
import { finishReplacement, isBeingReplaced, fsyncPath } from './atomic-replace.ts'
import { Snapshot } from './snapshot.ts'
import { openSqliteHome } from '../start.ts'

/** Checksums of the files of a copy, as `sha256sum -c` reads them. Without it, it is no copy. */
export const sumsFile = 'SHA256SUMS'

/** How long a start that goes on is waited for, in milliseconds. */
const startWaitMsMax = 10_000
const startPauseMs = 20

export interface BackupResult {
  readonly files: readonly { readonly name: string; readonly bytes: number }[]
  readonly counts: HomeCounts
  /** The queue that commands come through, which is not copied; null for none. */
  readonly queue: string | null
}

/** A file as it was at one moment. */
interface FileSnapshot extends FileOptions {
  readonly snapshot: Snapshot
  readonly mark: FileMarker | null
}

/** The databases of the app whose home this file is. */
export function locationsOf(home: string): DatabaseLocation[] {
  const reader = openToRead(home)
  try {
    return readLocations(reader)
  } finally {
    reader.close()
  }
}

/**
 * Copies the app whose home this file is, and which runs in another process if it runs. `folder` is
 * new, or empty. Throws what a start would refuse the files with.
 */
export async function copyApp(home: string, folder: string, onProgress: OnProgress = () => {}): Promise<BackupResult> {
  const parent = dirname(resolve(folder))
  makeFolder(parent)
  const unfinished = makeTemporaryFolder(join(parent, `${basename(folder)}.unfinished-`))
  try {
    const { snapshots, isRunning } = await takeSnapshots(resolve(home))
    const copies = snapshots.map(({ name }) => ({ name, path: join(unfinished, `${name}.sqlite`), schema: null }))
    try {
      const count = countBytes(
        onProgress,
        'copying',
        snapshots.map(({ snapshot }) => snapshot.bytes),
      )
      // Home first: all that the app does is in its log, which grows as long as somebody reads.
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
    writeFile(join(unfinished, sumsFile), sums)
    fsyncPath(join(unfinished, sumsFile))
    fsyncPath(unfinished)
    crashPoint('backup.before-end')
    const files = copies.map(({ name, path }) => ({ name, bytes: statSync(path).size }))
    renameSync(unfinished, folder)
    fsyncPath(parent)
    return { files, counts, queue: snapshots.at(-1)?.mark?.queue ?? null }
  } catch (error) {
    rmSync(unfinished, { recursive: true, force: true })
    throw copyError(error)
  }
}

/** What SQLite or the file system says of a copy, as an error of the table. */
export function copyError(error: unknown): unknown {
  const { syscall, code } = error as NodeJS.ErrnoException
  if (syscall !== undefined)
    return new HeadraceError(code === 'ENOSPC' ? 'disk-full' : 'data-unreadable', errorMessage(error), { cause: error })
  return code === 'ERR_SQLITE_ERROR' ? sqliteError('of the app or its copy', error) : error
}

/** Opens home, the last of these files, on copies that nobody uses yet: what they lack is redone, and each is one file again. */
export async function finalizeCopies(copies: readonly FileOptions[], onProgress: OnProgress): Promise<HomeCounts> {
  onProgress({ phase: 'completing', bytes: null })
  const home = copies.at(-1) as FileOptions
  const opened = await openSqliteHome({ home, others: copies.slice(0, -1), servers: null, queue: null, outcomeRetentionMs: 0 })
  try {
    // The copy was taken in the middle of its try, which says nothing about the command.
    if (opened.lastAttempted !== null) await opened.recordKill(opened.lastAttempted.position)
    return await opened.counts()
  } finally {
    await opened.close()
    for (const { path } of copies) removeWal(path)
    rmSync(`${home.path}.lock`, { force: true })
  }
}

/** A home closes well on a full disk too: its logs have everything then. A copy is its files alone. */
function removeWal(path: string): void {
  const log = statSync(`${path}-wal`, { throwIfNoEntry: false })
  if (log !== undefined && log.size > 0)
    throw new HeadraceError('disk-full', `There is not enough disk space to complete ${path}. Nothing was changed.`)
  for (const suffix of ['-wal', '-shm']) rmSync(path + suffix, { force: true })
  fsyncPath(path)
}

/** Home comes last. */
async function takeSnapshots(home: string): Promise<{ readonly snapshots: readonly FileSnapshot[]; readonly isRunning: boolean }> {
  // Whether the app runs is asked each time: its start may be killed.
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

/** Null when a start was under way: then the files are not on the way that redo knows. */
function trySnapshots(home: string, isRunning: boolean): FileSnapshot[] | null {
  const snapshots: FileSnapshot[] = []
  let isConsistent = false
  try {
    const folder = dirname(home)
    const files = locationsOf(home).map(({ name, file }) => ({ name, path: resolve(folder, file ?? ''), schema: null }))
    for (const file of [...files.filter(({ path }) => path !== home), ...files.filter(({ path }) => path === home)]) {
      // SQLite reads damaged files without a word. Those of a node that runs were looked at when it started.
      if (!isRunning) checkIntegrity(file, file.path === home).reader?.close()
      snapshots.push(snapshotFile(file, isRunning))
    }
    const { mark: homeMark, snapshot } = snapshots.at(-1) as FileSnapshot
    const selectRequiredBatch = snapshot.reader.prepare('select has from headrace_member where name = ?')
    const isReached = ({ name, mark }: FileSnapshot): boolean =>
      mark !== null &&
      mark.epoch === homeMark?.epoch &&
      mark.batch >= ((selectRequiredBatch.get(name) as { has: number } | undefined)?.has ?? 0)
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
    return { ...file, snapshot, mark: readMarker(snapshot.reader, path) }
  } catch (error) {
    snapshot?.close()
    throw sqliteError(`${name}' (${path})`, error)
  }
}

/** Finishes a restore that was killed, unless somebody has the lock: then that one does. */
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

/** The text of `sumsFile`. */
async function sumsOf(copies: readonly FileOptions[], isRunning: boolean, onProgress: OnProgress): Promise<string> {
  const [throttle, yieldToLoop] = [createThrottle(isRunning), createThrottle(false)]
  const sizes = copies.map(({ path }) => statSync(path).size)
  const count = countBytes(onProgress, 'summing', sizes)
  // What can stay in the cache is brought there in its order: SQLite's check would read it page by page.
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
