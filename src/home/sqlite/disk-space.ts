/** Measures the disk space that home uses and has left. A SQLite file never shrinks, but it reuses its free pages before it grows. */
import { diskUsage } from '../../std/os/machine.ts'
import type { HomeSpace } from '../contract.ts'
import type { AppFile } from './app-file.ts'

const pages = `select (page_count - freelist_count) * page_size as held, freelist_count * page_size as reusable
  from pragma_page_count, pragma_freelist_count, pragma_page_size`

/** Returns null if the file or the disk cannot report it. Errors are ignored, because the next write will detect them. */
export function spaceOf(file: AppFile): HomeSpace | null {
  try {
    const { held, reusable } = file.statement(pages).get() as { held: number; reusable: number }
    const { usedBytes, freeBytes } = diskUsage(file.path)
    // Some file systems do not report a size.
    if (usedBytes + freeBytes === 0) return null
    // A compressing file system can use fewer bytes than the file's page counts suggest, so `usedBytes` is clamped at zero.
    return { homeBytes: held, usedBytes: Math.max(0, usedBytes - reusable), leftBytes: freeBytes + reusable, reusableBytes: reusable }
  } catch {
    return null
  }
}
