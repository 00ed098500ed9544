/**
 * What the handlers of one batch attempt share, whatever their form: their inputs, their results, and how they fail.
 *
 * - `Culprits` names the commands to blame: the batch is repeated without them.
 * - `HandlerFailed` blames nobody yet: the batch is split.
 * - A command that can be undone alone is noted in `Work.failed`, and the rest goes on.
 */
import type { Decision, Submitted } from '../../app/command.ts'
import type { Limits } from '../../app/options.ts'
import { withinTime } from '../../app/user-code-timeout.ts'
import { checkKey } from '../../cache/options.ts'
import type { Database } from '../../databases/contract.ts'
import type { Violation } from '../../databases/failure-contract.ts'
import type { Batch, StoredEvent, StoredOutcome } from '../../home/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Given } from '../admission/validate.ts'
import type { BatchSigns } from './heartbeat.ts'
import type { Command } from '../command.ts'
import type { Costs, Fallback } from '../costs/accounting.ts'
import { storedEvents } from './events.ts'
import { KeptInput } from './input-snapshots.ts'
import type { Judged } from '../failures/retry-policy.ts'
import type { Neighbours } from '../failures/lock-contention.ts'
import { callerId, outcomeOf } from '../outcome.ts'
import type { TableSchemas } from '../tables/schemas.ts'
import type { Violations } from '../failures/constraint-violations.ts'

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
  readonly schemas: TableSchemas
  readonly costs: Costs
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

export interface Calls extends HandlerContext {
  readonly batch: Batch
  readonly work: Work
  readonly inputs: Inputs
  /** True if the batch has only table commands, whose last writes may go with the commit. */
  readonly mayDefer: boolean
  /** The names of table commands that have turned out to need a savepoint of their own in this attempt, and why. */
  readonly runsAlone: Map<string, Fallback>
  /** Keys of failed commands that are tried again. */
  readonly waitingKeys: Set<string>
  /** The segments that have not begun, the next one last. */
  left: (readonly Command[])[]
  /** Refused ahead of their place, and the later ones of their keys: they run when no segment is left, in order, so that none is put off twice. */
  putOff: { readonly keys: Set<string>; readonly commands: Command[] } | null
}

export interface Segment {
  readonly commands: readonly Command[]
  readonly submitted: readonly Submitted<unknown>[]
  readonly databases: Readonly<Record<string, Database>>
  readonly timeoutMs: number
}

export function segmentOf(calls: Calls, given: readonly Command[]): Segment {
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

/** Of a command that ran alone, and was refused. False: it has to run once more, now. */
export function settleRefused(calls: Calls, command: Command, violation: Violation): boolean {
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

/** Nothing may pass a command of its own key that is tried again, or put off. */
export function standsBehind({ waitingKeys, putOff, work }: Calls, command: Command): boolean {
  if (waitingKeys.has(command.entry.key)) work.behind.push(command)
  else if (putOff?.keys.has(command.entry.key) === true) putOff.commands.push(command)
  else return false
  return true
}

export function handOut({ checkedAgain, kept }: Inputs, command: Command): Given {
  const known = kept.get(command)
  if (known !== undefined) return known.asBefore()
  const given = command.checked ?? (checkedAgain.get(command) as Given)
  kept.set(command, new KeptInput(given, command.entry))
  return given
}

export function submittedOf({ entry }: Command, { value, caller }: Given): Submitted<unknown> {
  const { id, key, tenant, position, acceptedAt } = entry
  return { input: value, id: callerId(id), key, tenant, caller, position, acceptedAt }
}

export async function call<T>(
  calls: Calls,
  { commands, timeoutMs }: Pick<Segment, 'commands' | 'timeoutMs'>,
  name: string,
  handler: () => Promise<T> | T,
): Promise<T> {
  calls.signs.alive(timeoutMs)
  try {
    return await withinTime(`${name} of command '${commands[0]?.entry.command}'`, timeoutMs, handler)
  } catch (error) {
    calls.neighbours.met(calls.batch.failure, commands)
    throw (await standstill(calls, error, timeoutMs)) ?? new HandlerFailed(error)
  }
}

/** Why a handler ran out of time, if it waited for its turn or a server stands still, and no command is to blame; else null. */
export async function standstill({ batch, neighbours }: Calls, error: unknown, timeoutMs: number): Promise<HeadraceError | null> {
  if (!HeadraceError.is(error) || error.code !== 'handler-timeout') return null
  if (neighbours.isWaiting) return new HeadraceError('row-locked', error.message, { cause: error })
  if ((await batch.stalled?.(Math.max(timeoutMs / 4, answerMsMin))) !== true) return null
  return new HeadraceError('engine-unavailable', `A database has stalled. ${error.message}`, { cause: error })
}

export function noteFailed({ work, waitingKeys }: Calls, judged: Judged): void {
  work.failed.push(judged)
  if (judged.blocks) waitingKeys.add(judged.entry.key)
}

/** Notes what a decision brings. Throws 'result-invalid', 'cache-key-invalid', 'topic-unknown' and 'message-invalid'. */
export function note({ work, limits, topics }: Calls, command: Command, from: Submitted<unknown>, decision: Decision): void {
  work.outcomes.set(command, outcomeOf(command.entry, decision, limits.resultBytesMax))
  if (!decision.accepted) return
  const { invalidates, events } = decision
  const byInput = command.definition?.options.invalidates
  if (byInput !== undefined) noteOld(work, byInput(from.input as never, from as never))
  if (invalidates !== undefined) noteOld(work, invalidates)
  if (events !== undefined && events.length !== 0) work.events.set(command, storedEvents(command.entry, events, topics))
}

/** Notes keys of cached answers that are old. They are checked now: once the batch is committed, nothing can be refused. */
function noteOld({ invalidated }: Work, keys: readonly string[]): void {
  for (const key of keys) {
    if (invalidated.has(key)) continue
    checkKey('key', key)
    invalidated.add(key)
  }
}
