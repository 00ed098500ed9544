/**
 * The state that all forms of handlers share during one attempt of a batch: their inputs, their results and their
 * failures. A failure is reported in one of three ways:
 *
 * - `CommandsFailed` identifies the failing commands. The batch is retried without them.
 * - `HandlerFailed` does not identify a command. The batch is split.
 * - A failed command that can be rolled back alone is recorded in `HandlerResults.failed`, and the batch continues.
 */
import type { AnyCommand, Decision, Submitted } from '../../app/command.ts'
import type { Limits } from '../../app/options.ts'
import { withUserCodeTimeout } from '../../app/user-code-timeout.ts'
import { checkKey } from '../../components/cache/options.ts'
import type { Database, ReadDatabase } from '../../databases/contract.ts'
import { unwrapOrmError, type Violation } from '../../databases/failure-contract.ts'
import type { Batch, StoredOutcome } from '../../home/contract.ts'
import type { Partition } from '../../home/partition-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { describeType, discardPromise } from '../../std/options/arguments.ts'
import type { ValidatedInput } from '../admission/validate.ts'
import type { BatchHeartbeat } from './heartbeat.ts'
import type { Command } from '../command-state.ts'
import type { CostAccounting, Fallback } from './cost-accounting.ts'
import type { BatchFollowUps } from '../follow-ups/contract.ts'
import type { CancelChecker } from '../follow-ups/cancel-sampler.ts'
import type { SentMessages } from './sent-messages.ts'
import type { TableKnowledge } from '../live/table-knowledge.ts'
import type { WriteRecorder } from '../live/write-recorder.ts'
import { InputSnapshot } from './input-snapshot.ts'
import { type RetryDecision, unwantedRejectionError } from '../failures/retry-policy.ts'
import type { LockContention } from '../failures/lock-contention.ts'
import { callerId, cancelledOutcome, outcomeOf } from '../outcome.ts'
import { Reruns } from '../tables/reruns.ts'
import type { TableSchemas } from '../tables/schemas.ts'
import type { ConstraintViolations } from '../failures/constraint-violations.ts'

/** A server has not stalled if it responds to a probe within this time, or within a quarter of the handler's timeout. */
const stallProbeMsMin = 100

/** `error` may be any error, including a storage error. */
export class HandlerFailed extends Error {
  readonly error: unknown
  constructor(error: unknown) {
    super('A handler failed')
    this.name = 'HandlerFailed'
    this.error = error
  }
}

/** Thrown when the commands of a segment turn out to need one segment each. The whole batch is retried. */
export class SegmentSplit extends Error {
  constructor() {
    super('A segment must be split into single commands')
    this.name = 'SegmentSplit'
  }
}

/** Ends a head start that does not get its turn. */
export const discarded = new Error('A head start was discarded')

export interface HandlerContext {
  readonly limits: Limits
  readonly commands: ReadonlyMap<string, AnyCommand>
  readonly partition?: Partition | undefined
  readonly followUps: BatchFollowUps
  readonly cancelChecker?: CancelChecker | undefined
  readonly topics: ReadonlySet<string>
  readonly heartbeats: Pick<BatchHeartbeat, 'alive'>
  readonly violations: ConstraintViolations
  readonly contention: LockContention
  readonly schemas: TableSchemas
  readonly costs: CostAccounting
  readonly liveTables: TableKnowledge
}

export interface HandlerResults {
  readonly outcomes: Map<Command, StoredOutcome>
  readonly sent: SentMessages
  /** The commands that failed without failing the batch. */
  readonly failed: RetryDecision[]
  /** The commands that must wait because an earlier command of their key has failed. */
  readonly keyBlocked: Command[]
  readonly invalidated: Set<string>
  readonly times: { loadMs: number; decideMs: number; saveMs: number }
}

/** The inputs of the commands that were read from home, after they have been validated again. */
export type BatchInputs = ReadonlyMap<Command, ValidatedInput>

export interface AttemptState extends HandlerContext {
  /** Null if the app has no live query. */
  readonly liveWrites: WriteRecorder | null
  readonly batch: Batch
  readonly results: HandlerResults
  readonly inputs: BatchInputs
  /** True if the batch has only table commands, and their last writes may be sent together with the commit. */
  readonly mayDefer: boolean
  readonly isRetry: boolean
  /** Set for a head start (`head-start.ts`). Only speculation may come before this call. */
  readonly awaitTurn: (() => Promise<void>) | undefined
  /** The names of the table commands that turned out to need their own savepoint in this attempt, each with the reason. */
  readonly runsAlone: Map<string, Fallback>
  /** By the position of the command. */
  readonly reruns: Map<number, Reruns>
  /** The keys that a failed command has blocked in this attempt. Later commands of these keys must wait. */
  readonly waitingKeys: Set<string>
  /** The segments that have not started, in reverse order: the next segment is the last element. */
  remainingSegments: (readonly Command[])[]
  /**
   * A command is deferred until the rest of the batch has run if it violated a constraint when it ran ahead of earlier
   * commands. So are all later commands of its key. The deferred commands then run in their original order, so that no
   * command is deferred twice.
   */
  deferred: { readonly keys: Set<string>; readonly commands: Command[] } | null
}

export interface Segment {
  readonly commands: readonly Command[]
  readonly submitted: readonly Submitted<unknown>[]
  readonly databases: Readonly<Record<string, Database>>
  /** Like `Batch.committed`, for a name in `databases`. */
  readonly committed: (name: string) => ReadDatabase | undefined
  readonly timeoutMs: number
}

export function segmentOf(attempt: AttemptState, candidates: readonly Command[]): Segment {
  const commands = candidates.filter((command) => !skipIfHeldBack(attempt, command))
  const options = commands[0]?.definition?.options
  const databases: Record<string, Database> = {}
  // The names of one database share an object, by which ORM clients know each other's transactions.
  const shared = new Map<string, Database>()
  for (const [name, handle] of Object.entries(options?.databases ?? {}))
    databases[name] = shared.getOrInsertComputed(handle.name, () => attempt.batch.database(handle.name))
  return {
    commands,
    submitted: commands.map((command) => submittedOf(command, inputForHandler(attempt.inputs, command))),
    databases,
    committed: (name) => attempt.batch.committed?.(options?.databases?.[name]?.name ?? name),
    timeoutMs: options?.timeoutMs ?? attempt.limits.handlerTimeoutMs,
  }
}

/**
 * See `Batch.endScope`. The check of deferred constraints gets its own round trip only after a recent failure or lock
 * conflict, when it matters which command causes an error.
 */
export function endScope(
  { batch, isRetry, contention, violations }: AttemptState,
  commands: readonly Command[],
): Promise<void> | undefined {
  return batch.endScope?.(isRetry || contention.isActive || commands.some((command) => violations.hasFailed(command)))
}

export const rerunsOf = ({ reruns, violations }: AttemptState, position: number): Reruns =>
  reruns.getOrInsertComputed(position, () => new Reruns(violations.refusedTrialsOf(position)))

/** For a command that ran alone. Returns false if the command must be run again immediately. */
export function handleViolation(attempt: AttemptState, command: Command, violation: Violation): boolean {
  const { position, key } = command.entry
  const isEarly = [...attempt.remainingSegments, attempt.deferred?.commands ?? []].some((waiting) =>
    waiting.some(({ entry }) => entry.position < position),
  )
  const retryDecision = attempt.violations.decideRetry(command, violation, isEarly)
  if (isEarly) {
    attempt.deferred ??= { keys: new Set(), commands: [] }
    attempt.deferred.keys.add(key)
    attempt.deferred.commands.push(command)
  } else if (retryDecision === null) return false
  else recordFailure(attempt, retryDecision)
  return true
}

/**
 * Returns true for a cancelled follow-up, and for a command that would overtake a failed or deferred command that holds
 * up its key. Call it right before the command runs.
 */
export function skipIfHeldBack(attempt: AttemptState, command: Command): boolean {
  const { waitingKeys, deferred, results } = attempt
  if (waitingKeys.size > 0 && waitingKeys.has(command.entry.key)) results.keyBlocked.push(command)
  else if (deferred?.keys.has(command.entry.key) === true) deferred.commands.push(command)
  else return rejectIfCancelled(attempt, command)
  return true
}

/** Rejects a follow-up that an earlier commit, or a command that ran before it in this batch, has cancelled or replaced. */
export function rejectIfCancelled({ followUps, results }: AttemptState, command: Command): boolean {
  const name = command.entry.followUp?.name
  if (name === undefined || !(followUps.isCancelled(command) || results.sent.cancels(name))) return false
  results.outcomes.set(command, cancelledOutcome(command.entry))
  return true
}

/** Removes what has been recorded for a command whose changes were rolled back. */
export function discardResult({ results }: AttemptState, command: Command): void {
  results.outcomes.delete(command)
  results.sent.discard(command)
}

export function inputForHandler(revalidated: BatchInputs, command: Command): ValidatedInput {
  if (command.snapshot !== undefined) return command.snapshot.restore()
  const validated = command.validated ?? (revalidated.get(command) as ValidatedInput)
  command.snapshot = new InputSnapshot(validated, command.entry)
  return validated
}

export function submittedOf({ entry }: Command, { value, caller }: ValidatedInput): Submitted<unknown> {
  const { id, key, tenant, position, acceptedAt, followUp } = entry
  const submitted = { input: value, id: callerId(id), key, tenant, caller, position, acceptedAt }
  if (followUp === undefined) return submitted
  const { dueAt, performed, performError } = followUp
  if (performError !== undefined) return Object.assign(submitted, { dueAt, error: { ...performError } })
  return Object.assign(submitted, { dueAt, performed: performed === undefined ? undefined : (JSON.parse(performed) as unknown) })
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
  } catch (thrown) {
    const { error } = await unwrapOrmError(thrown)
    attempt.contention.recordIfConflict(attempt.batch.failure, commands)
    throw (await externalTimeoutCause(attempt, error, timeoutMs)) ?? new HandlerFailed(error)
  }
}

/**
 * Returns the cause if the handler was waiting for a row lock, or a database server has stalled, and otherwise null.
 * Such a timeout does not count against any command.
 */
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

/**
 * Records the outcome, the invalidated cache keys, the events and the follow-ups of a command. Throws 'result-invalid',
 * 'follow-up-rejected', 'cache-key-invalid', or an error of `SentMessages.add`.
 */
export function recordDecision(
  { results, limits, liveWrites }: AttemptState,
  command: Command,
  submitted: Submitted<unknown>,
  decision: Decision,
): void {
  const unwanted = decision.accepted ? null : unwantedRejectionError(command, decision)
  if (unwanted !== null) throw unwanted
  results.outcomes.set(command, outcomeOf(command.entry, decision, limits.resultBytesMax))
  if (!decision.accepted) return
  if (command.definition !== null) liveWrites?.recordCommand(command.definition)
  const { invalidates } = decision
  const invalidatesOf = command.definition?.options.invalidates
  if (invalidatesOf !== undefined)
    addInvalidatedKeys(results.invalidated, command.entry.command, invalidatesOf(submitted.input as never, submitted as never))
  if (invalidates !== undefined) addInvalidatedKeys(results.invalidated, command.entry.command, invalidates)
  results.sent.add(command, decision)
}

/** Throws 'cache-key-invalid'. The keys are checked before the commit, because a command cannot fail afterwards. */
function addInvalidatedKeys(invalidated: Set<string>, command: string, keys: unknown): void {
  // A string is iterable too, but each of its characters would count as a key.
  if (typeof keys !== 'object' || keys === null || !(Symbol.iterator in keys))
    throw invalidKeysError(command, keys, 'is', 'It must be a list of keys, as in [key], or [] for none.')
  for (const key of keys as Iterable<unknown>) {
    if (typeof key !== 'string') throw invalidKeysError(command, key, 'contains', "Each key must be a string, as a query's key returns it.")
    if (invalidated.has(key)) continue
    checkKey('key', key)
    invalidated.add(key)
  }
}

function invalidKeysError(command: string, value: unknown, verb: string, remedy: string): HeadraceError {
  discardPromise(value)
  return new HeadraceError(
    'cache-key-invalid',
    `The value of invalidates of command '${command}' ${verb} ${describeType(value)}. ${remedy}`,
  )
}
