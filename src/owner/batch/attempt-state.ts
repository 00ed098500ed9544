/**
 * What the handlers of one batch attempt share, whatever their form: their inputs, their results, and how they fail.
 *
 * - `CommandsFailed` names the commands to blame: the batch is repeated without them.
 * - `HandlerFailed` blames nobody yet: the batch is split.
 * - A command that can be undone alone is noted in `HandlerResults.failed`, and the rest goes on.
 */
import type { Decision, Submitted } from '../../app/command.ts'
import type { Limits } from '../../app/options.ts'
import { withUserCodeTimeout } from '../../app/user-code-timeout.ts'
import { checkKey } from '../../cache/options.ts'
import type { Database } from '../../databases/contract.ts'
import type { Violation } from '../../databases/failure-contract.ts'
import type { Batch, StoredEvent, StoredOutcome } from '../../home/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { ValidatedInput } from '../admission/validate.ts'
import type { BatchHeartbeat } from './heartbeat.ts'
import type { Command } from '../command.ts'
import type { CostAccounting, Fallback } from '../costs/accounting.ts'
import { storedEvents } from './events.ts'
import { InputSnapshot } from './input-snapshots.ts'
import type { RetryDecision } from '../failures/retry-policy.ts'
import type { LockContention } from '../failures/lock-contention.ts'
import { callerId, outcomeOf } from '../outcome.ts'
import type { TableSchemas } from '../tables/schemas.ts'
import type { ConstraintViolations } from '../failures/constraint-violations.ts'

/** A server that answers others within a quarter of a handler's time, or in so many milliseconds, does not stand still. */
const stallProbeMsMin = 100

export interface Failure {
  readonly command: Command
  readonly error: unknown
}

/** Some commands of the batch cannot be applied. */
export class CommandsFailed extends Error {
  readonly failures: readonly Failure[]
  constructor(failures: readonly Failure[]) {
    super('Some commands of the batch failed')
    this.name = 'CommandsFailed'
    this.failures = failures
  }
}

/** A handler failed, and it is not known for which command. `error` may be any error, also one of the storage's own. */
export class HandlerFailed extends Error {
  readonly error: unknown
  constructor(error: unknown) {
    super('A handler failed')
    this.name = 'HandlerFailed'
    this.error = error
  }
}

export interface HandlerContext {
  readonly limits: Limits
  /** Topics that commands may emit to. */
  readonly topics: ReadonlySet<string>
  readonly heartbeats: Pick<BatchHeartbeat, 'alive'>
  readonly violations: ConstraintViolations
  readonly contention: LockContention
  readonly schemas: TableSchemas
  readonly costs: CostAccounting
}

/** What the handlers of a batch have done. */
export interface HandlerResults {
  readonly outcomes: Map<Command, StoredOutcome>
  /** Of commands that emitted any, in order. */
  readonly events: Map<Command, readonly StoredEvent[]>
  /** They failed alone, and the others go on. */
  readonly failed: RetryDecision[]
  /** Commands of keys that must wait for a failed one. */
  readonly keyBlocked: Command[]
  readonly invalidated: Set<string>
  readonly times: { loadMs: number; decideMs: number; saveMs: number }
}

export interface BatchInputs {
  /** Of commands that were read from home. */
  readonly revalidated: ReadonlyMap<Command, ValidatedInput>
  /** As they were before handlers got them. The tries of a batch share it. */
  readonly snapshots: Map<Command, InputSnapshot>
}

export interface AttemptState extends HandlerContext {
  readonly batch: Batch
  readonly results: HandlerResults
  readonly inputs: BatchInputs
  /** True if the batch has only table commands, whose last writes may go with the commit. */
  readonly mayDefer: boolean
  /** The names of table commands that have turned out to need a savepoint of their own in this attempt, and why. */
  readonly runsAlone: Map<string, Fallback>
  /** Keys of failed commands that are tried again. */
  readonly waitingKeys: Set<string>
  /** The segments that have not begun, the next one last. */
  remainingSegments: (readonly Command[])[]
  /** Refused ahead of their place, and the later ones of their keys: they run when no segment is left, in order, so that none is put off twice. */
  deferred: { readonly keys: Set<string>; readonly commands: Command[] } | null
}

export interface Segment {
  readonly commands: readonly Command[]
  readonly submitted: readonly Submitted<unknown>[]
  readonly databases: Readonly<Record<string, Database>>
  readonly timeoutMs: number
}

export function segmentOf(attempt: AttemptState, candidates: readonly Command[]): Segment {
  const commands =
    attempt.waitingKeys.size === 0 && attempt.deferred === null
      ? candidates
      : candidates.filter((command) => !deferIfKeyWaits(attempt, command))
  const options = commands[0]?.definition?.options
  const databases: Record<string, Database> = {}
  for (const [name, handle] of Object.entries(options?.databases ?? {})) databases[name] = attempt.batch.database(handle.name)
  return {
    commands,
    submitted: commands.map((command) => submittedOf(command, inputForHandler(attempt.inputs, command))),
    databases,
    timeoutMs: options?.timeoutMs ?? attempt.limits.handlerTimeoutMs,
  }
}

/** Of a command that ran alone, and was refused. False: it has to run once more, now. */
export function handleViolation(attempt: AttemptState, command: Command, violation: Violation): boolean {
  const { position, key } = command.entry
  const retryDecision = attempt.violations.decideRetry(command, violation)
  if (
    [...attempt.remainingSegments, attempt.deferred?.commands ?? []].some((waiting) =>
      waiting.some(({ entry }) => entry.position < position),
    )
  ) {
    attempt.deferred ??= { keys: new Set(), commands: [] }
    attempt.deferred.keys.add(key)
    attempt.deferred.commands.push(command)
  } else if (retryDecision === null) return false
  else recordFailure(attempt, retryDecision)
  return true
}

/** Nothing may pass a command of its own key that is tried again, or put off. */
export function deferIfKeyWaits({ waitingKeys, deferred, results }: AttemptState, command: Command): boolean {
  if (waitingKeys.has(command.entry.key)) results.keyBlocked.push(command)
  else if (deferred?.keys.has(command.entry.key) === true) deferred.commands.push(command)
  else return false
  return true
}

export function inputForHandler({ revalidated, snapshots }: BatchInputs, command: Command): ValidatedInput {
  const snapshot = snapshots.get(command)
  if (snapshot !== undefined) return snapshot.restore()
  const validated = command.validated ?? (revalidated.get(command) as ValidatedInput)
  snapshots.set(command, new InputSnapshot(validated, command.entry))
  return validated
}

export function submittedOf({ entry }: Command, { value, caller }: ValidatedInput): Submitted<unknown> {
  const { id, key, tenant, position, acceptedAt } = entry
  return { input: value, id: callerId(id), key, tenant, caller, position, acceptedAt }
}

export async function callHandler<T>(
  attempt: AttemptState,
  { commands, timeoutMs }: Pick<Segment, 'commands' | 'timeoutMs'>,
  name: string,
  handler: () => Promise<T> | T,
): Promise<T> {
  attempt.heartbeats.alive(timeoutMs)
  try {
    return await withUserCodeTimeout(`${name} of command '${commands[0]?.entry.command}'`, timeoutMs, handler)
  } catch (error) {
    attempt.contention.recordIfConflict(attempt.batch.failure, commands)
    throw (await externalTimeoutCause(attempt, error, timeoutMs)) ?? new HandlerFailed(error)
  }
}

/** Why a handler ran out of time, if it waited for its turn or a server stands still, and no command is to blame; else null. */
export async function externalTimeoutCause(
  { batch, contention }: AttemptState,
  error: unknown,
  timeoutMs: number,
): Promise<HeadraceError | null> {
  if (!HeadraceError.is(error) || error.code !== 'handler-timeout') return null
  if (contention.isWaiting) return new HeadraceError('row-locked', error.message, { cause: error })
  if ((await batch.stalled?.(Math.max(timeoutMs / 4, stallProbeMsMin))) !== true) return null
  return new HeadraceError('engine-unavailable', `A database has stalled. ${error.message}`, { cause: error })
}

export function recordFailure({ results, waitingKeys }: AttemptState, retryDecision: RetryDecision): void {
  results.failed.push(retryDecision)
  if (retryDecision.blocks) waitingKeys.add(retryDecision.entry.key)
}

/** Notes what a decision brings. Throws 'result-invalid', 'cache-key-invalid', 'topic-unknown' and 'message-invalid'. */
export function recordDecision(
  { results, limits, topics }: AttemptState,
  command: Command,
  submitted: Submitted<unknown>,
  decision: Decision,
): void {
  results.outcomes.set(command, outcomeOf(command.entry, decision, limits.resultBytesMax))
  if (!decision.accepted) return
  const { invalidates, events } = decision
  const invalidatesOf = command.definition?.options.invalidates
  if (invalidatesOf !== undefined) recordInvalidated(results, invalidatesOf(submitted.input as never, submitted as never))
  if (invalidates !== undefined) recordInvalidated(results, invalidates)
  if (events !== undefined && events.length !== 0) results.events.set(command, storedEvents(command.entry, events, topics))
}

/** Notes keys of cached answers that are old. They are checked now: once the batch is committed, nothing can be refused. */
function recordInvalidated({ invalidated }: HandlerResults, keys: readonly string[]): void {
  for (const key of keys) {
    if (invalidated.has(key)) continue
    checkKey('key', key)
    invalidated.add(key)
  }
}
