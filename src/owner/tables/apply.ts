/**
 * Applies a segment whose commands declare `tables`. The commands run together if possible (speculative-executor.ts),
 * and otherwise one at a time under a savepoint (unbatched-access.ts). If a segment cannot be applied as a whole, its
 * parts are returned to the batch's list of segments.
 */
import type { AnyCommand, Decision, Handles, RunHandler, Submitted } from '../../app/command.ts'
import { isRefusedStatement, violationOf } from '../../databases/failure-contract.ts'
import type { Command } from '../command-state.ts'
import { validateDecision } from '../batch/validate-handler-result.ts'
import { isFromPrefetch } from '../failures/contended-rows.ts'
import { decideRetry, isRowLocked } from '../failures/retry-policy.ts'
import { runInSavepoints } from '../batch/run-in-savepoints.ts'
import { isBatchedWithTables, segmentsBy } from '../batch/split-into-segments.ts'
import { splitAtViolation } from '../failures/constraint-violations.ts'
import {
  type AttemptState,
  callHandler,
  discarded,
  discardResult,
  endScope,
  inputForHandler,
  recordDecision,
  recordFailure,
  rerunsOf,
  segmentOf,
  handleViolation,
  skipIfHeldBack,
  submittedOf,
} from '../batch/attempt-state.ts'
import { runUnbatched } from './unbatched-access.ts'
import { tablesOf } from './table-handle.ts'
import { predictorOf } from './prefetch-predictor.ts'
import { BoundTables } from './bound-tables.ts'
import type { SpeculativeRun } from './speculative-run.ts'
import { type SegmentHost, SpeculativeExecutor } from './speculative-executor.ts'

const reusableMax = 100

export async function applyTables(attempt: AttemptState, candidates: readonly Command[]): Promise<void> {
  const { batch, violations, contention, schemas } = attempt
  const commands = candidates.filter((command) => !skipIfHeldBack(attempt, command))
  const [first] = commands
  if (first === undefined) return
  const isAlone = (command: Command): boolean =>
    !isBatchedWithTables(command) ||
    attempt.runsAlone.has(command.entry.command) ||
    attempt.reruns.get(command.entry.position)?.mustRunAlone === true ||
    violations.hasRefusedTrial(command.entry) ||
    violations.mayHaveRefused(command.entry, 'time') ||
    violations.mayHaveRefused(command.entry, 'id')
  const parts = segmentsBy(commands, (command) => (isAlone(command) ? command.entry.command : ''))
  if (parts.length > 1) return requeue(attempt, parts)
  let layout: BoundTables | undefined
  try {
    const definitions = new Set(commands.map(definitionOf))
    const names = String(Array.from(definitions, ({ name }) => name).sort())
    const earlier = isAlone(first) ? undefined : (schemas.reusable.get(names) as BoundTables | undefined)
    if (schemas.reusable.size >= reusableMax) schemas.reusable.clear()
    schemas.reusable.delete(names)
    const bound = earlier?.takeOver(batch) ?? (await BoundTables.of(schemas, batch, definitions, isAlone(first)))
    if (!isAlone(first) && markUnbatched(attempt, commands, bound)) return requeue(attempt, [commands])
    const isGuarded = commands.some((command) => violations.isGuarded(command))
    const executor = new SpeculativeExecutor(hostOf(attempt, commands, bound))
    if (attempt.awaitTurn !== undefined) {
      if (!isAlone(first) && !isGuarded && !contention.watchesHandlers) await executor.speculate(commands, attempt.awaitTurn)
      await attempt.awaitTurn()
    }
    layout = bound
    if (layout.insertTimes.length > 0) beginTimes(attempt, commands, layout)
    if (layout.triggerMayTakeId) violations.expectRefusal(commands, 'id')
    if (isAlone(first)) return await applyAlone(attempt, commands, layout)
    if (contention.watchesHandlers) await contention.beforeHandler(batch, commands)
    if (isGuarded) return await applyOrUndo(attempt, commands, layout, executor)
    await applyTogether(attempt, commands, layout, executor, attempt.mayDefer && !contention.isActive)
    if (layout.isReusable) schemas.reusable.set(names, layout)
  } catch (error) {
    // Reading the schemas again would wait for a locked table that only a prefetch has used.
    if (error !== discarded && !(isRowLocked(batch.failure) && isFromPrefetch(batch.failure))) schemas.clear()
    for (const times of layout?.insertTimes ?? []) times.undo()
    throw error
  }
}

const definitionOf = ({ definition }: Command): AnyCommand => definition as AnyCommand
const handlerOf = (command: Command): ((context: object) => Promise<Decision> | Decision) =>
  (definitionOf(command).handlers as RunHandler<unknown, Handles, Decision>).run as never

/** Makes these segments run next, in the given order. */
function requeue({ remainingSegments }: AttemptState, segments: readonly (readonly Command[])[]): void {
  for (const segment of segments.toReversed()) remainingSegments.push(segment)
}

/** Makes the commands run alone that cannot be batched. Returns true if there are any. */
function markUnbatched({ runsAlone }: AttemptState, commands: readonly Command[], layout: BoundTables): boolean {
  const count = runsAlone.size
  for (const command of commands) {
    const fallback = layout.unbatchedFallbackOf(definitionOf(command))
    if (fallback !== null) runsAlone.set(command.entry.command, fallback)
  }
  return runsAlone.size > count
}

function beginTimes({ remainingSegments, violations }: AttemptState, commands: readonly Command[], layout: BoundTables): void {
  const commandCount = remainingSegments.reduce((count, { length }) => count + length, commands.length)
  for (const times of layout.insertTimes) times.begin(commandCount)
  if (layout.hasGuardedTimes) violations.expectRefusal(commands, 'time')
}

/** All of the commands must have the same name. */
async function applyAlone(attempt: AttemptState, commands: readonly Command[], layout: BoundTables): Promise<void> {
  const [first] = commands as [Command]
  const handler = handlerOf(first)
  const hasSql = !isBatchedWithTables(first)
  const fallback = attempt.runsAlone.get(first.entry.command) ?? { reason: hasSql ? 'databases' : 'violation', table: null, detail: null }
  for (const command of commands) attempt.costs.recordFallback(command, fallback)
  const { batch, results, heartbeats } = attempt
  const segment = segmentOf(attempt, commands)
  const { timeoutMs } = segment
  await runInSavepoints(attempt, segment, {
    async run(context) {
      for (const times of layout.insertTimes) times.beginCommand(attempt.violations.mayHaveRefused(context, 'time'))
      const reruns = rerunsOf(attempt, context.position)
      const bindings = layout.bindingsOf(definitionOf(first))
      attempt.liveWrites?.recordReads(definitionOf(first), bindings)
      const onWrite = attempt.liveWrites?.listenerFor(definitionOf(first))
      return runUnbatched(batch, bindings, { hasSql, reruns, onWrite }, (tables) => handler({ ...context, tables }))
    },
    finish(check, { entry: { acceptedAt } }) {
      heartbeats.alive(timeoutMs)
      return check({ batch, timeoutMs, acceptedAt, isFirst: results.outcomes.size === 0 })
    },
    afterRefusal:
      hasSql || layout.unbatchedFallbackOf(definitionOf(first)) !== null
        ? undefined
        : (command) => endsWithoutWrites(attempt, command, layout),
    onAccepted() {
      for (const times of layout.insertTimes) times.recordAccepted()
    },
  })
  // A command must not be blamed for a failure that an outdated schema caused.
  if (batch.failure === null) await layout.verify()
}

/**
 * A refused write ends its handler at the next read, which may keep it from rejecting. But the command may run alone only because
 * of another command. So it runs speculatively once more. Resolves with true if it then rejects or throws, which is its result.
 */
async function endsWithoutWrites(attempt: AttemptState, command: Command, layout: BoundTables): Promise<boolean> {
  const { batch } = attempt
  let hasEnded = false
  const executor = new SpeculativeExecutor({
    ...hostOf(attempt, [command], layout),
    mustRunAlone: () => undefined,
    settle(_, run) {
      if (settle(attempt, command, run)) discardResult(attempt, command)
      else hasEnded = run.fallback === null
      return false
    },
  })
  await batch.savepoint()
  try {
    await executor.apply([command])
  } catch (error) {
    if (!isRefusedStatement(batch.failure)) throw error
  }
  await batch.rollbackToSavepoint()
  return hasEnded
}

/** Like `applyTogether`, but under a savepoint. After a refused write, reruns smaller groups until the violation is isolated. */
async function applyOrUndo(
  attempt: AttemptState,
  commands: readonly Command[],
  layout: BoundTables,
  executor: SpeculativeExecutor,
): Promise<void> {
  const { batch, results, waitingKeys, violations } = attempt
  const [failed, behind, left, keys] = [
    results.failed.length,
    results.keyBlocked.length,
    attempt.remainingSegments.length,
    [...waitingKeys],
  ]
  await batch.savepoint()
  try {
    await applyTogether(attempt, commands, layout, executor, false)
    await batch.releaseSavepoint()
  } catch (error) {
    const violation = violationOf(batch.failure)
    if (violation === null) throw error
    await batch.rollbackToSavepoint()
    // An outdated schema may have caused the violation.
    if (commands.length === 1) await layout.verify()
    for (const times of layout.insertTimes) times.undo()
    for (const command of commands) discardResult(attempt, command)
    ;[results.failed.length, results.keyBlocked.length, attempt.remainingSegments.length] = [failed, behind, left]
    waitingKeys.clear()
    for (const key of keys) waitingKeys.add(key)
    const [first] = commands as [Command]
    if (commands.length > 1) {
      violations.guard(commands, violation)
      requeue(attempt, splitAtViolation(commands, violation))
    } else if (handleViolation(attempt, first, violation))
      attempt.costs.recordFallback(first, { reason: 'violation', table: null, detail: null })
    else requeue(attempt, [commands])
  }
}

/** If `mayDefer` is true and no other segment follows, the last writes are sent together with the commit. */
async function applyTogether(
  attempt: AttemptState,
  commands: readonly Command[],
  layout: BoundTables,
  executor: SpeculativeExecutor,
  mayDefer: boolean,
): Promise<void> {
  const { batch, results, limits, schemas } = attempt
  const startedAt = performance.now()
  const { host } = executor
  const count = await executor.apply(commands)
  if (count < commands.length) requeue(attempt, [commands.slice(count)])
  const decidedAt = performance.now()
  results.times.decideMs += decidedAt - startedAt
  if (mayDefer && batch.pipelineCalls !== undefined && attempt.remainingSegments.length === 0 && attempt.deferred === null) {
    batch.pipelineCalls(() => Promise.all([executor.flush(), layout.verify()]), true).catch(() => schemas.clear())
    return
  }
  // An altered table is not a failure of a handler, so the error of `verify` is rethrown unchanged.
  const finish = () => Promise.all([executor.flush(), Promise.allSettled([layout.verify()])])
  // The writes get the same timeout as if they were sent with the commit.
  const [, [verified]] = await host.roundTrip(finish, Math.max(host.timeoutMs, limits.statementTimeoutMs))
  if (verified.status === 'rejected') throw verified.reason
  try {
    await endScope(attempt, commands)
  } catch (error) {
    attempt.contention.recordIfConflict(batch.failure, commands)
    throw error
  }
  results.times.saveMs += performance.now() - decidedAt
}

function hostOf(attempt: AttemptState, commands: readonly Command[], layout: BoundTables): SegmentHost {
  const { batch, limits, heartbeats } = attempt
  const timeoutMsOf = (command: Command): number => definitionOf(command).options.timeoutMs ?? limits.handlerTimeoutMs
  const timeoutMs = commands.reduce((longest, command) => Math.max(longest, timeoutMsOf(command)), 0)
  const roundTrip = <T>(start: () => Promise<T>, ms = timeoutMs): Promise<T> =>
    callHandler(attempt, { commands, timeoutMs: ms }, 'statements', () => batch.pipelineCalls?.(start, false) ?? start())
  return {
    timeoutMs,
    costs: attempt.costs,
    predictor: attempt.mayDefer && !attempt.contention.isActive ? predictorOf(layout) : null,
    timeoutMsOf,
    roundTrip,
    checkDeferred: async () => batch.endScope?.(false),
    awaitPrepared: layout.awaitPrepared,
    skips: (command) => skipIfHeldBack(attempt, command),
    mustRunAlone: ({ entry }, fallback) => void attempt.runsAlone.set(entry.command, fallback),
    settle: (command, run) => settle(attempt, command, run),
    writeListenerOf: (command) => attempt.liveWrites?.listenerFor(definitionOf(command)),
    heartbeat: () => heartbeats.alive(timeoutMs),
    call(run, signal) {
      const { command } = run
      const tables = tablesOf(layout.bindingsOf(definitionOf(command)), run)
      run.submitted = submittedOf(command, inputForHandler(attempt.inputs, command))
      if (command.entry.followUp !== undefined)
        return handlerOf(command)(Object.assign({ tables, databases: noDatabases, signal }, run.submitted))
      // The fields are listed explicitly, because this runs for every command, and an object spread is slower.
      const { input, id, key, tenant, caller, position, acceptedAt } = run.submitted
      return handlerOf(command)({ input, id, key, tenant, caller, position, acceptedAt, tables, databases: noDatabases, signal })
    },
  }
}

function settle(attempt: AttemptState, command: Command, run: SpeculativeRun): boolean {
  try {
    const decision = validateDecision(command.entry.command, run.result() as Decision)
    recordDecision(attempt, command, run.submitted as Submitted<unknown>, decision)
    // The result may contain a value that only the database knows, which shows only when the result is serialized.
    run.isSettled = run.fallback === null
    if (run.isSettled) return decision.accepted
  } catch (error) {
    if (run.fallback === null) recordFailure(attempt, decideRetry(command, error, attempt.limits))
  }
  discardResult(attempt, command)
  return false
}

const noDatabases = Object.freeze({})
