/** The progress of a backup or a restore. */

export interface CopyProgress {
  /** The phases run in this order. A restore computes the checksums while it copies, and has no 'checking' phase. */
  readonly phase: 'copying' | 'completing' | 'summing' | 'checking'
  /** The progress of the phase, summed over all files. Null while SQLite does the work, because it reports no progress. */
  readonly bytes: { readonly done: number; readonly total: number } | null
}

/** Called for every chunk of a file, so the callback should do no more than record the progress. */
export type OnProgress = (progress: CopyProgress) => void

/** Reports the start of a phase on files of these sizes. Returns a function that adds processed bytes. */
export function countBytes(onProgress: OnProgress, phase: CopyProgress['phase'], sizes: readonly number[]): (more: number) => void {
  const total = sizes.reduce((sum, size) => sum + size, 0)
  let done = 0
  onProgress({ phase, bytes: { done, total } })
  return (more) => {
    done += more
    onProgress({ phase, bytes: { done, total } })
  }
}
