/**
 * Applies one batch in one transaction: a function. Commands go in; outcomes,
 * parked commands and dead letters come out, all of them true by one commit.
 *
 *   look up    ids that have an outcome are answered from it
 *   handlers   segments of one kind of command each, in order per key (handlers.ts)
 *   judge      what failed is parked for another try, or a dead letter (owner/failures/retry-policy.ts)
 *   commit     home's record of all that, with the changes on the databases
 *
 * When it throws, nothing of the batch is true (but see `Batch.commit`), and
 * apply.ts knows by the error what to do.
 */
import { databasesIn } from '../../app/table.ts'
import { violationOf } from '../../databases/failure-contract.ts'
import type { Batch, BatchRecord, Committed, Entry, Home, KnownId, StoredOutcome } from '../../home/contract.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { type ValidatedInput, validateInputAndCaller } from '../admission/validate.ts'
import type { BatchHeartbeat } from './heartbeat.ts'
import type { Callers } from '../backlog/callers.ts'
import type { Command } from '../command.ts'
import { callHandlers } from './handlers.ts'
import { isStorageError, isRowLocked, type RetryDecision, postpone } from '../failures/retry-policy.ts'
import type { LogRecord } from '../command-log/lane-progress.ts'
import { isBatchedWithTables, segmentsOf } from './segments.ts'
import type { Stalls } from '../health/stall-tracker.ts'
import { trackRejections } from './unhandled-rejections.ts'
import { CommandsFailed, type Failure, type HandlerContext, type BatchInputs, type HandlerResults } from './attempt-state.ts'

/** What a batch is made of. */
export interface BatchPlan {
  /** To be applied, in order. */
  readonly ready: readonly Command[]
  /** To be parked, since their keys are blocked, unless they are decided already. */
  readonly keyBlocked: readonly Command[]
  /** Failed before: they are not applied again. A verdict is void when home knows the id: the command may have failed before it was looked up. */
  readonly failed: readonly RetryDecision[]
  /** The same as `keyBlocked`, but it is for them that their keys are blocked, for a while. */
  readonly toPostpone: readonly Command[]
  readonly snapshots: BatchInputs['snapshots']
  /** If true, and all of `ready` are table commands, BEGIN goes with the first reads, and the last writes go with the commit. */
  readonly mayDefer?: boolean
  /** Home stores the commands as suspects, although they are none. Those that stay parked are therefore written again. */
  readonly clearsSuspects?: boolean
  /** Called when some of `ready` have no outcome yet, before their handlers. */
  readonly beforeHandlers: () => void
}

export interface BatchResult {
  /** By command, decided now or before; those of dead letters as well. */
  readonly outcomes: ReadonlyMap<Command, StoredOutcome>
  /** Commands whose id had an outcome, or stood in the batch before them. */
  readonly repeated: ReadonlySet<Command>
  /** Commands under whose id home keeps another one; nothing was done for them. */
  readonly duplicatesInHome: ReadonlyMap<Command, KnownId>
  /** Commands that wait in home for their key, as home keeps them. */
  readonly parked: readonly { readonly command: Command; readonly entry: Entry }[]
  readonly blocked: BatchRecord['blocked']
  readonly dead: BatchRecord['dead']
  /** What is behind `blocked` and `dead`. */
  readonly retryDecisions: readonly RetryDecision[]
  /** Keys of cached answers that must be dropped before the outcomes go out. */
  readonly invalidated: ReadonlySet<string>
  /** How many events the batch has added to those that wait to be published. */
  readonly events: number
  readonly committed: Committed
  readonly times: Readonly<HandlerResults['times']> & { readonly commitMs: number }
}

/**
 * The outcomes that this batch has decided itself, which must wait until every database shows the batch. That excludes
 * failed commands: they have written nothing, and a redrive may replace their outcomes in the meantime.
 */
export function outcomesAwaitingVisibility({ outcomes, repeated }: Pick<BatchResult, 'outcomes' | 'repeated'>): StoredOutcome[] {
  return [...outcomes].flatMap(([command, outcome]) => (repeated.has(command) || outcome.status === 'failed' ? [] : [outcome]))
}

export interface BatchContext extends HandlerContext {
  readonly home: Home
  readonly stalls: Stalls
  /** Null without a log beside the path. */
  readonly log: { recordWith(commands: readonly Command[]): LogRecord | null } | null
  /** Of `Waiting`. */
  readonly backlog: { readonly position: number; readonly callers: Pick<Callers, 'committing'> }
  readonly heartbeats: Pick<BatchHeartbeat, 'alive' | 'waitsForDisk'>
}

export async function applyBatch(context: BatchContext, plan: BatchPlan): Promise<BatchResult> {
  const { home, heartbeats, contention } = context
  const { callers } = context.backlog
  const { ready, keyBlocked, toPostpone } = plan
  context.stalls.enterPhase('begin')
  crashPoint('apply.before-load')
  // A home in files may move its log first, which holds the event loop for as long as the disk needs.
  if (!home.shared) heartbeats.waitsForDisk()
  const mayDefer = plan.mayDefer === true && ready.length > 0 && ready.every(isBatchedWithTables)
  const batch = await home.begin(
    databasesOf(ready),
    [...ready, ...keyBlocked, ...toPostpone, ...plan.failed].map(({ entry }) => entry.id),
    mayDefer,
  )
  try {
    const { fresh, failed, outcomes, repeated, duplicatesInHome, waiting, delayed } = lookUpIds(batch, plan)
    if (fresh.length > 0) plan.beforeHandlers()
    context.stalls.enterPhase('handlers')
    const inputs = await inputsOf(context, fresh, plan.snapshots)
    if (contention.isActive) await contention.beforeHandlers(batch, fresh)
    const results = await trackRejections(() => callHandlers(context, batch, segmentsOf(fresh), inputs, mayDefer))
    if (contention.isActive) await contention.afterHandlers(batch)
    callers.committing = fresh
    heartbeats.waitsForDisk()

    const { retryDecisions, behind } = firstFailurePerKey([
      ...failed,
      ...results.failed,
      ...delayed.map((each) => postpone(each, context.limits)),
    ])
    for (const { command, outcome } of retryDecisions) if (outcome !== null) results.outcomes.set(command, outcome)
    const parked = new Map<string, { command: Command; entry: Entry }>()
    const retried = retryDecisions.filter(({ outcome }) => outcome === null)
    const toPark = [...retried, ...[...waiting, ...results.keyBlocked, ...behind].map((command) => ({ command, entry: command.entry }))]
    for (const { command, entry } of toPark.sort((a, b) => a.entry.position - b.entry.position)) {
      if (parked.has(entry.id)) repeated.push(command)
      else parked.set(entry.id, { command, entry })
    }

    context.stalls.enterPhase('commit')
    const commitStartedAt = performance.now()
    const record = recordOf(context.backlog.position, plan, { results, outcomes, parked: [...parked.values()], retryDecisions })
    // A command that was decided before may be another one under the same id: that is known only when its caller is told.
    const logRecord = context.log?.recordWith([...results.outcomes.keys(), ...[...parked.values()].map(({ command }) => command)]) ?? null
    crashPoint('apply.before-commit')
    const committed = await batch.commit(logRecord === null ? record : { ...record, ...logRecord.record })
    logRecord?.committed()
    crashPoint('acknowledge.before')
    if (contention.isActive) contention.afterCommit()

    const repeats = new Set([...outcomes.keys(), ...repeated])
    for (const [command, outcome] of results.outcomes) outcomes.set(command, outcome)
    const byId = repeated.length === 0 ? new Map<string, StoredOutcome>() : new Map(record.outcomes.map((each) => [each.id, each]))
    for (const command of repeated) {
      const outcome = byId.get(command.entry.id)
      const first = parked.get(command.entry.id)
      if (outcome !== undefined) outcomes.set(command, outcome)
      else if (first !== undefined) duplicatesInHome.set(command, { id: first.entry.id, known: 'waiting', digest: first.entry.digest })
    }
    return {
      outcomes,
      repeated: repeats,
      duplicatesInHome,
      parked: [...parked.values()],
      blocked: record.blocked,
      dead: record.dead,
      retryDecisions,
      invalidated: results.invalidated,
      events: record.events.length,
      committed,
      times: { commitMs: performance.now() - commitStartedAt, ...results.times },
    }
  } catch (error) {
    const { failure } = batch
    await batch.abort()
    callers.committing = []
    // The statement of a handler that ran out of time tells only when it is cancelled that it waited for a row.
    if (failure === null && isRowLocked(batch.failure)) throw batch.failure
    // A handler may hide that the storage has failed, and it may throw the storage's own errors: only the batch tells.
    throw isStorageError(failure) || isRowLocked(failure) || violationOf(failure) !== null ? failure : error
  }
}

function databasesOf(commands: readonly Command[]): string[] {
  const names = new Set<string>()
  for (const definition of new Set(commands.map((command) => command.definition)))
    for (const handle of databasesIn(definition?.options)) names.add(handle.name)
  return [...names]
}

interface LookupResult {
  /** To be applied. */
  readonly fresh: Command[]
  /** Verdicts that count. */
  readonly failed: RetryDecision[]
  /** To be parked. */
  readonly waiting: Command[]
  /** To be parked, and to block their keys. */
  readonly delayed: Command[]
  readonly outcomes: Map<Command, StoredOutcome>
  /** Second copies of an id within the batch. */
  readonly repeated: Command[]
  readonly duplicatesInHome: Map<Command, KnownId>
}

/** Commands that have an outcome or wait in home, and second copies of an id within the batch, are not applied. */
function lookUpIds(batch: Batch, { ready, keyBlocked, toPostpone, failed }: BatchPlan): LookupResult {
  const found: LookupResult = {
    fresh: [],
    failed: [],
    waiting: [],
    delayed: [],
    outcomes: new Map(),
    repeated: [],
    duplicatesInHome: new Map(),
  }
  const ids = new Set<string>()
  const classify = (command: Command, target: Command[]): void => {
    const { id } = command.entry
    const outcome = batch.outcomes.get(id)
    const known = command.inHome ? undefined : batch.waiting.get(id)
    if (outcome !== undefined) found.outcomes.set(command, outcome)
    else if (known !== undefined) found.duplicatesInHome.set(command, known)
    else if (ids.has(id)) found.repeated.push(command)
    else {
      ids.add(id)
      target.push(command)
    }
  }
  const stillFailed: Command[] = []
  // Keys that a void verdict would have blocked: commands that are held behind it have to block them.
  const unblocked = new Set<string>()
  for (const retryDecision of failed) {
    classify(retryDecision.command, stillFailed)
    if (stillFailed.at(-1) === retryDecision.command) found.failed.push(retryDecision)
    else if (retryDecision.blocks) unblocked.add(retryDecision.entry.key)
  }
  for (const command of ready) classify(command, found.fresh)
  for (const command of toPostpone) classify(command, found.delayed)
  for (const command of keyBlocked) classify(command, unblocked.has(command.entry.key) ? found.delayed : found.waiting)
  return found
}

/** Home keeps inputs as they were sent: the schemas of the version that applies them make them what handlers take. */
async function inputsOf(
  { limits: { handlerTimeoutMs }, heartbeats }: BatchContext,
  commands: readonly Command[],
  snapshots: BatchInputs['snapshots'],
): Promise<BatchInputs> {
  const inputs = new Map<Command, ValidatedInput>()
  const failures: Failure[] = []
  // Side by side, as when they came: all of them may wait for one database that is away.
  const revalidate = async (command: Command): Promise<void> => {
    const { definition, entry } = command
    snapshots.delete(command)
    heartbeats.alive(definition?.options.timeoutMs ?? handlerTimeoutMs)
    try {
      if (definition === null)
        throw new HeadraceError(
          'command-unknown',
          `The app has no command '${entry.command}' any more. Define the command again, then redrive the dead letter.`,
        )
      inputs.set(command, await validateInputAndCaller(definition, JSON.parse(entry.input), entry.caller, handlerTimeoutMs))
    } catch (error) {
      failures.push({ command, error })
    }
  }
  const unchecked = commands.filter(({ validated }) => validated === null)
  if (unchecked.length > 0) await Promise.all(unchecked.map(revalidate))
  if (failures.length > 0) throw new CommandsFailed(failures)
  return { revalidated: inputs, snapshots }
}

/** Of the commands of one key that failed, the first whose key must wait counts; the others stand behind it, and have their turn later. */
function firstFailurePerKey(failed: readonly RetryDecision[]): { retryDecisions: RetryDecision[]; behind: Command[] } {
  const blockedKeys = new Set<string>()
  const retryDecisions: RetryDecision[] = []
  const behind: Command[] = []
  for (const retryDecision of [...failed].sort((a, b) => a.entry.position - b.entry.position)) {
    const { command, entry, blocks } = retryDecision
    if (blockedKeys.has(entry.key)) behind.push(command)
    else retryDecisions.push(retryDecision)
    if (blocks) blockedKeys.add(entry.key)
  }
  return { retryDecisions, behind }
}

interface AttemptResults {
  readonly results: HandlerResults
  readonly outcomes: ReadonlyMap<Command, StoredOutcome>
  readonly parked: BatchResult['parked']
  readonly retryDecisions: readonly RetryDecision[]
}

function recordOf(
  position: number,
  { clearsSuspects = false }: BatchPlan,
  { results, outcomes, parked, retryDecisions }: AttemptResults,
): BatchRecord {
  const done: number[] = []
  for (const decided of [results.outcomes, outcomes])
    for (const command of decided.keys()) if (command.inHome) done.push(command.entry.position)
  return {
    position,
    outcomes: [...results.outcomes.values()],
    done,
    // Home has those already that stay as they are.
    parked: parked.filter(({ command, entry }) => clearsSuspects || !command.parked || command.entry !== entry).map(({ entry }) => entry),
    blocked: retryDecisions.filter(({ blocks }) => blocks).map(({ entry, retryAt }) => ({ key: entry.key, retryAt })),
    dead: retryDecisions.flatMap(({ deadLetter }) => (deadLetter === null ? [] : [deadLetter])),
    events: results.events.size === 0 ? [] : [...results.events.values()].flat(),
    stale: results.invalidated.size === 0 ? [] : [...results.invalidated],
  }
}
