/**
 * Operator tools for a saga log: list the runs, show their progress, show why a run is parked, and redrive a parked
 * run. These functions need no orchestrator.
 */
import type { ListRequest, SagaLog, StoredRun } from './log-contract.ts'
import type { RunView } from './orchestrator-contract.ts'
import { parseRecord, type RunRecord } from './journal.ts'
import { viewOf } from './run-view.ts'

/** A call to a saga step or to a participant. */
export interface RunCall {
  readonly branch: string
  readonly operation: string
  /** The number of attempts that were started for this call. */
  readonly attempts: number
}

export interface RunListing extends RunView {
  /** The calls that have started and not yet ended. For a parked run, the call that caused the run to be parked. */
  readonly at: readonly RunCall[]
  /** The total number of attempts over all calls of the run. */
  readonly calls: number
}

export interface RunStory extends RunListing {
  /** The records of the run's journal, in order. */
  readonly records: readonly RunRecord[]
}

/** Lists runs with their progress, ordered by id. Reads the journal of every listed run. */
export async function listRuns(log: SagaLog, request: ListRequest): Promise<RunListing[]> {
  const listings: RunListing[] = []
  for (const run of await log.list(request)) listings.push(listingOf(run, await recordsOf(log, run.id)))
  return listings
}

/** Returns one run with its journal, or null if no run has this id. */
export async function showRun(log: SagaLog, id: string): Promise<RunStory | null> {
  const [run] = await log.read([id])
  if (run === undefined) return null
  const records = await recordsOf(log, id)
  return { ...listingOf(run, records), records }
}

/**
 * Resumes a parked run, so that it retries the call that caused it to be parked. The retry counts are reset. The run is
 * then assigned to no process, and an orchestrator that has the run's definition claims it at its next poll. Returns
 * false if the run is not parked.
 */
export function redriveRun(log: SagaLog, id: string): Promise<boolean> {
  const record: RunRecord = { kind: 'redriven', at: Date.now() }
  return log.redrive(id, JSON.stringify(record))
}

async function recordsOf(log: SagaLog, id: string): Promise<RunRecord[]> {
  return (await log.records(id)).map(parseRecord)
}

function listingOf(run: StoredRun, records: readonly RunRecord[]): RunListing {
  const open = new Map<string, RunCall>()
  const attempts = new Map<string, number>()
  let calls = 0
  for (const record of records) {
    if (record.kind !== 'call' && record.kind !== 'done' && record.kind !== 'failed') continue
    const { branch, operation } = record
    const key = `${branch}/${operation}`
    if (record.kind === 'call') {
      calls += 1
      attempts.set(key, record.attempt)
      open.set(key, { branch, operation, attempts: record.attempt })
    } else open.delete(key)
  }
  const view = viewOf(run)
  const { status, error } = view
  const parkedFor = status === 'parked' && error !== null && error.branch !== '' ? error : null
  const at =
    parkedFor !== null
      ? [
          {
            branch: parkedFor.branch,
            operation: parkedFor.operation,
            attempts: attempts.get(`${parkedFor.branch}/${parkedFor.operation}`) ?? 0,
          },
        ]
      : status === 'running'
        ? [...open.values()]
        : []
  return { ...view, at, calls }
}
