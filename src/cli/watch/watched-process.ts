/** The information that `--watch` passes to the child process that it starts. */

export const watchedVariable = 'HEADRACE_WATCHED'
/** The file descriptor of a pipe to the watcher process. The pipe closes when the watcher exits for any reason. */
export const watcherFd = 3

export interface WatchInfo {
  /** True if this is a restart, and the previous process was still running when the file changed. */
  readonly again: boolean
}

const watchedJson = process.env[watchedVariable]
// Remove the variable so that child processes do not inherit it. The watcher did not start them.
delete process.env[watchedVariable]

/** The information from the watcher. Null if this process was not started by `--watch`. */
export const watchInfo: WatchInfo | null = watchedJson === undefined ? null : (JSON.parse(watchedJson) as WatchInfo)
