/**
 * Applies commands to their end: when it returns, each has an outcome, is parked
 * in home, or was refused. What a failure asks for:
 *
 *   culprits known    the batch is repeated without them, and they are judged
 *                     (judgement.ts): parked for another try, or dead letters.
 *                     A command that only other nodes know waits for them.
 *   culprit unknown   the batch is split in half, until the command that breaks
 *                     it is alone.
 *   a locked row      the same, until those of one key are left: the key waits for
 *                     the other program, and nobody is blamed.
 *   a promise that    the batch is repeated whole, and then it is known whether it
 *   nobody awaited    was its own (strays.ts).
 *   storage, passing  the batch is repeated whole, with pauses. Commands that
 *                     nobody was told of are refused when the tries are used up;
 *                     those that home keeps go on being tried. While the owner
 *                     stops it is thrown: what comes later must not be applied.
 *   storage, fatal    thrown: nothing is guessed, the next start recovers.
 *
 * A command never passes another of its key: what comes after a parked command
 * is parked behind it.
 */
import type { Limits } from '../app/options.ts'
import { backoffMs, pause } from '../std/backoff.ts'
import { HeadraceError } from '../std/errors.ts'
import { isInstance } from '../std/thrown.ts'
import { applyBatch, type BatchContext, type BatchResult } from './batch.ts'
import { Culprits, type Failure, HandlerFailed } from './handlers.ts'
import { hopelessSuspect, isFatal, isForOthers, isPassing, isRowLocked, type Judged, judge, postponed } from './judgement.ts'
import type { Command } from './command.ts'
import { InDoubt } from './strays.ts'

export interface ApplyContext extends BatchContext {
  readonly limits: Limits
  readonly isBlocked: (key: string) => boolean
  /** A part of the commands is committed. Resolves when the next part may begin. */
  readonly committed: (result: BatchResult, ms: number) => Promise<void>
  /** The storage did not take these, and nobody was told of them. */
  readonly refuse: (commands: readonly Command[], error: HeadraceError) => void
  readonly retried: (commands: number, way: 'whole' | 'split' | 'alone', error: unknown) => void
  /** Aborts when the owner stops: then nothing is waited for. */
  readonly stopped: AbortSignal
}

/** `due` says that the commands were parked, and that their keys are blocked by nothing but them. */
export async function applyCommands(context: ApplyContext, commands: readonly Command[], due: boolean): Promise<void> {
  const blockedNow = new Set<string>()
  const mustWait = ({ entry }: Command): boolean => blockedNow.has(entry.key) || (!due && context.isBlocked(entry.key))
  const hopeless = commands.flatMap((command) => {
    const error = hopelessSuspect(command)
    return error === null ? [] : [judge(command, error, context.limits)]
  })
  await applyPart(context, without(commands, hopeless), hopeless, mustWait, (result) => {
    for (const { key } of result.blocked) blockedNow.add(key)
  })
}

async function applyPart(
  context: ApplyContext,
  commands: readonly Command[],
  failures: readonly Judged[],
  mustWait: (command: Command) => boolean,
  note: (result: BatchResult) => void,
): Promise<void> {
  const { limits } = context
  let rest = commands
  let failed = failures
  for (let attempt = 0; rest.length + failed.length > 0; ) {
    const { ready, held } = separate(rest, failed, mustWait)
    const startedAt = performance.now()
    let result: BatchResult | null = null
    try {
      result = await applyBatch(context, { ready, held, failed })
    } catch (error) {
      if (isInstance(error, Culprits)) {
        context.retried(error.failures.length, 'alone', error.failures[0]?.error)
        rest = without(rest, error.failures)
        const verdicts = error.failures.map(({ command, error: why }) =>
          isForOthers(command, context.home) ? postponed(command, limits) : judge(command, why, limits),
        )
        failed = [...failed, ...verdicts]
      } else if (isInstance(error, InDoubt)) {
        context.retried(ready.length, 'whole', error.error)
      } else if (isPassing(error)) {
        attempt += 1
        const goesOn = await waitForStorage(context, [...rest, ...failed.map(({ command }) => command)], attempt, error)
        rest = rest.filter(goesOn)
        failed = failed.filter(({ command }) => goesOn(command))
      } else if (isFatal(error) || ready.length === 0) {
        throw error
      } else if (isRowLocked(error) && ready.every(({ entry }) => entry.key === ready[0]?.entry.key)) {
        // The others of the key stand behind the first.
        const first = ready[0] as Command
        failed = [...failed, postponed(first, limits)]
        rest = rest.filter((command) => command !== first)
      } else if (ready.length === 1) {
        failed = [...failed, judge(ready[0] as Command, isInstance(error, HandlerFailed) ? error.error : error, limits)]
        rest = held
      } else {
        context.retried(ready.length, 'split', isInstance(error, HandlerFailed) ? error.error : error)
        const half = Math.ceil(rest.length / 2)
        await applyPart(context, rest.slice(0, half), failed, mustWait, note)
        rest = rest.slice(half)
        failed = []
      }
    }
    if (result === null) continue
    // What fails from here on is no failure of a command.
    note(result)
    await context.committed(result, performance.now() - startedAt)
    return
  }
}

function without(commands: readonly Command[], failures: readonly Pick<Failure, 'command'>[]): readonly Command[] {
  if (failures.length === 0) return commands
  const culprits = new Set(failures.map(({ command }) => command))
  return commands.filter((command) => !culprits.has(command))
}

/** Commands whose key must wait are held; so is whoever comes after a command that failed and whose key waits for it. */
function separate(
  commands: readonly Command[],
  failed: readonly Judged[],
  mustWait: (command: Command) => boolean,
): { ready: Command[]; held: Command[] } {
  const waiting = new Map<string, number>()
  for (const { entry, blocks } of failed)
    if (blocks) waiting.set(entry.key, Math.min(entry.position, waiting.get(entry.key) ?? Number.POSITIVE_INFINITY))
  const ready: Command[] = []
  const held: Command[] = []
  for (const command of commands) {
    const behind = waiting.size > 0 && command.entry.position > (waiting.get(command.entry.key) ?? Number.POSITIVE_INFINITY)
    if (behind || mustWait(command)) held.push(command)
    else ready.push(command)
  }
  return { ready, held }
}

/** The storage cannot take these commands now. Answers which of them are tried again; throws the error when the owner stops. */
export async function waitForStorage(
  { limits, refuse, retried, stopped }: ApplyContext,
  commands: readonly Command[],
  attempt: number,
  error: HeadraceError,
): Promise<(command: Command) => boolean> {
  retried(commands.length, 'whole', error)
  if (stopped.aborted) throw error
  const { batchRetriesMax, retryBaseMs, retryMaxMs } = limits
  // A full disk does not pass in the time that a caller waits.
  if (error.code !== 'disk-full' && attempt <= batchRetriesMax) {
    await pause(backoffMs(attempt - 1, retryBaseMs, retryMaxMs), stopped)
    return () => true
  }
  const kept = commands.filter(({ safe }) => safe)
  refuse(
    commands.filter(({ safe }) => !safe),
    new HeadraceError(error.code, error.message, { retryAfterMs: retryMaxMs, cause: error }),
  )
  if (kept.length > 0) await pause(retryMaxMs, stopped)
  return ({ safe }) => safe
}
