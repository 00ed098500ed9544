/**
 * Applies commands to their end: when it returns, each has an outcome, is parked
 * in home, or was refused. What a failure asks for:
 *
 *   culprits known    the batch is repeated without them, and they are judged
 *                     (owner/failures/retry-policy.ts): parked for another try, or dead letters.
 *                     A command that only other nodes know waits for them.
 *   culprit unknown   the batch is split in half, until the command that breaks
 *                     it is alone. In both cases, further failures of `load`, `decide`
 *                     and `save` are undone by savepoints (handlers.ts).
 *   data refused      the batch is repeated under savepoints, which find the culprits
 *                     (owner/failures/constraint-violations.ts). Where they cannot, as at the commit, it is split.
 *   a locked row,     the batch is repeated, and waits for its turn (owner/failures/lock-contention.ts). If that
 *   a deadlock        does not help, it is split until those of one key are left: they are
 *                     set aside until the other program is done, and nobody is blamed.
 *   a promise that    the batch is repeated whole, and then it is known whether it
 *   nobody awaited    was its own (unhandled-rejections.ts).
 *   storage, passing  the batch is repeated whole, with pauses, unless others would
 *                     suffer for a few of its commands: owner/failures/outage.ts tells.
 *   storage, fatal    thrown: nothing is guessed, the next start recovers.
 *
 * A command never passes another of its key: what comes after a parked command
 * is parked behind it.
 */
import { violationOf } from '../../databases/failure-contract.ts'
import type { Semaphore } from '../../std/async/semaphore.ts'
import { isInstance } from '../../std/errors/thrown.ts'
import { applyBatch, type BatchContext, type BatchResult } from './batch.ts'
import type { Command } from '../command.ts'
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
import { reportRetry } from '../diagnostics.ts'
import { isBatchedWithTables } from './segments.ts'
import { UnattributedRejection } from './unhandled-rejections.ts'
import type { Backlog } from '../backlog/backlog.ts'
import { CommandsFailed, type Failure, HandlerFailed, type BatchInputs } from './attempt-state.ts'

export type ApplyContext = BatchContext &
  OutageContext & {
    readonly backlog: Pick<Backlog, 'isBlocked'>
    /** Held from the start of an attempt until it has failed, or `committed` has resolved. See `Loop.betweenBatches`. */
    readonly batchLock: Semaphore
    /** A part of the commands is committed. Resolves when the next part may begin. */
    readonly committed: (result: BatchResult, ms: number) => Promise<void>
  }

/**
 * Where the commands of a batch come from. The keys of parked commands are blocked by nothing but those commands.
 * 'parked-as-suspects': home stores the commands as suspects until their batch commits.
 */
export type BatchOrigin = 'memory' | 'parked' | 'parked-as-suspects'

/** What the parts of one batch share. */
interface SharedBatchState {
  readonly context: ApplyContext
  readonly mustWait: (command: Command) => boolean
  /** Keys that a part has blocked. */
  readonly blocked: Set<string>
  /** Commands that wait for something that is not their fault: they are parked, and lose no try. */
  readonly toPostpone: Set<Command>
  readonly snapshots: BatchInputs['snapshots']
  readonly clearsSuspects: boolean
  /** Until an attempt has failed. Later attempts wait for each step, so that a failure shows where it belongs. */
  mayDefer: boolean
}

export async function applyCommands(context: ApplyContext, commands: readonly Command[], origin: BatchOrigin): Promise<void> {
  context.violations.beginBatch()
  const blocked = new Set<string>()
  const mustWait = ({ entry }: Command): boolean => blocked.has(entry.key) || (origin === 'memory' && context.backlog.isBlocked(entry.key))
  const crashLimited: RetryDecision[] = []
  for (const command of commands) {
    const error = crashLimitError(command)
    if (error !== null) crashLimited.push(decideRetry(command, error, context.limits))
  }
  const clearsSuspects = origin === 'parked-as-suspects'
  const shared: SharedBatchState = {
    context,
    mustWait,
    blocked,
    toPostpone: new Set(),
    snapshots: new Map(),
    clearsSuspects,
    mayDefer: true,
  }
  await applyPart(shared, withoutFailed(commands, crashLimited), crashLimited, new Outage(context))
}

async function applyPart(
  shared: SharedBatchState,
  commands: readonly Command[],
  failures: readonly RetryDecision[],
  outage: Outage,
): Promise<void> {
  const { context } = shared
  const { definition, limits, contention, batchLock } = context
  let remaining = commands
  let failed = failures
  let conflicts = 0
  while (remaining.length + failed.length > 0) {
    // An operator's commit to a home in files holds the event loop for as long as the disk needs.
    if (!context.home.shared) context.heartbeats.waitsForDisk()
    await batchLock.acquire()
    const { ready, keyBlocked, toPostpone } = classifyCommands(remaining, failed, shared)
    const startedAt = performance.now()
    let result: BatchResult
    let wasCalled = false
    const { snapshots, mayDefer, clearsSuspects } = shared
    try {
      result = await applyBatch(context, {
        ready,
        keyBlocked,
        toPostpone,
        failed,
        snapshots,
        mayDefer,
        clearsSuspects,
        beforeHandlers: () => (wasCalled = true),
      })
    } catch (error) {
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
      } else if (backedOff) {
        if (contention.shouldRetry(++conflicts)) continue
        conflicts = 0
        mustIsolate = ready.some(({ entry }) => entry.key !== ready[0]?.entry.key)
        if (mustIsolate) contention.dropLockRequests(ready)
        else for (const command of ready) shared.toPostpone.add(command)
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
        // With a deferred BEGIN, a handler's first read is also the first to meet a connection that has gone silent.
        mustIsolate = !(mayDefer && isInstance(error, HandlerFailed) && ready.every(isBatchedWithTables))
      }

      if (!mustIsolate) continue
      const cause = isInstance(error, HandlerFailed) ? error.error : error
      if (ready.length === 1) {
        const onlyCommand = ready[0] as Command
        const retryDecision =
          violation === null ? decideRetry(onlyCommand, cause, limits) : context.violations.decideRetry(onlyCommand, violation)
        if (retryDecision === null) continue
        failed = [...failed, retryDecision]
        remaining = withoutFailed(remaining, [retryDecision])
      } else {
        if (!backedOff) reportRetry(definition.name, ready.length, 'split', cause)
        const half = Math.ceil(remaining.length / 2)
        // A verdict commits in its place in the order: it may block its key.
        const middle = (remaining[half] as Command).entry.position
        const earlier = failed.filter(({ entry }) => entry.position < middle)
        const later = failed.filter(({ entry }) => entry.position >= middle)
        await applyPart(shared, remaining.slice(0, half), earlier, outage.forFirstHalf())
        // Behind a key that the first half has blocked it is void, and its command has its turn later.
        const behind = later.flatMap(({ command }) => (shared.blocked.has(command.entry.key) ? [command] : []))
        remaining = [...remaining.slice(half), ...behind].sort((a, b) => a.entry.position - b.entry.position)
        failed = later.filter(({ entry }) => !shared.blocked.has(entry.key))
      }
      continue
    }
    // What fails from here on is no failure of a command.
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
 * Commands whose key must wait are held; so is whoever comes after a command that
 * failed and whose key waits for it. What comes after one that is set aside is set aside, too.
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
