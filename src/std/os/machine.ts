/** The memory and the disks that this process has. */
import { statfsSync } from 'node:fs'
import { freemem, totalmem } from 'node:os'

/** Of the machine, or what its control group allows. */
export const memoryBytes = (): number => Math.min(totalmem(), process.constrainedMemory() || Number.POSITIVE_INFINITY)

/** How much of that is free. */
export const freeMemoryBytes = (): number => Math.min(freemem(), process.availableMemory())

/** The disk that a path is on. What only root may fill is neither used nor free. */
export function diskUsage(path: string): { readonly usedBytes: number; readonly freeBytes: number } {
  const { blocks, bfree, bavail, bsize } = statfsSync(path)
  return { usedBytes: (blocks - bfree) * bsize, freeBytes: bavail * bsize }
}
