/**
 * Operator tools for a saga log: list the runs, show their progress, show why a run is parked, and redrive a parked
 * run. These functions need no orchestrator.
 */
import type { AttentionItem, AttentionResult, AttentionSource, ComponentGroup } from '../../../std/attention-contract.ts'
import { pause } from '../../../std/async/backoff.ts'
import { digestOfNames, fieldsOfRef, locationOf, payloadOf, refOf, resultOf } from '../../../std/attention-sources.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import type { ListRequest, RunStatus, SagaLog, StoredRun } from './log-contract.ts'
import type { RunView } from './orchestrator-contract.ts'
import { parseRecord, type RunRecord } from './journal.ts'
import { errorOf, namesOf, viewOf } from './run-view.ts'

const pageSize = 500
const pollMs = 200

const kinds = ['saga', 'tcc', 'three-phase']

/** A call to a saga step or to a participant. */
export interface RunCall {
  readonly branch: string
  readonly operation: string
  readonly attempts: number
}

export interface RunListing extends RunView {
  /** The calls that have started and not yet ended. For a parked run, the call that caused the run to be parked. */
  readonly at: readonly RunCall[]
  /** The total number of attempts over all calls of the run. */
  readonly calls: number
}

export interface RunStory extends RunListing {
  readonly records: readonly RunRecord[]
}

/** Lists runs with their progress, ordered by id. Reads the journal of every listed run. */
export async function listRuns(log: SagaLog, request: ListRequest): Promise<RunListing[]> {
  const listings: RunListing[] = []
  for (const run of await log.list(request)) listings.push(listingOf(run, await recordsOf(log, run.id)))
  return listings
}

export interface RunFilter {
  /** Default: the parked runs, followed by the running ones. */
  readonly status: RunStatus | undefined
  /** The name of a definition, with or without its kind. */
  readonly name: string | undefined
  readonly after: string | undefined
  readonly limit: number
}

export async function findRuns(log: SagaLog, { status, name, after, limit }: RunFilter): Promise<RunListing[]> {
  const found: RunListing[] = []
  for (const each of status === undefined ? (['parked', 'running'] as const) : [status])
    if (found.length < limit)
      found.push(...(await listRuns(log, { status: each, limit: limit - found.length, after, ...nameFilter(name) })))
  return found
}

/** Returns the ids of all parked runs, optionally only those of one definition. */
export async function listParkedIds(log: SagaLog, name: string | undefined): Promise<string[]> {
  const ids: string[] = []
  for (;;) {
    const after = ids.at(-1)
    const page = await log.list({ status: 'parked', limit: pageSize, ...nameFilter(name), ...(after === undefined ? {} : { after }) })
    ids.push(...page.map(({ id }) => id))
    if (page.length < pageSize) return ids
  }
}

/** The name may include the kind, as in `saga/trip`. A name without a kind matches definitions of every kind. */
function nameFilter(name: string | undefined): { readonly names?: readonly string[] } {
  if (name === undefined) return {}
  return { names: name.includes('/') ? [name] : kinds.map((kind) => `${kind}/${name}`) }
}

/** Returns one run with its journal, or null if no run has this id. */
export async function showRun(log: SagaLog, id: string): Promise<RunStory | null> {
  const [run] = await log.read([id])
  if (run === undefined) return null
  const records = await recordsOf(log, id)
  return { ...listingOf(run, records), records }
}

/**
 * Resumes a parked run.
 *
 * The run retries the call that parked it, with reset retry counts. It is assigned to no process, and an orchestrator
 * with its definition claims it at the next poll. Returns false if the run is not parked.
 */
export function redriveRun(log: SagaLog, id: string): Promise<boolean> {
  const record: RunRecord = { kind: 'redriven', at: Date.now() }
  return log.redrive(id, JSON.stringify(record))
}

export interface RunResult {
  readonly id: string
  readonly status: RunStatus
  readonly owner: string
  readonly error: RunListing['error']
}

/** Waits until none of the runs is still running or `waitMs` has elapsed, and returns the status of each run. */
export async function waitForRuns(log: SagaLog, ids: readonly string[], waitMs: number): Promise<RunResult[]> {
  const results = new Map<string, RunResult>()
  const deadline = performance.now() + waitMs
  for (;;) {
    const open = ids.filter((id) => (results.get(id)?.status ?? 'running') === 'running')
    for (const { id, status, owner, error } of await log.read(open))
      results.set(id, { id, status, owner, error: error === null ? null : (JSON.parse(error) as RunResult['error']) })
    const remaining = deadline - performance.now()
    if (remaining <= 0 || open.every((id) => results.get(id)?.status !== 'running')) return ids.flatMap((id) => results.get(id) ?? [])
    await pause(Math.min(pollMs, remaining))
  }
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

export interface InspectedOrchestrator {
  readonly deployment: string
  readonly log: SagaLog
  /** The stored names of the orchestrator's definitions. */
  readonly names: readonly string[]
  redrive(id: string): Promise<boolean>
}

export function parkedRunSource({ deployment, log, names, redrive }: InspectedOrchestrator): AttentionSource {
  const scope = digestOfNames(deployment, log.engine, locationOf(log))
  // The epoch of a run increases with every redrive, so a run that is parked again has a new ref.
  const refOfRun = ({ name, id, epoch, startedAt }: StoredRun): string => refOf(scope, name, id, epoch, startedAt)
  const redriveListed = async (ref: string, id: string): Promise<AttentionResult> => {
    const [run] = await log.read([id])
    return resultOf(ref, run !== undefined && refOfRun(run) === ref && (await redrive(id)) ? 'done' : 'gone')
  }
  return {
    kind: 'saga',
    label: `The saga log of the deployment '${deployment}'`,
    async read(limit) {
      const parked = (await log.census(names)).filter(({ status }) => status === 'parked')
      const runs = parked.length === 0 || limit === 0 ? [] : await log.list({ status: 'parked', names, limit })
      return parked.map(
        ({ name, count }): ComponentGroup => ({
          kind: 'saga',
          id: refOf(scope, name),
          advice: {
            where: `of '${name}'`,
            remedy: `See why: headrace saga ls --status parked --name ${name} --url LOG_URL. Remove the cause, then run: headrace saga redrive --all --name ${name} --url LOG_URL`,
          },
          total: count,
          isComplete: true,
          items: runs.filter((run) => run.name === name).map((run) => parkedRunItem(refOfRun(run), run)),
          errors: [],
        }),
      )
    },
    async act(_action, refs) {
      const results: AttentionResult[] = []
      let failure: string | null = null
      for (const ref of refs) {
        const [name = '', id = ''] = fieldsOfRef(scope, ref) ?? []
        if (!names.includes(name)) continue
        // Stop at the first failure. Otherwise every further run would wait for the timeout of a log that is unavailable.
        try {
          if (failure === null) results.push(await redriveListed(ref, id))
        } catch (error) {
          failure = errorMessage(error)
        }
        if (failure !== null) results.push(resultOf(ref, 'failed', failure))
      }
      return results
    },
  }
}

function parkedRunItem(ref: string, run: StoredRun): AttentionItem {
  const { kind, name, id } = namesOf(run)
  const { branch, operation, code, message } = errorOf(run)
  return {
    ref,
    name,
    id,
    code,
    message,
    at: run.changedAt,
    facts: [['Kind', kind], ...(branch === '' ? [] : [['Step', branch] as const, ['Operation', operation] as const])],
    payload: payloadOf(run.input),
    commandRef: null,
    actions: ['redrive'],
  }
}
