/** What a process is told that `--watch` has started. */

export const watchedVariable = 'HEADRACE_WATCHED'
/** A pipe that closes when the watcher ends, however it does. */
export const watcherFd = 3

export interface WatchInfo {
  /** Whether the program ran until the change. */
  readonly again: boolean
}

const watchedJson = process.env[watchedVariable]
// It is not true of the processes that this one starts.
delete process.env[watchedVariable]

/** Null when nobody watches this process. */
export const watchInfo: WatchInfo | null = watchedJson === undefined ? null : (JSON.parse(watchedJson) as WatchInfo)
