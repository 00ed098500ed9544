/**
 * Backs up and restores all partitions of an app together. The backup has one ordinary backup for each partition, in the
 * folder `partition-N`, and the app's layout.
 *
 * A follow-up between two partitions is in the sender's file, in the target's file, or in both. Files from different
 * moments could lose it, or have its effect without its cause. So no partition may commit while the snapshots are taken,
 * and a partition is never restored alone.
 */
import { existsSync, readdirSync, readFileSync, rmSync } from 'node:fs'
import { basename, dirname, join } from 'node:path'
import { sqliteError } from '../../../connections/sqlite/errors.ts'
import { openToWrite } from '../../../connections/sqlite/file.ts'
import { claimGidOf } from '../../../databases/sql/ownership-claim-key.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { inheritPermissions, makeFolder, makeFolderForOwner, writeFile } from '../../../std/os/private-files.ts'
import { acquireSharedLock } from '../lock.ts'
import { layoutSuffix, partitionFolderOf, partitionFoldersIn, refuseUnfinishedRestore, restoreMarkerOf } from '../partition-layout.ts'
import { readHomeSummary } from '../read-only-home.ts'
import { fsyncPath } from './atomic-replace.ts'
import { type BackupResult, type CopiedCounts, copySnapshots, createAtomically, type HomeSnapshots, takeSnapshots } from './backup.ts'
import type { OnProgress } from './progress.ts'
import { corruptBackupError, filesOfCopy, partitionCountOfCopy, type RestoredFile, restoreApp } from './restore.ts'

/** The maximum time to wait until every partition has finished its batch. */
const blockMsMax = 5_000

/** Like `copyApp`. `homes` are the homes of all partitions, in order. */
export function copyPartitions(homes: readonly string[], folder: string, onProgress: OnProgress): Promise<BackupResult> {
  return createAtomically(folder, async (unfinished) => {
    const taken: HomeSnapshots[] = []
    try {
      await withoutCommits(homes, async () => {
        refuseUnfinishedRestore(homes)
        for (const home of homes) taken.push(await takeSnapshots(home))
      })
      const results: BackupResult[] = []
      for (const [index, snapshots] of taken.entries()) {
        const target = partitionFolderOf(unfinished, index)
        makeFolder(target)
        const { files, ...result } = await copySnapshots(snapshots, target, onProgress)
        fsyncPath(target)
        results.push({ ...result, files: files.map((file) => ({ ...file, name: `${basename(target)}/${file.name}` })) })
      }
      const { claims = [] } = readHomeSummary(homes[0] as string) ?? {}
      copyLayouts(dirname(dirname(homes[0] as string)), unfinished, (app) => claims.includes(claimGidOf(app)))
      return { files: results.flatMap(({ files }) => files), counts: sumOf(results.map(({ counts }) => counts)), queue: null }
    } finally {
      for (const { snapshot } of taken.flatMap(({ snapshots }) => snapshots)) snapshot.close()
    }
  })
}

/** Runs `action` while the running partitions wait for their file's write lock, and the stopped ones cannot start. */
async function withoutCommits(homes: readonly string[], action: () => Promise<void>): Promise<void> {
  const deadline = performance.now() + blockMsMax
  const releases: (() => void)[] = []
  try {
    for (const home of homes) releases.push(acquireSharedLock(home) ?? acquireWriteLock(home, deadline))
    await action()
  } finally {
    for (const release of releases) release()
  }
}

/** Tries without a pause, because a busy owner frees the lock only for a moment between two batches. Throws 'sql-busy'. */
function acquireWriteLock(path: string, deadline: number): () => void {
  const database = openToWrite(path)
  for (;;) {
    try {
      database.exec('pragma busy_timeout = 0; begin immediate')
      return () => database.close()
    } catch (error) {
      if (sqliteError(path, error).code === 'sql-busy' && performance.now() < deadline) continue
      database.close()
      throw error
    }
  }
}

/**
 * Like `filesOfCopy`, but returns the files of each partition. A backup without partitions has one entry. Throws
 * 'data-corrupt' unless the backup has all partitions, and 'partitions-differ' if the app in `dataDir` has another number.
 */
export function homesOfCopy(folder: string, dataDir: string): RestoredFile[][] {
  const found = partitionFoldersIn(folder)
  const homes =
    found.length === 0
      ? [filesOfCopy(folder, dataDir)]
      : found.map((_, index) => filesOfCopy(partitionFolderOf(folder, index), partitionFolderOf(dataDir, index)))
  const counts = homes.map((files) => partitionCountOfCopy(files) ?? 1)
  const other = counts.find((count) => count !== homes.length)
  if (other !== undefined)
    throw corruptBackupError(folder, `it has ${homes.length} of the app's ${other} partitions, which can only be restored together`)
  const name = basename(homes[0]?.at(-1)?.path ?? '')
  const existing = existsSync(join(dataDir, name)) ? 1 : readHomeSummary(join(partitionFolderOf(dataDir, 0), name))?.partitions
  if (existing === undefined || existing === homes.length) return homes
  throw new HeadraceError(
    'partitions-differ',
    `The backup has partitions: ${homes.length}, but the app in ${dataDir} has ${existing}. Restore it into another directory, with --data.`,
  )
}

/** Like `restoreApp`. No partition is replaced until all of them are locked, copied and verified. */
export async function restorePartitions(
  homes: readonly (readonly RestoredFile[])[],
  folder: string,
  dataDir: string,
  onProgress: OnProgress,
): Promise<CopiedCounts> {
  const marker = restoreMarkerOf(homes[0]?.at(-1)?.path as string)
  const counts: CopiedCounts[] = []
  const restoreFrom = async (index: number): Promise<void> => {
    const files = homes[index]
    if (files === undefined) {
      writeFile(marker, '')
      return fsyncPath(dirname(marker))
    }
    counts.push(await restoreApp(files, onProgress, () => restoreFrom(index + 1)))
  }
  makeFolderForOwner(dataDir)
  await restoreFrom(0)
  copyLayouts(folder, dataDir, () => true)
  rmSync(marker)
  fsyncPath(dirname(marker))
  return sumOf(counts)
}

function copyLayouts(from: string, to: string, isWanted: (app: string) => boolean): void {
  for (const name of readdirSync(from)) {
    if (!name.endsWith(layoutSuffix) || !isWanted(name.slice(0, -layoutSuffix.length))) continue
    writeFile(join(to, name), readFileSync(join(from, name), 'utf8'))
    inheritPermissions(join(to, name), to)
    fsyncPath(join(to, name))
  }
  fsyncPath(to)
}

function sumOf(all: readonly CopiedCounts[]): CopiedCounts {
  const sum = (name: keyof CopiedCounts): number => all.reduce((total, counts) => total + counts[name], 0)
  return { outcomes: sum('outcomes'), waiting: sum('waiting'), dead: sum('dead'), followUps: sum('followUps') }
}
