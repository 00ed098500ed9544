/** The room of home on its disk. A SQLite file never shrinks: it writes to its free pages before it grows. */
import { diskUsage } from '../../std/os/machine.ts'
import type { HomeSpace } from '../contract.ts'
import type { AppFile } from './file.ts'

const pages = `select (page_count - freelist_count) * page_size as held, freelist_count * page_size as reusable
  from pragma_page_count, pragma_freelist_count, pragma_page_size`

/** Null when the file or the disk does not tell. What is wrong with them is for the next write to find. */
export function spaceOf(file: AppFile): HomeSpace | null {
  try {
    const { held, reusable } = file.run(pages).get() as { held: number; reusable: number }
    const { usedBytes, freeBytes } = diskUsage(file.path)
    // Some file systems know no size.
    if (usedBytes + freeBytes === 0) return null
    // One that compresses has used less than the file tells.
    return { homeBytes: held, usedBytes: Math.max(0, usedBytes - reusable), leftBytes: freeBytes + reusable, reusableBytes: reusable }
  } catch {
    return null
  }
}
