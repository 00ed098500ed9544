/**
 * Applies a batch of commands to completion. Afterwards each command has an outcome, is parked in home, or has been
 * refused. Each kind of failure is handled differently:
 *
 *   failing commands    The batch is retried without them. owner/failures/retry-policy.ts decides
 *   are known           whether they are parked for another attempt or become dead letters.
 *                       A command that only other nodes define waits for those nodes.
 *   failing command     The batch is split in half until the failing command is alone. In this case
 *   is unknown          and the previous one, savepoints undo further failures of `load`, `decide`
 *                       and `save` (handlers.ts).
 *   constraint          The batch is retried under savepoints, which isolate the violating commands
 *   violation           (owner/failures/constraint-violations.ts). If savepoints cannot do that,
 *                       the batch is split.
 *   locked row or       The batch is retried, and waits for the locks (owner/failures/lock-contention.ts).
 *   deadlock            If that does not help, the batch is split until only commands of one key are
 *                       left. They are postponed until the other program is done, and do not count as failed.
 *   unhandled promise   The whole batch is retried, which shows whether the rejection came from
 *   rejection           its handlers (unhandled-rejections.ts).
 *   transient storage   The whole batch is retried with delays, unless a few of its commands would
 *   failure             hold up the other commands. owner/failures/outage.ts decides.
 *   fatal storage       The error is thrown. The owner does not guess the state of the storage,
 *   failure             and the next start recovers.
 *
 * A command never overtakes another command of its key. A command that comes after a parked command is parked behind
 * it.
 */
import { isCatalogConflict, violationOf } from '../../databases/failure-contract.ts'
import { isInstance } from '../../std/errors/thrown-values.ts'
import { applyBatch, type BatchContext, type BatchResult } from './batch.ts'
import type { Command } from '../command-state.ts'
import {
  crashLimitError,
  isClosed,
  isFatal,
  isForOtherNodes,
  isOutage,
  type RetryDecision,
  decideRetry,
  postpone,
} from '../failures/retry-policy.ts'
import { Outage, type OutageContext } from '../failures/outage.ts'
import { decideUnapplicable } from '../follow-ups/entry.ts'
import { reportRetry } from '../diagnostics.ts'
import type { HeadStart } from './head-start.ts'
import { isBatchedWithTables } from './split-into-segments.ts'
import { UnattributedRejection } from './unhandled-rejections.ts'
import type { Backlog } from '../backlog/backlog.ts'
import { CommandsFailed, type Failure } from './commands-failed.ts'
import { HandlerFailed, SegmentSplit } from './attempt-state.ts'

export type ApplyContext = BatchContext &
  OutageContext & {
    readonly backlog: Pick<Backlog, 'isBlocked'>
    readonly headStart: Pick<HeadStart, 'size' | 'finish'>
    /** Called when a batch, or one part of a split batch, has committed. Resolves when the next part may begin. */
    readonly committed: (result: BatchResult, ms: number) => Promise<void>
  }

/** A batch of parked commands runs although its keys are blocked, because those same commands are what blocks the keys. */
export type BatchOrigin = 'memory' | 'parked'

/** All parts of a split batch share this state. */
interface SharedBatchState {
  readonly context: ApplyContext
  readonly mustWait: (command: Command) => boolean
  /** The keys that an earlier part of the batch has blocked. */
  readonly blocked: Set<string>
  /** These commands wait through no fault of their own, so the attempt does not count against their retries. */
  readonly toPostpone: Set<Command>
  /**
   * If true, BEGIN and the last writes may be pipelined with other statements. After a failed attempt, the batch waits
   * for each step, so that an error is reported by the step that caused it.
   */
  mayDefer: boolean
  /** If true, the next error of unknown cause may be retried with the whole batch, instead of splitting it. */
  hasFreeRetry: boolean
}

export async function applyCommands(context: ApplyContext, commands: readonly Command[], origin: BatchOrigin): Promise<void> {
  context.violations.beginBatch()
  const blocked = new Set<string>()
  const mustWait = ({ entry }: Command): boolean => blocked.has(entry.key) || (origin === 'memory' && context.backlog.isBlocked(entry.key))
  const doomed: RetryDecision[] = []
  for (const command of commands) {
    const error = crashLimitError(command)
    // A failed follow-up waits behind a blocked key like any command, and a cancelled one is rejected in its turn.
    if (command.entry.followUp !== undefined && error === null && (mustWait(command) || context.followUps.isCancelled(command))) continue
    const retryDecision = decideUnapplicable(command) ?? (error === null ? null : decideRetry(command, error, context.limits))
    if (retryDecision !== null) doomed.push(retryDecision)
  }
  const shared: SharedBatchState = { context, mustWait, blocked, toPostpone: new Set(), mayDefer: true, hasFreeRetry: true }
  await applyPart(shared, withoutFailed(commands, doomed), doomed, new Outage(context))
}

async function applyPart(
  shared: SharedBatchState,
  commands: readonly Command[],
  failures: readonly RetryDecision[],
  outage: Outage,
): Promise<void> {
  const { context } = shared
  const { definition, limits, contention, batchLock, headStart } = context
  let remaining = commands
  let failed = failures
  let conflicts = 0
  let catalogConflicts = 0
  while (remaining.length + failed.length > 0) {
    // While this batch waits for the lock, an operator's request may commit. With a home in SQLite files, that commit
    // blocks the event loop until the disk is done.
    if (!context.home.shared) context.heartbeats.waitsForDisk()
    await batchLock.acquire()
    const { ready, keyBlocked, toPostpone } = classifyCommands(remaining, failed, shared)
    const startedAt = performance.now()
    let result: BatchResult
    let wasCalled = headStart.size !== undefined
    try {
      const plan = { ready, keyBlocked, toPostpone, failed, mayDefer: shared.mayDefer, beforeHandlers: () => (wasCalled = true) }
      result = (await headStart.finish(ready)) ?? (await applyBatch(context, plan))
    } catch (error) {
      await headStart.finish()
      batchLock.release()
      shared.mayDefer = false
      const violation = violationOf(error)
      let mustIsolate = false
      const backedOff = ready.length > 0 && contention.recordIfConflict(error, ready)
      if (isInstance(error, CommandsFailed)) {
        reportRetry(definition.name, error.failures.length, 'alone', error.failures[0]?.error)
        remaining = withoutFailed(remaining, error.failures)
        const retryDecisions = error.failures.map(({ command, error: cause }) =>
          isForOtherNodes(command, context.home) ? postpone(command, limits) : decideRetry(command, cause, limits),
        )
        failed = [...failed, ...retryDecisions]
      } else if (isInstance(error, UnattributedRejection)) {
        reportRetry(definition.name, ready.length, 'whole', error.error)
      } else if (isInstance(error, SegmentSplit)) {
        continue
      } else if (backedOff) {
        if (contention.shouldRetry(++conflicts)) continue
        conflicts = 0
        mustIsolate = ready.some(({ entry }) => entry.key !== ready[0]?.entry.key)
        if (mustIsolate) contention.dropLockRequests(ready)
        else for (const command of ready) shared.toPostpone.add(command)
      } else if (ready.length > 1 && isCatalogConflict(error) && ++catalogConflicts > 1) {
        // One of the commands may itself change a table that another one uses.
        mustIsolate = true
      } else if (isOutage(error)) {
        const next = await outage.handleFailure(error, { ready, all: [...remaining, ...failed.map(({ command }) => command)], wasCalled })
        mustIsolate = next.mustIsolate
        remaining = remaining.filter((command) => !next.refused.has(command))
        failed = failed.filter(({ command }) => !next.refused.has(command))
        for (const command of next.toPostpone) shared.toPostpone.add(command)
      } else if (isFatal(error) || isClosed(error) || ready.length === 0) {
        throw error
      } else if (violation !== null && ready.length > 1) {
        mustIsolate = !context.violations.guard(ready, violation)
      } else {
        // A deferred BEGIN or an outdated schema shows up as an error of any statement. So the first such error blames no command.
        mustIsolate = !(shared.hasFreeRetry && violation === null && ready.every(isBatchedWithTables))
        shared.hasFreeRetry = false
      }

      if (!mustIsolate) continue
      const cause = isInstance(error, HandlerFailed) ? error.error : error
      if (ready.length === 1) {
        const onlyCommand = ready[0] as Command
        const decide = () => decideRetry(onlyCommand, cause, limits)
        if (violation === null && context.violations.suspectTime(onlyCommand, cause, decide)) continue
        const retryDecision = violation === null ? decide() : context.violations.decideRetry(onlyCommand, violation)
        if (retryDecision === null) continue
        failed = [...failed, retryDecision]
        remaining = withoutFailed(remaining, [retryDecision])
      } else {
        if (!backedOff) reportRetry(definition.name, ready.length, 'split', cause)
        const half = Math.ceil(remaining.length / 2)
        // Each failed command will be parked or become a dead letter, which may block its key. So commit each failed
        // command with the half whose range of positions includes it.
        const middle = (remaining[half] as Command).entry.position
        const earlier = failed.filter(({ entry }) => entry.position < middle)
        const later = failed.filter(({ entry }) => entry.position >= middle)
        await applyPart(shared, remaining.slice(0, half), earlier, outage.forFirstHalf())
        // The first half may have blocked the key of a failed command in the second half. In that case, discard the
        // command's retry decision. The command runs again later.
        const behind = later.flatMap(({ command }) => (shared.blocked.has(command.entry.key) ? [command] : []))
        remaining = [...remaining.slice(half), ...behind].sort((a, b) => a.entry.position - b.entry.position)
        failed = later.filter(({ entry }) => !shared.blocked.has(entry.key))
      }
      continue
    }
    // The batch has committed, so an error after this point is not the failure of a command.
    for (const { key } of result.blocked) shared.blocked.add(key)
    try {
      await context.committed(result, performance.now() - startedAt)
    } finally {
      batchLock.release()
    }
    return
  }
}

function withoutFailed(commands: readonly Command[], failures: readonly Pick<Failure, 'command'>[]): readonly Command[] {
  if (failures.length === 0) return commands
  const culprits = new Set(failures.map(({ command }) => command))
  return commands.filter((command) => !culprits.has(command))
}

/**
 * A command is `keyBlocked` if its key is blocked, or if it comes after a failed command that blocks its key. A
 * postponed command and all later commands of its key are `toPostpone`.
 */
function classifyCommands(
  commands: readonly Command[],
  failed: readonly RetryDecision[],
  shared: SharedBatchState,
): Record<'ready' | 'keyBlocked' | 'toPostpone', Command[]> {
  const blockedFromByKey = new Map<string, number>()
  for (const { entry, blocks } of failed)
    if (blocks) blockedFromByKey.set(entry.key, Math.min(entry.position, blockedFromByKey.get(entry.key) ?? Number.POSITIVE_INFINITY))
  const ready: Command[] = []
  const keyBlocked: Command[] = []
  for (const command of commands) {
    const behind =
      blockedFromByKey.size > 0 && command.entry.position > (blockedFromByKey.get(command.entry.key) ?? Number.POSITIVE_INFINITY)
    if (behind || shared.mustWait(command)) keyBlocked.push(command)
    else ready.push(command)
  }
  if (shared.toPostpone.size === 0) return { ready, keyBlocked, toPostpone: [] }
  const keys = new Set<string>()
  const others: Command[] = []
  const toPostpone: Command[] = []
  for (const command of ready) {
    if (shared.toPostpone.has(command)) keys.add(command.entry.key)
    if (keys.has(command.entry.key)) toPostpone.push(command)
    else others.push(command)
  }
  return { ready: others, keyBlocked, toPostpone }
}
