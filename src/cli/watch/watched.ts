/** What a process is told that `--watch` has started. */

/** The environment variable that tells it: the pid of the watcher, and whether the program ran until the change. */
export const watchedVariable = 'HEADRACE_WATCHED'

export interface Watched {
  readonly watcher: number
  readonly again: boolean
}

const told = process.env[watchedVariable]
// It is not true of the processes that this one starts.
delete process.env[watchedVariable]

/** Null when nobody watches this process. */
export const watched: Watched | null = told === undefined ? null : (JSON.parse(told) as Watched)
