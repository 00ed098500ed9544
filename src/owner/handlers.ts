/**
 * Calls the handlers of a batch, segment by segment:
 *
 *   load / decide / save   load once, decide once for each command, save once
 *   run                    one command at a time, each inside a savepoint
 *
 * A failure leaves in one of three forms:
 * - `Culprits` names the commands to blame: the batch is repeated without them.
 * - `HandlerFailed` blames nobody yet: the batch is split.
 * - A command written with `run` that throws is undone alone, and the rest goes on.
 *   So is a guarded command of the fast form whose data is refused (violations.ts).
 */
import type { Applied, BatchHandlers, Decision, Handles, RunHandler, Submitted } from '../app/command.ts'
import type { Limits } from '../app/options.ts'
import { withinTime } from '../app/within-time.ts'
import { checkKey } from '../cache/options.ts'
import type { Database } from '../databases/contract.ts'
import { type Violation, violationOf } from '../databases/failure-contract.ts'
import type { Batch, StoredEvent, StoredOutcome } from '../home/contract.ts'
import { HeadraceError } from '../std/errors.ts'
import type { Given } from './accept.ts'
import type { BatchSigns } from './batch-signs.ts'
import type { Command } from './command.ts'
import { checkedDecision } from './decision.ts'
import { storedEvents } from './events.ts'
import { type ClosableHandles, closable } from './handles.ts'
import { KeptInput, withLent } from './inputs.ts'
import { isOfStorage, isRowLocked, type Judged, judge, postponed } from './judgement.ts'
import type { Neighbours } from './neighbours.ts'
import { callerId, outcomeOf } from './outcome.ts'
import { impureRejections, snapshot } from './purity.ts'
import { segmentsInOrder } from './segments.ts'
import { partsOf, readsSnapshot, type Violations } from './violations.ts'

/** A server that answers others within a quarter of a handler's time, or in so many milliseconds, does not stand still. */
const answerMsMin = 100

export interface Failure {
  readonly command: Command
  readonly error: unknown
}

/** Some commands of the batch cannot be applied. */
export class Culprits extends Error {
  readonly failures: readonly Failure[]
  constructor(failures: readonly Failure[]) {
    super('Some commands of the batch failed')
    this.name = 'Culprits'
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
  readonly signs: Pick<BatchSigns, 'alive'>
  readonly violations: Violations
  readonly neighbours: Neighbours
}

/** What the handlers of a batch have done. */
export interface Work {
  readonly outcomes: Map<Command, StoredOutcome>
  /** Of commands that emitted any, in order. */
  readonly events: Map<Command, readonly StoredEvent[]>
  /** They failed alone, and the others go on. */
  readonly failed: Judged[]
  /** Commands of keys that must wait for a failed one. */
  readonly behind: Command[]
  readonly invalidated: Set<string>
  readonly times: { loadMs: number; decideMs: number; saveMs: number }
}

export interface Inputs {
  /** Of commands that were read from home. */
  readonly checkedAgain: ReadonlyMap<Command, Given>
  /** As they were before handlers got them. The tries of a batch share it. */
  readonly kept: Map<Command, KeptInput>
}

interface Calls extends HandlerContext {
  readonly batch: Batch
  readonly work: Work
  readonly inputs: Inputs
  /** Keys of failed commands that are tried again. */
  readonly waitingKeys: Set<string>
  /** The segments that have not begun, the next one last. */
  left: (readonly Command[])[]
  /** Refused ahead of their place, and the later ones of their keys: they run when no segment is left, in order, so that none is put off twice. */
  putOff: { readonly keys: Set<string>; readonly commands: Command[] } | null
}

type FastForm = BatchHandlers<unknown, Handles, unknown, Decision>

interface Segment {
  readonly commands: readonly Command[]
  readonly submitted: readonly Submitted<unknown>[]
  readonly databases: Readonly<Record<string, Database>>
  readonly timeoutMs: number
}

export async function callHandlers(
  { limits, topics, signs, violations, neighbours }: HandlerContext,
  batch: Batch,
  segments: readonly (readonly Command[])[],
  inputs: Inputs,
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
    batch,
    work,
    inputs,
    waitingKeys: new Set(),
    left: segments.toReversed(),
    putOff: null,
  }
  for (let commands = nextOf(calls); commands !== undefined; commands = nextOf(calls)) {
    // A handler has caught it. A savepoint would take it for that of its own command, and go on with half of the work before it.
    if (batch.failure !== null) throw new HandlerFailed(batch.failure)
    const segment = segmentOf(calls, commands)
    const first = segment.commands[0]
    if (first === undefined || first.definition === null) continue
    const { handlers } = first.definition
    if (neighbours.watchesHandlers && !('run' in handlers)) await neighbours.before(batch, segment.commands)
    if ('run' in handlers) await runSegment(calls, segment, handlers)
    else if (violations.isGuarded(first)) await decideInParts(calls, segment.commands, handlers, null)
    else await decideSegment(calls, segment, handlers)
  }
  return work
}

function nextOf(calls: Calls): readonly Command[] | undefined {
  if (calls.left.length === 0 && calls.putOff !== null) {
    calls.left = segmentsInOrder(calls.putOff.commands).reverse()
    calls.putOff = null
  }
  return calls.left.pop()
}

/** Of a command that ran alone, and was refused. False: it has to run once more, now. */
function settleRefused(calls: Calls, command: Command, violation: Violation): boolean {
  const { position, key } = command.entry
  const judged = calls.violations.judge(command, violation)
  if ([...calls.left, calls.putOff?.commands ?? []].some((waiting) => waiting.some(({ entry }) => entry.position < position))) {
    calls.putOff ??= { keys: new Set(), commands: [] }
    calls.putOff.keys.add(key)
    calls.putOff.commands.push(command)
  } else if (judged === null) return false
  else noteFailed(calls, judged)
  return true
}

function segmentOf(calls: Calls, given: readonly Command[]): Segment {
  const commands = calls.waitingKeys.size === 0 && calls.putOff === null ? given : given.filter((command) => !standsBehind(calls, command))
  const options = commands[0]?.definition?.options
  const databases: Record<string, Database> = {}
  for (const [name, handle] of Object.entries(options?.databases ?? {})) databases[name] = calls.batch.database(handle.name)
  return {
    commands,
    submitted: commands.map((command) => submittedOf(command, handOut(calls.inputs, command))),
    databases,
    timeoutMs: options?.timeoutMs ?? calls.limits.handlerTimeoutMs,
  }
}

/** Nothing may pass a command of its own key that is tried again, or put off. */
function standsBehind({ waitingKeys, putOff, work }: Calls, command: Command): boolean {
  if (waitingKeys.has(command.entry.key)) work.behind.push(command)
  else if (putOff?.keys.has(command.entry.key) === true) putOff.commands.push(command)
  else return false
  return true
}

function handOut({ checkedAgain, kept }: Inputs, command: Command): Given {
  const known = kept.get(command)
  if (known !== undefined) return known.asBefore()
  const given = command.checked ?? (checkedAgain.get(command) as Given)
  kept.set(command, new KeptInput(given, command.entry))
  return given
}

function submittedOf({ entry }: Command, { value, caller }: Given): Submitted<unknown> {
  const { id, key, tenant, position, acceptedAt } = entry
  return { input: value, id: callerId(id), key, tenant, caller, position, acceptedAt }
}

/**
 * Applies the commands but for those whose data is refused. Parts run in their order, and
 * each loads what those before it have saved. `expected` spares a try that would fail.
 * Resolves with whether nothing was refused.
 */
async function decideInParts(calls: Calls, given: readonly Command[], handlers: FastForm, expected: Violation | null): Promise<boolean> {
  const commands = given.filter((command) => !standsBehind(calls, command))
  const [first] = commands
  if (first === undefined) return true
  const violation = (commands.length > 1 ? expected : null) ?? (await decideOrUndo(calls, segmentOf(calls, commands), handlers))
  if (violation === null) return true
  if (commands.length === 1) {
    if (!settleRefused(calls, first, violation)) await decideInParts(calls, commands, handlers, null)
    return false
  }
  calls.violations.guard(commands, violation)
  const parts = partsOf(commands, violation)
  let left: Violation | null = violation
  for (const part of parts) if (!(await decideInParts(calls, part, handlers, part === parts.at(-1) ? left : null))) left = null
  return false
}

/** Under a savepoint. Resolves with what was refused, and then nothing of the segment is left. Any other failure ends the batch. */
async function decideOrUndo(calls: Calls, segment: Segment, handlers: FastForm): Promise<Violation | null> {
  const { batch, work } = calls
  await batch.savepoint()
  const handles = closable(segment.databases)
  try {
    await decideSegment(calls, { ...segment, databases: handles.databases }, handlers)
    await batch.releaseSavepoint()
    return null
  } catch (error) {
    const violation = violationOf(batch.failure)
    if (violation === null) throw error
    handles.close()
    await batch.rollbackToSavepoint()
    for (const command of segment.commands) {
      work.outcomes.delete(command)
      work.events.delete(command)
    }
    return violation
  }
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

async function call<T>(calls: Calls, { commands, timeoutMs }: Segment, name: 'load' | 'save', handler: () => Promise<T> | T): Promise<T> {
  calls.signs.alive(timeoutMs)
  try {
    return await withinTime(`${name} of command '${commands[0]?.entry.command}'`, timeoutMs, handler)
  } catch (error) {
    calls.neighbours.met(calls.batch.failure, commands)
    throw (await standstill(calls, error, timeoutMs)) ?? new HandlerFailed(error)
  }
}

/** Why a handler ran out of time, if it waited for its turn or a server stands still, and no command is to blame; else null. */
async function standstill({ batch, neighbours }: Calls, error: unknown, timeoutMs: number): Promise<HeadraceError | null> {
  if (!HeadraceError.is(error) || error.code !== 'handler-timeout') return null
  if (neighbours.isWaiting) return new HeadraceError('row-locked', error.message, { cause: error })
  if ((await batch.stalled?.(Math.max(timeoutMs / 4, answerMsMin))) !== true) return null
  return new HeadraceError('engine-unavailable', `A database has stalled. ${error.message}`, { cause: error })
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

async function runSegment(calls: Calls, segment: Segment, { run }: RunHandler<unknown, Handles, Decision>): Promise<void> {
  const { commands, submitted, timeoutMs } = segment
  const { batch, work, limits, neighbours } = calls
  const start = performance.now()
  const { saveMs } = work.times
  let handles: ClosableHandles | null = null
  const closeHandles = (): void => {
    handles?.close()
    handles = null
  }
  for (const [index, command] of commands.entries()) {
    if (standsBehind(calls, command)) continue
    calls.signs.alive(timeoutMs)
    if (neighbours.watchesHandlers) await neighbours.before(batch, [command])
    await batch.savepoint()
    handles ??= closable(segment.databases)
    const { databases } = handles
    try {
      const given = submitted[index] as Submitted<unknown>
      const answer = await withinTime(`run of command '${command.entry.command}'`, timeoutMs, ({ signal }) =>
        run({ databases, signal, ...given }),
      )
      const decision = checkedDecision(command.entry.command, answer)
      note(calls, command, given, decision)
      if (!decision.accepted) closeHandles()
      await (decision.accepted ? batch.releaseSavepoint() : batch.rollbackToSavepoint())
    } catch (error) {
      closeHandles()
      const gaveWay = neighbours.met(batch.failure, [command])
      // Nothing is lost by beginning again, with a turn: else each command would miss the same row.
      if (gaveWay && index === 0 && work.outcomes.size === 0 && neighbours.mayTakeTurn) throw error
      // The storage itself failed, or the handler may still use the batch: it cannot go on.
      if (isOfStorage(batch.failure)) throw error
      if (HeadraceError.is(error) && error.code === 'handler-timeout')
        throw (await standstill(calls, error, timeoutMs)) ?? new Culprits([{ command, error }])
      const violation = violationOf(batch.failure)
      if (violation !== null && readsSnapshot(command)) throw error
      const isLocked = isRowLocked(batch.failure)
      await batch.rollbackToSavepoint()
      work.outcomes.delete(command)
      work.events.delete(command)
      if (violation === null) noteFailed(calls, isLocked ? postponed(command, limits) : judge(command, error, limits))
      else if (!settleRefused(calls, command, violation)) await runSegment(calls, segmentOf(calls, [command]), { run })
    }
  }
  work.times.saveMs = saveMs + performance.now() - start
}

function noteFailed({ work, waitingKeys }: Calls, judged: Judged): void {
  work.failed.push(judged)
  if (judged.blocks) waitingKeys.add(judged.entry.key)
}

/** Notes what a decision brings. Throws 'result-invalid', 'cache-key-invalid', 'topic-unknown' and 'message-invalid'. */
function note({ work, limits, topics }: Calls, command: Command, from: Submitted<unknown>, decision: Decision): void {
  work.outcomes.set(command, outcomeOf(command.entry, decision, limits.resultBytesMax))
  if (!decision.accepted) return
  const { invalidates, events } = decision
  const byInput = command.definition?.options.invalidates
  if (byInput !== undefined) noteOld(work, byInput(from.input as never, from as never))
  if (invalidates !== undefined) noteOld(work, invalidates)
  if (events !== undefined && events.length > 0) work.events.set(command, storedEvents(command.entry, events, topics))
}

/** Notes keys of cached answers that are old. They are checked now: once the batch is committed, nothing can be refused. */
function noteOld({ invalidated }: Work, keys: readonly string[]): void {
  for (const key of keys) {
    if (invalidated.has(key)) continue
    checkKey('key', key)
    invalidated.add(key)
  }
}
