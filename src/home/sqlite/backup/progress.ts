/** How far a backup or a restore is. */

export interface CopyProgress {
  /** In this order. A restore sums while it copies, and does not check again. */
  readonly phase: 'copying' | 'completing' | 'summing' | 'checking'
  /** Of this phase, over all files. Null where SQLite does the work, and does not tell. */
  readonly bytes: { readonly done: number; readonly total: number } | null
}

/** Is called for each piece of a file, so it only takes a note. */
export type OnProgress = (progress: CopyProgress) => void

/** Begins a phase of so many bytes. Returns what counts them. */
export function countBytes(onProgress: OnProgress, phase: CopyProgress['phase'], sizes: readonly number[]): (more: number) => void {
  const total = sizes.reduce((sum, size) => sum + size, 0)
  let done = 0
  onProgress({ phase, bytes: { done, total } })
  return (more) => {
    done += more
    onProgress({ phase, bytes: { done, total } })
  }
}
