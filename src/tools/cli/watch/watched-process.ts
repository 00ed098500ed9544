/** The information that `--watch` passes to the child process that it starts. */

export const watchedVariable = 'HEADRACE_WATCHED'
/** The file descriptor of a pipe to the watcher process. The pipe closes when the watcher exits for any reason. */
export const watcherFd = 3

export interface WatchInfo {
  /** True if `--watch` restarted the program after a file changed, and the previous process was still running at that time. */
  readonly again: boolean
}

const watchedJson = process.env[watchedVariable]
// This process's own children were not started by `--watch`, and must not inherit the variable.
delete process.env[watchedVariable]

/** Null if this process was not started by `--watch`. */
export const watchInfo: WatchInfo | null = watchedJson === undefined ? null : (JSON.parse(watchedJson) as WatchInfo)
