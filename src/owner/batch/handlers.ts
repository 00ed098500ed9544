/**
 * Calls the handlers of a batch, segment by segment:
 *
 *   run with tables        all commands together, against a row cache (owner/tables/apply.ts)
 *   run with databases     one command at a time, each inside a savepoint (run-in-savepoints.ts)
 *   load / decide / save   load once, decide once for each command, save once
 *
 * After one of them has thrown, or a database has refused their data, `load` and `save` run under a savepoint, and in parts (owner/failures/constraint-violations.ts).
 */
import type { Applied, BatchHandlers, Decision, Handles, Submitted } from '../../app/command.ts'
import { type Violation, violationOf } from '../../databases/failure-contract.ts'
import type { Batch } from '../../home/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isInstance } from '../../std/errors/thrown.ts'
import type { Command } from '../command.ts'
import { checkedDecision } from './decision.ts'
import { closable } from './closable-handles.ts'
import { type KeptInput, withLent } from './input-snapshots.ts'
import { conflictIn, isOfStorage, judge } from '../failures/retry-policy.ts'
import { callerId } from '../outcome.ts'
import { impureRejections, snapshot } from './purity.ts'
import { runSegment } from './run-in-savepoints.ts'
import { segmentsInOrder } from './segments.ts'
import { applyTables } from '../tables/apply.ts'
import { halvesOf, partsOf, readsSnapshot } from '../failures/constraint-violations.ts'
import {
  type Calls,
  Culprits,
  call,
  type HandlerContext,
  HandlerFailed,
  type Inputs,
  note,
  noteFailed,
  type Segment,
  segmentOf,
  settleRefused,
  standsBehind,
  submittedOf,
  type Work,
} from './attempt-state.ts'

type FastForm = BatchHandlers<unknown, Handles, unknown, Decision>

export async function callHandlers(
  { limits, topics, signs, violations, neighbours, schemas, costs }: HandlerContext,
  batch: Batch,
  segments: readonly (readonly Command[])[],
  inputs: Inputs,
  mayDefer: boolean,
): Promise<Work> {
  const work: Work = {
    outcomes: new Map(),
    events: new Map(),
    failed: [],
    behind: [],
    invalidated: new Set(),
    times: { loadMs: 0, decideMs: 0, saveMs: 0 },
  }
  const calls: Calls = {
    limits,
    topics,
    signs,
    violations,
    neighbours,
    schemas,
    costs,
    mayDefer,
    runsAlone: new Map(),
    batch,
    work,
    inputs,
    waitingKeys: new Set(),
    left: segments.toReversed(),
    putOff: null,
  }
  costs.start(batch, segments)
  try {
    for (let commands = nextOf(calls); commands !== undefined; commands = nextOf(calls)) {
      // A handler has caught it. A savepoint would take it for that of its own command, and go on with half of the work before it.
      if (batch.failure !== null) throw new HandlerFailed(batch.failure)
      try {
        await (commands[0]?.definition?.options.tables === undefined ? applySegment : applyTables)(calls, commands)
      } finally {
        costs.charge(commands)
      }
    }
  } finally {
    costs.end()
  }
  return work
}

async function applySegment(calls: Calls, commands: readonly Command[]): Promise<void> {
  const { batch, neighbours, violations } = calls
  const segment = segmentOf(calls, commands)
  const first = segment.commands[0]
  if (first === undefined || first.definition === null) return
  const { handlers } = first.definition
  if (neighbours.watchesHandlers && !('run' in handlers)) await neighbours.before(batch, segment.commands)
  if ('run' in handlers) return runSegment(calls, segment, handlers)
  try {
    if (violations.hasFailed(first)) await decideInParts(calls, segment.commands, handlers, null)
    else await decideSegment(calls, segment, handlers)
  } catch (error) {
    // This attempt is lost. The next one finds all culprits within its transaction.
    if (violationOf(batch.failure) === null && canUndo(calls, error)) violations.guard([first], null)
    throw error
  }
}

function nextOf(calls: Calls): readonly Command[] | undefined {
  if (calls.left.length === 0 && calls.putOff !== null) {
    calls.left = segmentsInOrder(calls.putOff.commands).reverse()
    calls.putOff = null
  }
  return calls.left.pop()
}

/** Why a segment was undone. `culprit` is the command to blame for an error, where that is known. */
type Setback = { readonly violation: Violation } | { readonly violation: null; readonly error: unknown; readonly culprit: Command | null }

/**
 * Applies the commands but for those that fail, or whose data is refused. Parts run in their order, and
 * each loads what those before it have saved. `expected` spares a try that would fail.
 * Resolves with whether nothing failed or was refused.
 */
async function decideInParts(calls: Calls, given: readonly Command[], handlers: FastForm, expected: Setback | null): Promise<boolean> {
  const commands = given.filter((command) => !standsBehind(calls, command))
  const [first] = commands
  if (first === undefined) return true
  const setback = (commands.length > 1 ? expected : null) ?? (await decideOrUndo(calls, segmentOf(calls, commands), handlers))
  if (setback === null) return true
  const { violation } = setback
  if (violation !== null && commands.length === 1) {
    if (!settleRefused(calls, first, violation)) await decideInParts(calls, commands, handlers, null)
    return false
  }
  calls.violations.guard(commands, violation)
  if (setback.violation === null && setback.culprit !== null) {
    const { culprit, error } = setback
    const place = commands.indexOf(culprit)
    // If an earlier command fails too, the culprit has met a state that never comes about, so it runs again.
    if (await decideInParts(calls, commands.slice(0, place), handlers, null)) noteFailed(calls, judge(culprit, error, calls.limits))
    else await decideInParts(calls, [culprit], handlers, null)
    // In halves, since otherwise each further culprit would load all the rest again.
    for (const part of halvesOf(commands.slice(place + 1))) await decideInParts(calls, part, handlers, null)
    return false
  }
  const parts = violation === null ? halvesOf(commands) : partsOf(commands, violation)
  let left: Setback | null = setback
  for (const part of parts) if (!(await decideInParts(calls, part, handlers, part === parts.at(-1) ? left : null))) left = null
  return false
}

/** Under a savepoint. If it resolves with a setback, nothing of the segment is left. Any other failure ends the batch. */
async function decideOrUndo(calls: Calls, segment: Segment, handlers: FastForm): Promise<Setback | null> {
  const { batch, work } = calls
  const { commands } = segment
  await batch.savepoint()
  const handles = closable(segment.databases)
  try {
    await decideSegment(calls, { ...segment, databases: handles.databases }, handlers)
    if (batch.failure !== null) throw new HandlerFailed(batch.failure)
    await batch.releaseSavepoint()
    return null
  } catch (error) {
    const violation = violationOf(batch.failure)
    if (violation === null ? !canUndo(calls, error) : readsSnapshot(commands[0] as Command)) throw error
    handles.close()
    await batch.rollbackToSavepoint()
    for (const command of commands) {
      work.outcomes.delete(command)
      work.events.delete(command)
    }
    if (violation !== null) return { violation }
    const [failure] = isInstance(error, Culprits) ? error.failures : []
    if (failure !== undefined) return { violation, error: failure.error, culprit: failure.command }
    return { violation, error: (error as HandlerFailed).error, culprit: commands.length === 1 ? (commands[0] as Command) : null }
  }
}

/** Whether a handler has failed on its own, so that a savepoint can undo it. A handler that ran out of time may still use the batch. */
function canUndo({ batch: { failure } }: Calls, error: unknown): boolean {
  if (isOfStorage(failure) || conflictIn(failure) !== null) return false
  if (!isInstance(error, HandlerFailed)) return isInstance(error, Culprits)
  return !(HeadraceError.is(error.error) && error.error.code === 'handler-timeout')
}

async function decideSegment(calls: Calls, segment: Segment, handlers: FastForm): Promise<void> {
  const { submitted, databases } = segment
  const { times } = calls.work
  const start = performance.now()
  const state = await call(calls, segment, 'load', () => handlers.load(submitted, databases))
  const loaded = performance.now()
  calls.signs.alive(segment.timeoutMs)
  const accepted = decideAll(calls, segment, state, handlers)
  const decided = performance.now()
  if (accepted.length > 0) await call(calls, segment, 'save', () => handlers.save(state, accepted, databases))
  times.loadMs += loaded - start
  times.decideMs += decided - loaded
  times.saveMs += performance.now() - decided
}

function decideAll(calls: Calls, { commands, submitted }: Segment, state: unknown, handlers: FastForm): Applied<unknown, never>[] {
  const before = snapshot(state)
  const accepted: Applied<unknown, never>[] = []
  const verdicts: boolean[] = []
  commands.forEach((command, index) => {
    const given = submitted[index] as Submitted<unknown>
    try {
      const decision = checkedDecision(command.entry.command, handlers.decide(state, given.input, given))
      verdicts.push(decision.accepted)
      note(calls, command, given, decision)
      // On Node 20, `{ ...given, result }` takes five times as long, and gives each object a shape of its own, which slows `save`, too.
      if (decision.accepted) accepted.push(Object.assign({}, given, { result: decision.result as never }))
    } catch (error) {
      throw new Culprits([{ command, error }])
    }
  })
  if (before === null) return accepted
  const impure = withLent((lend) =>
    impureRejections(before, state, verdicts, (copy, index) => {
      const command = commands[index] as Command
      const given = submittedOf(command, lend(calls.inputs.kept.get(command) as KeptInput))
      return handlers.decide(copy, given.input, given).accepted
    }),
  )
  if (impure.length === 0) return accepted
  throw new Culprits(impure.map((index) => ({ command: commands[index] as Command, error: impurity(commands[index] as Command) })))
}

function impurity({ entry }: Command): HeadraceError {
  return new HeadraceError(
    'decide-impure',
    `decide() of command '${entry.command}' changed the state and then rejected ${callerId(entry.id)}. Return reject() before the first change to the state.`,
  )
}
