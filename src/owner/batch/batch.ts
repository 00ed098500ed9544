/**
 * Applies one batch in one transaction. The input is a list of commands. The results are outcomes, parked commands and
 * dead letters, and they all take effect with a single commit. The phases are:
 *
 *   look up    a command whose id already has an outcome gets that outcome
 *   handlers   run in segments of one kind of command each, in order per key (handlers.ts)
 *   failures   a failed command is parked for another attempt, or becomes a dead letter
 *              (owner/failures/retry-policy.ts)
 *   commit     writes home's record of these results together with the changes to the databases
 *
 * If `applyBatch` throws, nothing in the batch has taken effect (see `Batch.commit` for the exception). apply.ts uses
 * the error to decide what to do next.
 */
import { violationOf } from '../../databases/failure-contract.ts'
import type { Batch, BatchRecord, Committed, Entry, Home, KnownId, StoredOutcome } from '../../home/contract.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { type ValidatedInput, validateInputAndCaller } from '../admission/validate.ts'
import type { BatchHeartbeat } from './heartbeat.ts'
import type { WaitingCallers } from '../backlog/waiting-callers.ts'
import { type Command, databasesOf } from '../command-state.ts'
import { callHandlers } from './handlers.ts'
import { isStorageError, isRowLocked, type RetryDecision, postpone } from '../failures/retry-policy.ts'
import type { BatchEffects, PreparedChanges } from '../follow-ups/contract.ts'
import type { LogRecord } from '../command-log/lane-progress.ts'
import { isBatchedWithTables, segmentsOf } from './split-into-segments.ts'
import type { StallObserver } from '../observer.ts'
import { trackRejections } from './unhandled-rejections.ts'
import { CommandsFailed, type Failure } from './commands-failed.ts'
import type { HandlerContext, BatchInputs, HandlerResults } from './attempt-state.ts'

export interface BatchPlan {
  readonly ready: readonly Command[]
  /** The commands to park because their keys are blocked. A command that already has an outcome is not parked. */
  readonly keyBlocked: readonly Command[]
  /**
   * The commands that have already failed, for example in an earlier attempt. They are not applied again in this batch.
   * An entry is discarded if home knows its id, because the command may have failed before its id was looked up.
   */
  readonly failed: readonly RetryDecision[]
  /** These commands are parked like `keyBlocked`, but each of them also blocks its own key for a limited time. */
  readonly toPostpone: readonly Command[]
  /** If true, and `ready` has only table commands, BEGIN is sent with the first reads, and the last writes with the commit. */
  readonly mayDefer?: boolean
  /** Called before the handlers run, if any command that is ready to be applied has no outcome yet. */
  readonly beforeHandlers: () => void
  /** See `head-start.ts`. */
  readonly headStart?: { readonly begun: Promise<Batch>; readonly awaitTurn: () => Promise<void> }
}

export interface BatchResult {
  /** The outcome of each command, whether it was decided in this batch or earlier. Includes the outcomes of dead letters. */
  readonly outcomes: ReadonlyMap<Command, StoredOutcome>
  /** The commands whose id already had an outcome, or was used by an earlier command in the same batch. */
  readonly repeated: ReadonlySet<Command>
  /** The commands whose id is used by another command that is waiting in home. They were neither applied nor stored. */
  readonly duplicatesInHome: ReadonlyMap<Command, KnownId>
  readonly parked: readonly { readonly command: Command; readonly entry: Entry }[]
  readonly blocked: BatchRecord['blocked']
  readonly dead: BatchRecord['dead']
  /** `blocked` and `dead` were derived from this list. */
  readonly retryDecisions: readonly RetryDecision[]
  /** The keys of the cached query results that must be dropped before the outcomes are sent. */
  readonly invalidated: ReadonlySet<string>
  readonly events: number
  /** The caller must call the `committed` method of these changes. */
  readonly followUps: PreparedChanges | null
  readonly committed: Committed
  readonly times: Readonly<HandlerResults['times']> & { readonly commitMs: number }
}

/**
 * Returns the outcomes that this batch has decided, which must not be reported until the batch is visible in every
 * database. Failed commands are excluded: they have written nothing, and a redrive may replace their outcomes in the
 * meantime.
 */
export function outcomesAwaitingVisibility({ outcomes, repeated }: Pick<BatchResult, 'outcomes' | 'repeated'>): StoredOutcome[] {
  return [...outcomes].flatMap(([command, outcome]) => (repeated.has(command) || outcome.status === 'failed' ? [] : [outcome]))
}

export interface BatchContext extends HandlerContext {
  readonly home: Home
  readonly stalls: StallObserver
  /** Adds the read positions of the command log to each commit. Null if the app does not read commands from a log. */
  readonly log: { recordWith(commands: readonly Command[]): LogRecord | null } | null
  readonly backlog: { readonly position: number; readonly callers: Pick<WaitingCallers, 'committing'> }
  readonly heartbeats: Pick<BatchHeartbeat, 'alive' | 'waitsForDisk'>
  /** Called before a first attempt of table commands commits, if it parks no command. The next batch may then get a head start. */
  readonly onPlainCommit: (commands: readonly Command[]) => void
}

export async function applyBatch(context: BatchContext, plan: BatchPlan): Promise<BatchResult> {
  const { home, heartbeats, contention } = context
  const { callers } = context.backlog
  const { ready, keyBlocked, toPostpone, headStart } = plan
  if (headStart === undefined) context.stalls.enterPhase('begin')
  crashPoint('apply.before-load')
  // If home is a SQLite file, beginning the batch may first run a WAL checkpoint, which blocks the event loop.
  if (!home.shared) heartbeats.waitsForDisk()
  const mayDefer = plan.mayDefer === true && ready.length > 0 && ready.every(isBatchedWithTables)
  const batch = await (headStart?.begun ??
    home.begin(
      databasesOf(ready),
      [...ready, ...keyBlocked, ...toPostpone, ...plan.failed].map(({ entry }) => entry.id),
      mayDefer,
    ))
  let isCommitting = false
  try {
    const { fresh, failed, outcomes, repeated, duplicatesInHome, waiting, delayed } = lookUpIds(batch, plan)
    if (fresh.length > 0) plan.beforeHandlers()
    if (headStart === undefined) context.stalls.enterPhase('handlers')
    const inputs = await inputsOf(context, fresh)
    if (contention.isActive) await contention.beforeHandlers(batch, fresh)
    const options = { mayDefer, isRetry: plan.mayDefer === false, awaitTurn: headStart?.awaitTurn }
    const results = await trackRejections(() => callHandlers(context, batch, segmentsOf(fresh), inputs, options))
    if (headStart !== undefined) await headStart.awaitTurn()
    if (results.sent.isUsed) await results.sent.verify()
    if (contention.isActive) await contention.afterHandlers(batch)
    callers.committing = fresh
    isCommitting = true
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
    const attempt = { results, outcomes, parked: [...parked.values()], retryDecisions }
    const followUps = context.followUps.prepare(effectsOf(plan, attempt))
    const record = recordOf(context.backlog.position, attempt, followUps?.changes, fresh.length > 1)
    // Do not advance the log's read position yet past a command whose id already had an outcome. It may be a different command
    // that wrongly reuses the id, and that is detected only later, when its caller gets the reply.
    const logRecord = context.log?.recordWith([...results.outcomes.keys(), ...[...parked.values()].map(({ command }) => command)]) ?? null
    crashPoint('apply.before-commit')
    if (mayDefer && retryDecisions.length + parked.size === 0) context.onPlainCommit(ready)
    const committed = await batch.commit(logRecord === null ? record : { ...record, ...logRecord.record })
    logRecord?.committed()
    results.sent.checkCancels()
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
      followUps,
      committed,
      times: { commitMs: performance.now() - commitStartedAt, ...results.times },
    }
  } catch (error) {
    const { failure } = batch
    await batch.abort()
    // A head start may fail while its predecessor is still committing.
    if (isCommitting) callers.committing = []
    // If a handler timed out waiting for a row lock, the lock error appears only after the abort has cancelled the statement.
    if (failure === null && isRowLocked(batch.failure)) throw batch.failure
    // A handler may swallow a storage error, or throw an error that only looks like one. Only `batch.failure` shows reliably
    // whether the storage has failed.
    throw isStorageError(failure) || isRowLocked(failure) || violationOf(failure) !== null ? failure : error
  }
}

interface LookupResult {
  readonly fresh: Command[]
  /** The failed commands that remain after the lookup of their ids. */
  readonly failed: RetryDecision[]
  readonly waiting: Command[]
  /** The commands to park that must also block their keys. */
  readonly delayed: Command[]
  readonly outcomes: Map<Command, StoredOutcome>
  /** The commands whose id is used by another command in the same batch. */
  readonly repeated: Command[]
  readonly duplicatesInHome: Map<Command, KnownId>
}

/** A command is not applied if its id has an outcome, is waiting in home, or is already used in this batch. */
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
  // The keys whose failed command turned out to be a duplicate. That failure is discarded, so the commands that were
  // held back behind it must now block the key themselves.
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

/**
 * Home stores each input as it was sent, so the schemas of the running app version must convert it into the value that
 * handlers receive.
 */
async function inputsOf({ limits: { handlerTimeoutMs }, heartbeats }: BatchContext, commands: readonly Command[]): Promise<BatchInputs> {
  const inputs = new Map<Command, ValidatedInput>()
  const failures: Failure[] = []
  // Validate concurrently, as on arrival, because all of the schemas may be waiting for the same unavailable database.
  const revalidate = async (command: Command): Promise<void> => {
    const { definition, entry } = command
    command.snapshot = undefined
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
  return inputs
}

/**
 * For each key, returns its failed commands in order, up to the first one whose failure blocks the key. Later failed
 * commands of that key are returned separately in `behind`. They are parked, and run again later.
 */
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

function effectsOf(
  { ready, keyBlocked, toPostpone, failed }: BatchPlan,
  { results, parked, retryDecisions }: AttemptResults,
): BatchEffects {
  const dead = retryDecisions.filter(({ deadLetter }) => deadLetter !== null)
  const stored = new Set([...parked, ...dead].map(({ command }) => command))
  const finished: Entry[] = []
  for (const commands of [ready, keyBlocked, toPostpone, failed.map(({ command }) => command)])
    for (const command of commands) if (command.entry.followUp !== undefined && !stored.has(command)) finished.push(command.entry)
  return { sends: results.sent.sends(), finished, parked: parked.map(({ entry }) => entry), dead: dead.map(({ entry }) => entry) }
}

function recordOf(
  position: number,
  { results, outcomes, parked, retryDecisions }: AttemptResults,
  followUps: BatchRecord['followUps'],
  isShared: boolean,
): BatchRecord {
  const done: number[] = []
  for (const decided of [results.outcomes, outcomes])
    for (const command of decided.keys()) if (command.inHome) done.push(command.entry.position)
  return {
    position,
    outcomes: [...results.outcomes.values()],
    done,
    // Skip commands that are already parked in home and have not changed.
    parked: parked.filter(({ command, entry }) => !command.parked || command.entry !== entry).map(({ entry }) => entry),
    blocked: retryDecisions.filter(({ blocks }) => blocks).map(({ entry, retryAt }) => ({ key: entry.key, retryAt })),
    dead: retryDecisions.flatMap(({ deadLetter }) => (deadLetter === null ? [] : [deadLetter])),
    events: results.sent.events(),
    followUps,
    isShared,
    stale: results.invalidated.size === 0 ? [] : [...results.invalidated],
  }
}
