/**
 * The contract of the durable log that sagas, TCC and three-phase commit use.
 *
 * A *run* is one started saga, TCC transaction or three-phase commit. Its *records* form its journal, which lists each
 * call that was about to be made, and how the call ended. A running run has at most one *owner*, the process that calls
 * its steps.
 *
 * Every engine must guarantee the following:
 * - `start`, `append`, `claim` and `redrive` resolve only when their changes are durable.
 * - `claim` and `redrive` increase the epoch of the run. `append` checks the epoch in the same transaction as its
 *   write, and fails with 'saga-taken' if the run has a different epoch. Two processes therefore never both write to a
 *   run, even if each assumes that the other is dead. This guarantee depends on no clock.
 * - The records of a run are numbered 1, 2, 3 … without gaps. An append is atomic.
 * - `start` is idempotent by id.
 * - Every call ends within a bounded time. A call that cannot do its work fails with a code from Headrace's error
 *   table. If `append` fails with any error other than 'saga-taken', the append may still have been applied. The caller
 *   must then claim the run again and read its records.
 */

export type RunStatus = 'running' | 'completed' | 'undone' | 'parked'

/** A run id has 1 to 128 visible ASCII characters. */
export const runIdPattern = /^[\x21-\x7e]{1,128}$/
/** The stored name of a run consists of its kind, a slash, and the name of its definition. */
export const runNamePattern = /^[a-z0-9-]{1,16}\/[a-zA-Z][a-zA-Z0-9._-]{0,63}$/
export const runOwnerPattern = /^[A-Za-z0-9.:-]{1,100}$/

export interface NewRun {
  readonly id: string
  readonly name: string
  /** The permanent id by which other services identify the run. It matches `gidPattern`. */
  readonly gid: string
  /** The input of the run, as JSON. */
  readonly input: string
  /** The process that owns the run from its start, under epoch 1. If empty, any process can claim the run. */
  readonly owner: string
}

export interface StoredRun extends NewRun {
  readonly status: RunStatus
  readonly epoch: number
  /** The number of records in the run's journal. */
  readonly records: number
  /** The error that caused the run to be undone or parked, as JSON. Otherwise null. */
  readonly error: string | null
  /**
   * The start time of the run, in milliseconds since 1970. A run's timestamps are used only for display and retention,
   * and no protocol depends on them.
   */
  readonly startedAt: number
  readonly changedAt: number
}

export interface RunWrite {
  readonly id: string
  /** The epoch under which the writing process is executing the run. */
  readonly epoch: number
  /** The number of records that the writer expects the run's journal to have before this write. */
  readonly after: number
  /** The records to append to the run's journal, each as JSON. The list may be empty. */
  readonly records: readonly string[]
  /** If set, the write also ends or parks the run, and the run is then assigned to no process. By default, the run continues. */
  readonly end?: { readonly status: Exclude<RunStatus, 'running'>; readonly error: string | null }
}

export interface ClaimRequest {
  readonly owner: string
  /**
   * Only runs that are currently assigned to these processes are taken over. The empty string selects runs that are
   * assigned to no process.
   */
  readonly from: readonly string[]
  /** Only the runs of the definitions with these names are taken over. */
  readonly names: readonly string[]
  readonly limit: number
  /** The ids of runs that this process must not take ownership of. Default: none. */
  readonly except?: readonly string[]
}

export interface ListRequest {
  readonly status?: RunStatus | undefined
  readonly names?: readonly string[] | undefined
  /** Lists only the runs whose id sorts after this id. Use it to fetch the next page. */
  readonly after?: string | undefined
  readonly limit: number
}

/** The count of the runs that have the same name and status. */
export interface RunCensus {
  readonly name: string
  readonly status: 'running' | 'parked'
  /** The number of runs with this name and status. Always at least 1. */
  readonly count: number
  /** The start time of the oldest run with this name and status, in milliseconds since 1970. */
  readonly oldestStartedAt: number
}

export interface OwnerHeartbeat {
  readonly owner: string
  /**
   * The heartbeat counter of a process that executes runs. It increases while the process is alive. It is 0 for a
   * process that has runs assigned to it but has never sent a heartbeat.
   */
  readonly beats: number
}

export interface SagaLog {
  /** The engine that stores the saga log: 'memory', 'sqlite', 'postgres' or 'mysql'. */
  readonly engine: string
  /** Identifies where the runs are stored, so that operators see a run once even if two logs have it open. Contains no password. */
  readonly location?: string | undefined
  /**
   * Creates the run, unless a run with this id already exists. In both cases, the returned `run` is the run that the
   * saga log now stores.
   */
  start(run: NewRun): Promise<{ readonly created: boolean; readonly run: StoredRun }>
  /**
   * Assigns unfinished runs to the requesting process, and increases the epoch of each run. Only runs with the status
   * 'running' are claimed, the least recently changed first.
   */
  claim(request: ClaimRequest): Promise<StoredRun[]>
  append(write: RunWrite): Promise<void>
  /** Returns the runs with these ids, in no particular order. Unknown ids are skipped. */
  read(ids: readonly string[]): Promise<StoredRun[]>
  /** Returns the journal records of a run, in order. */
  records(id: string): Promise<string[]>
  list(request: ListRequest): Promise<StoredRun[]>
  /**
   * Counts the running and parked runs, grouped by name and status, in no particular order. If `names` is given, counts
   * only the runs with these names.
   */
  census(names?: readonly string[]): Promise<RunCensus[]>
  /**
   * Resumes a parked run: appends `record`, increases the epoch, and leaves the run assigned to no process. Returns
   * false if the run is not parked.
   */
  redrive(id: string, record: string): Promise<boolean>
  /**
   * Records a heartbeat of the orchestrator process `owner`. Returns the heartbeat counters of all processes that are
   * executing runs, and of all processes that have sent a heartbeat and have not been removed by `leave`.
   */
  beat(owner: string): Promise<OwnerHeartbeat[]>
  /** Releases all runs that the process `owner` is executing, and deletes the heartbeat of that process. */
  leave(owner: string): Promise<void>
  /**
   * Deletes the runs that completed or were undone before `before` (milliseconds since 1970), together with their
   * records. If `names` is given, deletes only the runs with these names. Returns the number of deleted runs.
   */
  prune(before: number, limit: number, names?: readonly string[]): Promise<number>
  close(): Promise<void>
}

/**
 * The tables of a saga log in a database. Their names do not start with `headrace_`, because the app's own transactions
 * insert into `saga_run`.
 */
export const runTable = 'saga_run'
export const recordTable = 'saga_record'
export const ownerTable = 'saga_owner'

/** A type alias instead of an interface, so that TypeScript accepts it as a row in methods such as `insertMany`. */
export type RunRow = {
  readonly id: string
  readonly name: string
  readonly gid: string
  readonly input: string
  readonly status: RunStatus
  readonly owner: string
  readonly epoch: number
  readonly records: number
  readonly error: string | null
  readonly started_at: number
  readonly changed_at: number
}

export function newRunRow({ id, name, gid, input, owner }: NewRun, now: number): RunRow {
  const epoch = owner === '' ? 0 : 1
  return { id, name, gid, input, status: 'running', owner, epoch, records: 0, error: null, started_at: now, changed_at: now }
}

/** Depending on the engine, integers may arrive as bigint or text. */
export function parseRunRow(row: Readonly<Record<string, unknown>>): StoredRun {
  return {
    id: String(row['id']),
    name: String(row['name']),
    gid: String(row['gid']),
    input: String(row['input']),
    status: String(row['status']) as RunStatus,
    owner: String(row['owner']),
    epoch: Number(row['epoch']),
    records: Number(row['records']),
    error: row['error'] === null || row['error'] === undefined ? null : String(row['error']),
    startedAt: Number(row['started_at']),
    changedAt: Number(row['changed_at']),
  }
}

export function parseRunCountRow(row: Readonly<Record<string, unknown>>): RunCensus {
  return {
    name: String(row['name']),
    status: String(row['status']) as RunCensus['status'],
    count: Number(row['count']),
    oldestStartedAt: Number(row['oldest']),
  }
}
