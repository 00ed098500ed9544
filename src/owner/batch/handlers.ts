/**
 * Calls the handlers of a batch, one segment (`split-into-segments.ts`) at a time. The form of a handler determines how
 * it is called:
 *
 *   run with tables        all commands together, against a row cache (owner/tables/apply.ts)
 *   run with databases     one command at a time, each inside a savepoint (run-in-savepoints.ts)
 *   load / decide / save   load once, decide once for each command, save once
 *
 * After `load`, `decide` or `save` has thrown, or has violated a constraint, these handlers run under a savepoint and
 * on smaller groups of commands (owner/failures/constraint-violations.ts).
 */
import type { Applied, BatchHandlers, Decision, Handles, Submitted } from '../../app/command.ts'
import { type Violation, violationOf } from '../../databases/failure-contract.ts'
import type { Batch } from '../../home/contract.ts'
import { refuseOpenTransactions } from '../../databases/sql/orm-statements.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isInstance } from '../../std/errors/thrown-values.ts'
import type { Command } from '../command-state.ts'
import { CommandsFailed } from './commands-failed.ts'
import { checkSaveResult, validateDecision } from './validate-handler-result.ts'
import { createClosableHandles } from './closable-database-handles.ts'
import { type InputSnapshot, withBorrowedInputs } from './input-snapshot.ts'
import { conflictIn, isStorageError, decideRetry } from '../failures/retry-policy.ts'
import { callerId } from '../outcome.ts'
import { impureRejections, snapshotState } from './rejection-mutation-check.ts'
import { runInSavepoints } from './run-in-savepoints.ts'
import { SentMessages } from './sent-messages.ts'
import { segmentsInOrder } from './split-into-segments.ts'
import { WriteRecorder } from '../live/write-recorder.ts'
import { applyTables } from '../tables/apply.ts'
import { halvesOf, splitAtViolation, readsSnapshot } from '../failures/constraint-violations.ts'
import {
  type AttemptState,
  callHandler,
  discardResult,
  endScope,
  type HandlerContext,
  HandlerFailed,
  type BatchInputs,
  recordDecision,
  recordFailure,
  rejectIfCancelled,
  type Segment,
  segmentOf,
  SegmentSplit,
  handleViolation,
  skipIfHeldBack,
  submittedOf,
  type HandlerResults,
} from './attempt-state.ts'

type LoadDecideSave = BatchHandlers<unknown, Handles, unknown, Decision>

export async function callHandlers(
  context: HandlerContext,
  batch: Batch,
  segments: readonly (readonly Command[])[],
  inputs: BatchInputs,
  { mayDefer, isRetry, awaitTurn }: Pick<AttemptState, 'mayDefer' | 'isRetry' | 'awaitTurn'>,
): Promise<HandlerResults> {
  const { limits, commands, followUps, topics, heartbeats, violations, contention, schemas, costs, liveTables } = context
  const liveWrites = liveTables.hasLiveTables ? new WriteRecorder(liveTables) : null
  if (liveWrites !== null) for (const wait of liveTables.refresh(batch, segments.flat())) await wait
  const results: HandlerResults = {
    outcomes: new Map(),
    sent: new SentMessages(context),
    failed: [],
    keyBlocked: [],
    invalidated: new Set(),
    times: { loadMs: 0, decideMs: 0, saveMs: 0 },
  }
  const attempt: AttemptState = {
    limits,
    commands,
    followUps,
    topics,
    heartbeats,
    violations,
    contention,
    schemas,
    costs,
    liveTables,
    liveWrites,
    mayDefer,
    isRetry,
    awaitTurn,
    runsAlone: new Map(),
    reruns: new Map(),
    batch,
    results,
    inputs,
    waitingKeys: new Set(),
    remainingSegments: segments.toReversed(),
    deferred: null,
  }
  costs.start(batch, segments)
  try {
    for (let segment = nextSegment(attempt); segment !== undefined; segment = nextSegment(attempt)) {
      // A handler has swallowed a database error. Stop here. Otherwise the error would be blamed on the command in the next
      // savepoint, and the batch would continue with the earlier handler's work half done.
      if (batch.failure !== null) throw new HandlerFailed(batch.failure)
      try {
        await (segment[0]?.definition?.options.tables === undefined ? applySegment : applyTables)(attempt, segment)
      } finally {
        costs.charge(segment)
      }
    }
  } finally {
    costs.end()
  }
  for (const key of liveWrites?.keys() ?? []) results.invalidated.add(key)
  return results
}

async function applySegment(attempt: AttemptState, commands: readonly Command[]): Promise<void> {
  const { batch, contention, violations } = attempt
  const segment = segmentOf(attempt, commands)
  const first = segment.commands[0]
  if (first === undefined || first.definition === null) return
  const { handlers } = first.definition
  if (segment.commands.length > 1 && violations.isSavedAlone(first)) {
    for (const command of segment.commands.toReversed()) attempt.remainingSegments.push([command])
    return
  }
  if (contention.watchesHandlers && !('run' in handlers)) await contention.beforeHandler(batch, segment.commands)
  if ('run' in handlers) return runInSavepoints(attempt, segment, handlers)
  // What `load` writes is committed even if all commands are rejected.
  attempt.liveWrites?.recordCommand(first.definition)
  // A rejection may depend on earlier commands, so it may become a dead letter only after their changes have been saved.
  const mayFailByRejection = first.definition.options.onRejected === 'dead-letter' && segment.commands.some(({ entry }) => entry.followUp)
  try {
    if (violations.hasFailed(first) || mayFailByRejection) await decideInParts(attempt, segment.commands, handlers, null)
    else await decideSegment(attempt, segment, handlers)
  } catch (error) {
    // Make the next attempt use savepoints, so that it finds all failing commands within one transaction.
    if (violationOf(batch.failure) === null && canUndo(attempt, error)) violations.guard([first], null)
    throw error
  }
}

function nextSegment(attempt: AttemptState): readonly Command[] | undefined {
  if (attempt.remainingSegments.length === 0 && attempt.deferred !== null) {
    attempt.remainingSegments = segmentsInOrder(attempt.deferred.commands).reverse()
    attempt.deferred = null
  }
  return attempt.remainingSegments.pop()
}

/** Why a segment was rolled back. `culprit` is null if the command that caused the error is not known. */
type SegmentFailure =
  { readonly violation: Violation } | { readonly violation: null; readonly error: unknown; readonly culprit: Command | null }

/**
 * Applies all commands except those that fail or violate a constraint, by splitting the commands into parts. The parts
 * run in order, and each part loads the data that the earlier parts have saved. `expected` is a failure that these
 * commands are known to cause, and avoids an attempt that would fail. Resolves with true if no command failed or
 * violated a constraint.
 */
async function decideInParts(
  attempt: AttemptState,
  candidates: readonly Command[],
  handlers: LoadDecideSave,
  expected: SegmentFailure | null,
): Promise<boolean> {
  const commands = candidates.filter((command) => !skipIfHeldBack(attempt, command))
  const [first] = commands
  if (first === undefined) return true
  const segmentFailure = (commands.length > 1 ? expected : null) ?? (await decideOrUndo(attempt, segmentOf(attempt, commands), handlers))
  if (segmentFailure === null) return true
  const { violation } = segmentFailure
  if (violation !== null && commands.length === 1) {
    if (!handleViolation(attempt, first, violation)) await decideInParts(attempt, commands, handlers, null)
    return false
  }
  attempt.violations.guard(commands, violation)
  if (segmentFailure.violation === null && segmentFailure.culprit !== null) {
    const { culprit, error } = segmentFailure
    const index = commands.indexOf(culprit)
    // First apply the commands that precede the failed command. If one of them fails too, the failed command has seen a state
    // that will never be committed, so it must run again.
    if (await decideInParts(attempt, commands.slice(0, index), handlers, null))
      recordFailure(attempt, decideRetry(culprit, error, attempt.limits))
    else await decideInParts(attempt, [culprit], handlers, null)
    // Without halving, `load` would run again for all remaining commands after each further failing command.
    for (const part of halvesOf(commands.slice(index + 1))) await decideInParts(attempt, part, handlers, null)
    return false
  }
  const parts = violation === null ? halvesOf(commands) : splitAtViolation(commands, violation)
  let expectedFailure: SegmentFailure | null = segmentFailure
  for (const part of parts)
    if (!(await decideInParts(attempt, part, handlers, part === parts.at(-1) ? expectedFailure : null))) expectedFailure = null
  return false
}

/**
 * Runs under a savepoint. A `SegmentFailure` means that the whole segment has been rolled back. Any other failure is
 * thrown, and aborts the batch.
 */
async function decideOrUndo(attempt: AttemptState, segment: Segment, handlers: LoadDecideSave): Promise<SegmentFailure | null> {
  const { batch } = attempt
  const { commands } = segment
  await batch.savepoint()
  const handles = createClosableHandles(segment)
  try {
    await decideSegment(attempt, { ...segment, databases: handles.databases }, handlers)
    if (batch.failure !== null) throw new HandlerFailed(batch.failure)
    await batch.releaseSavepoint()
    return null
  } catch (error) {
    const violation = violationOf(batch.failure)
    if (violation === null ? !canUndo(attempt, error) : readsSnapshot(commands[0] as Command)) throw error
    handles.close()
    await batch.rollbackToSavepoint()
    for (const command of commands) discardResult(attempt, command)
    if (violation !== null) return { violation }
    const [failure] = isInstance(error, CommandsFailed) ? error.failures : []
    if (failure !== undefined) return { violation, error: failure.error, culprit: failure.command }
    return { violation, error: (error as HandlerFailed).error, culprit: commands.length === 1 ? (commands[0] as Command) : null }
  }
}

/**
 * Returns true if the error came from the handler itself, so that a rollback to a savepoint can undo it. A timeout
 * cannot be undone, because the handler may still be using the transaction.
 */
function canUndo({ batch: { failure } }: AttemptState, error: unknown): boolean {
  if (isStorageError(failure) || conflictIn(failure) !== null) return false
  if (!isInstance(error, HandlerFailed)) return isInstance(error, CommandsFailed)
  return !(HeadraceError.is(error.error) && error.error.code === 'handler-timeout')
}

async function decideSegment(attempt: AttemptState, segment: Segment, handlers: LoadDecideSave): Promise<void> {
  const { submitted, databases } = segment
  const { times } = attempt.results
  const start = performance.now()
  const state = await callHandler(attempt, segment, 'load', () => handlers.load(submitted, databases))
  const loaded = performance.now()
  attempt.heartbeats.alive(segment.timeoutMs)
  const accepted = decideAll(attempt, segment, state, handlers)
  const decided = performance.now()
  if (accepted.length > 0)
    await callHandler(attempt, segment, 'save', async () => checkSaveResult(await handlers.save(state, accepted, databases)))
  if (accepted.length > 1 && attempt.batch.wroteCheckedTable === true) {
    attempt.violations.saveAlone(segment.commands[0] as Command)
    throw new SegmentSplit()
  }
  try {
    refuseOpenTransactions(databases)
    await endScope(attempt, segment.commands)
  } catch (error) {
    attempt.contention.recordIfConflict(attempt.batch.failure, segment.commands)
    throw new HandlerFailed(error)
  }
  times.loadMs += loaded - start
  times.decideMs += decided - loaded
  times.saveMs += performance.now() - decided
}

function decideAll(
  attempt: AttemptState,
  { commands, submitted }: Segment,
  state: unknown,
  handlers: LoadDecideSave,
): Applied<unknown, never>[] {
  const before = snapshotState(state)
  const accepted: Applied<unknown, never>[] = []
  const acceptedFlags: boolean[] = []
  const decided: Command[] = []
  commands.forEach((command, index) => {
    if (rejectIfCancelled(attempt, command)) return
    decided.push(command)
    const submission = submitted[index] as Submitted<unknown>
    try {
      const decision = validateDecision(command.entry.command, handlers.decide(state, submission.input, submission))
      acceptedFlags.push(decision.accepted)
      recordDecision(attempt, command, submission, decision)
      if (decision.accepted) accepted.push({ ...submission, result: decision.result as never })
    } catch (error) {
      throw new CommandsFailed([{ command, error }])
    }
  })
  if (before === null) return accepted
  const impure = withBorrowedInputs((lend) =>
    impureRejections(before, state, acceptedFlags, (copy, index) => {
      const command = decided[index] as Command
      const submission = submittedOf(command, lend(command.snapshot as InputSnapshot))
      return handlers.decide(copy, submission.input, submission).accepted
    }),
  )
  if (impure.length === 0) return accepted
  throw new CommandsFailed(impure.map((index) => ({ command: decided[index] as Command, error: impurityError(decided[index] as Command) })))
}

function impurityError({ entry }: Command): HeadraceError {
  return new HeadraceError(
    'decide-impure',
    `decide() of command '${entry.command}' changed the state and then rejected ${callerId(entry.id)}. Return reject() before the first change to the state.`,
  )
}
