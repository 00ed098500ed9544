/** Finds an in-memory folder for test data that does not need a real disk. */
import { existsSync, statfsSync } from 'node:fs'

const folder = '/dev/shm'
const freeBytesMin = 6 * 1024 ** 3

/**
 * Returns a folder in memory, where an fsync costs nothing, or undefined if the machine has no such folder with enough
 * free space. Data in this folder survives kill -9, as it does on a disk. Turning fsync off in a server's settings is
 * not an alternative, because Headrace checks these settings and warns.
 */
export function memoryFolder(): string | undefined {
  if (!existsSync(folder)) return undefined
  const { bavail, bsize } = statfsSync(folder)
  return bavail * bsize >= freeBytesMin ? folder : undefined
}
