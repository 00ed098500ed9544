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
import type { Permits } from '../../std/async/semaphore.ts'
import { isInstance } from '../../std/errors/thrown.ts'
import { applyBatch, type BatchContext, type BatchResult } from './batch.ts'
import type { Command } from '../command.ts'
import { hopelessSuspect, isClosed, isFatal, isForOthers, isOutage, type Judged, judge, postponed } from '../failures/retry-policy.ts'
import { Outage, type OutageContext } from '../failures/outage.ts'
import { reportRetry } from '../diagnostics.ts'
import { isBatchedWithTables } from './segments.ts'
import { InDoubt } from './unhandled-rejections.ts'
import type { Waiting } from '../backlog/backlog.ts'
import { Culprits, type Failure, HandlerFailed, type Inputs } from './attempt-state.ts'

export type ApplyContext = BatchContext &
  OutageContext & {
    readonly waiting: Pick<Waiting, 'isBlocked'>
    /** Held from the start of an attempt until it has failed, or `committed` has resolved. See `Loop.betweenBatches`. */
    readonly turn: Permits
    /** A part of the commands is committed. Resolves when the next part may begin. */
    readonly committed: (result: BatchResult, ms: number) => Promise<void>
  }

/**
 * Where the commands of a batch come from. The keys of parked commands are blocked by nothing but those commands.
 * 'parked-as-suspects': home stores the commands as suspects until their batch commits.
 */
export type Origin = 'memory' | 'parked' | 'parked-as-suspects'

/** What the parts of one batch share. */
interface Whole {
  readonly context: ApplyContext
  readonly mustWait: (command: Command) => boolean
  /** Keys that a part has blocked. */
  readonly blocked: Set<string>
  /** Commands that wait for something that is not their fault: they are parked, and lose no try. */
  readonly aside: Set<Command>
  readonly kept: Inputs['kept']
  readonly clearsSuspects: boolean
  /** Until an attempt has failed. Later attempts wait for each step, so that a failure shows where it belongs. */
  mayDefer: boolean
}

export async function applyCommands(context: ApplyContext, commands: readonly Command[], origin: Origin): Promise<void> {
  context.violations.batchBegins()
  const blocked = new Set<string>()
  const mustWait = ({ entry }: Command): boolean => blocked.has(entry.key) || (origin === 'memory' && context.waiting.isBlocked(entry.key))
  const hopeless: Judged[] = []
  for (const command of commands) {
    const error = hopelessSuspect(command)
    if (error !== null) hopeless.push(judge(command, error, context.limits))
  }
  const clearsSuspects = origin === 'parked-as-suspects'
  const whole: Whole = { context, mustWait, blocked, aside: new Set(), kept: new Map(), clearsSuspects, mayDefer: true }
  await applyPart(whole, without(commands, hopeless), hopeless, new Outage(context))
}

async function applyPart(whole: Whole, commands: readonly Command[], failures: readonly Judged[], outage: Outage): Promise<void> {
  const { context } = whole
  const { definition, limits, neighbours, turn } = context
  let rest = commands
  let failed = failures
  let conflicts = 0
  while (rest.length + failed.length > 0) {
    // An operator's commit to a home in files holds the event loop for as long as the disk needs.
    if (!context.home.shared) context.signs.waitsForDisk()
    await turn.take()
    const { ready, held, aside } = separate(rest, failed, whole)
    const startedAt = performance.now()
    let result: BatchResult
    let wasCalled = false
    const { kept, mayDefer, clearsSuspects } = whole
    try {
      result = await applyBatch(context, { ready, held, aside, failed, kept, mayDefer, clearsSuspects, calling: () => (wasCalled = true) })
    } catch (error) {
      turn.give()
      whole.mayDefer = false
      const violation = violationOf(error)
      let isAmongThem = false
      const gaveWay = ready.length > 0 && neighbours.met(error, ready)
      if (isInstance(error, Culprits)) {
        reportRetry(definition.name, error.failures.length, 'alone', error.failures[0]?.error)
        rest = without(rest, error.failures)
        const verdicts = error.failures.map(({ command, error: why }) =>
          isForOthers(command, context.home) ? postponed(command, limits) : judge(command, why, limits),
        )
        failed = [...failed, ...verdicts]
      } else if (isInstance(error, InDoubt)) {
        reportRetry(definition.name, ready.length, 'whole', error.error)
      } else if (gaveWay) {
        if (neighbours.triesAgain(++conflicts)) continue
        conflicts = 0
        isAmongThem = ready.some(({ entry }) => entry.key !== ready[0]?.entry.key)
        if (isAmongThem) neighbours.drop(ready)
        else for (const command of ready) whole.aside.add(command)
      } else if (isOutage(error)) {
        const next = await outage.after(error, { ready, all: [...rest, ...failed.map(({ command }) => command)], wasCalled })
        isAmongThem = next.isAmongThem
        rest = rest.filter((command) => !next.refused.has(command))
        failed = failed.filter(({ command }) => !next.refused.has(command))
        for (const command of next.aside) whole.aside.add(command)
      } else if (isFatal(error) || isClosed(error) || ready.length === 0) {
        throw error
      } else if (violation !== null && ready.length > 1) {
        isAmongThem = !context.violations.guard(ready, violation)
      } else {
        // With a deferred BEGIN, a handler's first read is also the first to meet a connection that has gone silent.
        isAmongThem = !(mayDefer && isInstance(error, HandlerFailed) && ready.every(isBatchedWithTables))
      }

      if (!isAmongThem) continue
      const why = isInstance(error, HandlerFailed) ? error.error : error
      if (ready.length === 1) {
        const alone = ready[0] as Command
        const verdict = violation === null ? judge(alone, why, limits) : context.violations.judge(alone, violation)
        if (verdict === null) continue
        failed = [...failed, verdict]
        rest = without(rest, [verdict])
      } else {
        if (!gaveWay) reportRetry(definition.name, ready.length, 'split', why)
        const half = Math.ceil(rest.length / 2)
        // A verdict commits in its place in the order: it may block its key.
        const middle = (rest[half] as Command).entry.position
        const earlier = failed.filter(({ entry }) => entry.position < middle)
        const later = failed.filter(({ entry }) => entry.position >= middle)
        await applyPart(whole, rest.slice(0, half), earlier, outage.ofPart())
        // Behind a key that the first half has blocked it is void, and its command has its turn later.
        const behind = later.flatMap(({ command }) => (whole.blocked.has(command.entry.key) ? [command] : []))
        rest = [...rest.slice(half), ...behind].sort((a, b) => a.entry.position - b.entry.position)
        failed = later.filter(({ entry }) => !whole.blocked.has(entry.key))
      }
      continue
    }
    // What fails from here on is no failure of a command.
    for (const { key } of result.blocked) whole.blocked.add(key)
    try {
      await context.committed(result, performance.now() - startedAt)
    } finally {
      turn.give()
    }
    return
  }
}

function without(commands: readonly Command[], failures: readonly Pick<Failure, 'command'>[]): readonly Command[] {
  if (failures.length === 0) return commands
  const culprits = new Set(failures.map(({ command }) => command))
  return commands.filter((command) => !culprits.has(command))
}

/**
 * Commands whose key must wait are held; so is whoever comes after a command that
 * failed and whose key waits for it. What comes after one that is set aside is set aside, too.
 */
function separate(commands: readonly Command[], failed: readonly Judged[], whole: Whole): Record<'ready' | 'held' | 'aside', Command[]> {
  const waiting = new Map<string, number>()
  for (const { entry, blocks } of failed)
    if (blocks) waiting.set(entry.key, Math.min(entry.position, waiting.get(entry.key) ?? Number.POSITIVE_INFINITY))
  const ready: Command[] = []
  const held: Command[] = []
  for (const command of commands) {
    const behind = waiting.size > 0 && command.entry.position > (waiting.get(command.entry.key) ?? Number.POSITIVE_INFINITY)
    if (behind || whole.mustWait(command)) held.push(command)
    else ready.push(command)
  }
  if (whole.aside.size === 0) return { ready, held, aside: [] }
  const keys = new Set<string>()
  const others: Command[] = []
  const aside: Command[] = []
  for (const command of ready) {
    if (whole.aside.has(command)) keys.add(command.entry.key)
    if (keys.has(command.entry.key)) aside.push(command)
    else others.push(command)
  }
  return { ready: others, held, aside }
}
