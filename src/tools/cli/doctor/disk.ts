/**
 * The checks of `headrace doctor` for the disk that holds a data directory: write access, free space, the type of file
 * system and the duration of an fsync.
 */
import { closeSync, constants, existsSync, fdatasyncSync, accessSync, rmSync, statfsSync, statSync, writeSync } from 'node:fs'
import { dirname, join, resolve } from 'node:path'
import { formatBytes, formatCount, formatDuration } from '../../../std/text/format.ts'
import { diskUsage } from '../../../std/os/machine.ts'
import { createFile } from '../../../std/os/private-files.ts'
import { type Finding, finding } from '../../../link/doctor-report-contract.ts'

export function nearestExistingFolder(dataDir: string): string {
  let folder = resolve(dataDir)
  while (!existsSync(folder)) folder = dirname(folder)
  return folder
}

export function checkFolder(dataDir: string): Finding {
  const path = resolve(dataDir)
  const folder = nearestExistingFolder(path)
  if (!statSync(folder).isDirectory()) return finding('data', 'error', `${folder} is not a directory`, 'Specify another data directory.')
  try {
    accessSync(folder, constants.R_OK | constants.W_OK | constants.X_OK)
    const probe = join(folder, `.headrace-doctor-${process.pid}`)
    closeSync(createFile(probe))
    rmSync(probe)
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException
    const remedy =
      code === 'EROFS'
        ? 'The file system is read-only. Mount it read-write, or specify another directory.'
        : code === 'ENOSPC'
          ? 'The disk is full: free some space.'
          : `Make the node's user the owner of the directory: chown -R $(id -u) ${folder}`
    return finding('data', 'error', `${folder} cannot be written (${code})`, remedy)
  }
  return finding('data', 'ok', folder === path ? path : `${path} (will be created)`)
}

const freeBytesMin = 64 * 1024 ** 2
const freeBytesRecommended = 1024 ** 3

export function checkSpace(dataDir: string, free: number = diskUsage(nearestExistingFolder(dataDir)).freeBytes): Finding {
  const found = `${formatBytes(free)} free`
  if (free < freeBytesMin)
    return finding('space', 'error', found, 'Free some space. With so little, the node cannot accept commands for long.')
  if (free < freeBytesRecommended)
    return finding('space', 'warn', found, 'Free some space, or lower waitingBytesMax: a backlog may take 4 GiB.')
  return finding('space', 'ok', found)
}

/** The names of file systems, by the magic number that statfs(2) returns on Linux. */
const fileSystems: Readonly<Record<number, string>> = {
  0xef53: 'ext4',
  0x58465342: 'xfs',
  0x9123683e: 'btrfs',
  0x2fc12fc1: 'zfs',
  0xf2f52010: 'f2fs',
  0x794c7630: 'overlay',
  0x01021994: 'tmpfs',
  0x858458f6: 'ramfs',
  0x6969: 'nfs',
  0xff534d42: 'cifs',
  0xfe534d42: 'smb2',
  0x65735546: 'fuse',
  0x01021997: '9p',
}
const memoryFileSystems = new Set(['tmpfs', 'ramfs'])
const networkFileSystems = new Set(['nfs', 'cifs', 'smb2', 'fuse', '9p'])

export function checkFileSystem(dataDir: string, type: number = statfsSync(nearestExistingFolder(dataDir)).type): Finding {
  if (process.platform !== 'linux') return finding('file-system', 'info', 'checked on Linux only')
  const name = fileSystems[type] ?? `type 0x${type.toString(16)}`
  if (memoryFileSystems.has(name))
    return finding(
      'file-system',
      'warn',
      `${name}: in memory, so the data is lost at a reboot`,
      'Use a directory on a disk, unless this is a test.',
    )
  if (networkFileSystems.has(name))
    return finding(
      'file-system',
      'error',
      `${name}: locks and fsync of a network file system cannot be trusted`,
      'Use a directory on a local disk.',
    )
  if (name === 'overlay')
    return finding(
      'file-system',
      'warn',
      'overlay: a container layer, so the data is lost with the container',
      'Mount a volume for the data.',
    )
  return finding('file-system', 'ok', name)
}

const syncsMax = 200
const syncMsMax = 3_000
const blockBytes = 4096
/** No disk confirms a write in less than this time, not even a disk with a battery-backed cache. */
const plausibleMsMin = 0.01
const slowMs = 20

export interface SyncTimes {
  readonly count: number
  readonly p50Ms: number
  readonly p99Ms: number
  readonly maxMs: number
}

/** Appends blocks to a temporary file and syncs after each block, as a database does. */
export function measureSync(folder: string): SyncTimes {
  const path = join(folder, `.headrace-doctor-${process.pid}`)
  const file = createFile(path)
  const block = Buffer.alloc(blockBytes, 1)
  const times: number[] = []
  try {
    const deadline = performance.now() + syncMsMax
    for (let n = 0; n < syncsMax && performance.now() < deadline; n++) {
      const startedAt = performance.now()
      writeSync(file, block)
      fdatasyncSync(file)
      times.push(performance.now() - startedAt)
    }
  } finally {
    closeSync(file)
    rmSync(path, { force: true })
  }
  times.sort((a, b) => a - b)
  const percentile = (fraction: number): number => times[Math.min(times.length - 1, Math.floor(times.length * fraction))] as number
  return { count: times.length, p50Ms: percentile(0.5), p99Ms: percentile(0.99), maxMs: percentile(1) }
}

/** `times` is null if nothing was measured because the folder is not writable. */
export function checkSync(times: SyncTimes | null): Finding {
  if (times === null) return finding('fsync', 'info', 'not measured: the folder cannot be written')
  const { p50Ms, p99Ms } = times
  const found = `${formatDuration(p50Ms)} per sync, p99 ${formatDuration(p99Ms)} (${formatCount(times.count)} samples): at most ${formatCount(1000 / p50Ms)} commits per second`
  const details = { ...times }
  if (p50Ms < plausibleMsMin) {
    return finding(
      'fsync',
      'warn',
      found,
      'No disk is that fast. Either the storage is memory, or some layer confirms the sync before the disk does. Acknowledged writes may not survive a power cut.',
      details,
    )
  }
  if (p50Ms > slowMs)
    return finding(
      'fsync',
      'warn',
      found,
      'The disk is slow. Larger batches keep the throughput up, but every response waits this long.',
      details,
    )
  return finding('fsync', 'ok', found, undefined, details)
}
