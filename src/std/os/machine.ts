/** Reports the memory and the disk space that are available to this process. */
import { statfsSync } from 'node:fs'
import { freemem, totalmem } from 'node:os'

/** Returns the total memory of the machine, or the limit of the process's control group if that limit is lower. */
export const memoryBytes = (): number => Math.min(totalmem(), process.constrainedMemory() || Number.POSITIVE_INFINITY)

/** Returns the free memory of the machine, or the memory left under the control group's limit if that is less. */
export const freeMemoryBytes = (): number => Math.min(freemem(), process.availableMemory())

/** Blocks that are reserved for root count as neither used nor free. */
export function diskUsage(path: string): { readonly usedBytes: number; readonly freeBytes: number } {
  const { blocks, bfree, bavail, bsize } = statfsSync(path)
  return { usedBytes: (blocks - bfree) * bsize, freeBytes: bavail * bsize }
}
