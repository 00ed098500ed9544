/** Calls `run` for one command at a time, each inside a savepoint, so that a command that rejects or throws can be rolled back alone. */
import type { Decision, Handles, RunHandler, Submitted } from '../../app/command.ts'
import { withUserCodeTimeout } from '../../app/user-code-timeout.ts'
import { isRefusedStatement, unwrapOrmError, violationOf } from '../../databases/failure-contract.ts'
import { refuseOpenTransactions } from '../../databases/sql/orm-statements.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Command } from '../command-state.ts'
import { CommandsFailed } from './commands-failed.ts'
import { validateDecision } from './validate-handler-result.ts'
import { type ClosableHandles, createClosableHandles } from './closable-database-handles.ts'
import { isStorageError, isRowLocked, decideRetry, postpone, runAgain, runLater } from '../failures/retry-policy.ts'
import { readsSnapshot } from '../failures/constraint-violations.ts'
import {
  type AttemptState,
  discardResult,
  endScope,
  recordDecision,
  recordFailure,
  type Segment,
  segmentOf,
  handleViolation,
  skipIfHeldBack,
  externalTimeoutCause,
} from './attempt-state.ts'

interface Steps<T> {
  readonly run: (context: Parameters<RunHandler<unknown, Handles, Decision>['run']>[0]) => Promise<T> | T
  /** Turns the result of `run` into the decision. Its time does not count against the handler. */
  readonly finish?: (result: T, command: Command) => Promise<Decision>
  /** Called once the database has accepted the writes of a command. */
  readonly onAccepted?: () => void
  /** Called after a refused statement has been rolled back. Resolves with true if it has given the command another result. */
  readonly afterRefusal?: ((command: Command) => Promise<boolean>) | undefined
}

export async function runInSavepoints<T>(attempt: AttemptState, segment: Segment, steps: Steps<T>): Promise<void> {
  const { run, finish } = steps
  const { commands, submitted, timeoutMs } = segment
  const { batch, results, contention } = attempt
  const start = performance.now()
  const { saveMs } = results.times
  let handles: ClosableHandles | null = null
  const closeHandles = (): void => {
    handles?.close()
    handles = null
  }
  for (const [index, command] of commands.entries()) {
    if (skipIfHeldBack(attempt, command)) continue
    attempt.heartbeats.alive(timeoutMs)
    if (contention.watchesHandlers) await contention.beforeHandler(batch, [command])
    await batch.savepoint()
    handles ??= createClosableHandles(segment)
    const { databases } = handles
    try {
      const submission = submitted[index] as Submitted<unknown>
      const result = await withUserCodeTimeout(`run of command '${command.entry.command}'`, timeoutMs, ({ signal }) =>
        run({ databases, signal, ...submission }),
      )
      const decision = validateDecision(command.entry.command, finish === undefined ? (result as Decision) : await finish(result, command))
      if (decision.accepted) refuseOpenTransactions(databases)
      recordDecision(attempt, command, submission, decision)
      if (decision.accepted) await endScope(attempt, [command])
      else closeHandles()
      await (decision.accepted ? batch.releaseSavepoint() : batch.rollbackToSavepoint())
      if (decision.accepted) steps.onAccepted?.()
    } catch (thrown) {
      // This call records the failure through the handles, so it must start before they are closed.
      const unwrapped = unwrapOrmError(thrown)
      closeHandles()
      const { error } = await unwrapped
      const backedOff = contention.recordIfConflict(batch.failure, [command])
      // No work has been done yet, so restart the batch and let it wait for the row lock. Otherwise every command would
      // fail to lock the same row.
      if (backedOff && index === 0 && results.outcomes.size === 0 && contention.mayWaitForLocks) throw error
      // The batch cannot continue if the storage has failed, or if a timed-out handler may still be using the transaction.
      if (isStorageError(batch.failure)) throw error
      if (HeadraceError.is(error) && error.code === 'handler-timeout')
        throw (await externalTimeoutCause(attempt, error, timeoutMs)) ?? new CommandsFailed([{ command, error }])
      const { failure } = batch
      if (violationOf(failure) !== null && readsSnapshot(command)) throw error
      await batch.rollbackToSavepoint()
      discardResult(attempt, command)
      const isHandled =
        (isRefusedStatement(failure) && (await steps.afterRefusal?.(command))) || handleFailure(attempt, command, error, failure)
      if (!isHandled) await runInSavepoints(attempt, segmentOf(attempt, [command]), steps)
    }
    attempt.costs.charge([command])
  }
  results.times.saveMs = saveMs + performance.now() - start
}

/** `failure` is the database's error, if there was one. Returns false if the command must run again immediately. */
function handleFailure(attempt: AttemptState, command: Command, error: unknown, failure: unknown): boolean {
  const violation = violationOf(failure)
  const mustWait = error === runLater || isRowLocked(failure)
  const decide = () => decideRetry(command, error, attempt.limits)
  if (!mustWait && (error === runAgain || (violation === null && attempt.violations.suspectTime(command, failure, decide)))) return false
  if (violation !== null) return handleViolation(attempt, command, violation)
  recordFailure(attempt, mustWait ? postpone(command, attempt.limits) : decide())
  return true
}
