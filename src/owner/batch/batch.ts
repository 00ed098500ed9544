/**
 * Applies one batch in one transaction: a function. Commands go in; outcomes,
 * parked commands and dead letters come out, all of them true by one commit.
 *
 *   look up    ids that have an outcome are answered from it
 *   handlers   segments of one kind of command each, in order per key (handlers.ts)
 *   judge      what failed is parked for another try, or a dead letter (owner/failures/retry-policy.ts)
 *   commit     home's record of all that, with the changes on the databases
 *
 * When it throws, nothing of the batch is true (but see `Batch.commit`), and
 * apply.ts knows by the error what to do.
 */
import { databasesIn } from '../../app/table.ts'
import { violationOf } from '../../databases/failure-contract.ts'
import type { Batch, BatchRecord, Committed, Entry, Home, KnownId, StoredOutcome } from '../../home/contract.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { type Given, givenOf } from '../admission/validate.ts'
import type { BatchSigns } from './heartbeat.ts'
import type { Callers } from '../backlog/callers.ts'
import type { Command } from '../command.ts'
import { callHandlers } from './handlers.ts'
import { isOfStorage, isRowLocked, type Judged, postponed } from '../failures/retry-policy.ts'
import type { LogRecord } from '../command-log/lane-progress.ts'
import { isBatchedWithTables, segmentsOf } from './segments.ts'
import type { Stalls } from '../health/stalls.ts'
import { whole } from './unhandled-rejections.ts'
import { Culprits, type Failure, type HandlerContext, type Inputs, type Work } from './attempt-state.ts'

/** What a batch is made of. */
export interface BatchPlan {
  /** To be applied, in order. */
  readonly ready: readonly Command[]
  /** To be parked, since their keys are blocked, unless they are decided already. */
  readonly held: readonly Command[]
  /** Failed before: they are not applied again. A verdict is void when home knows the id: the command may have failed before it was looked up. */
  readonly failed: readonly Judged[]
  /** The same as `held`, but it is for them that their keys are blocked, for a while. */
  readonly aside: readonly Command[]
  readonly kept: Inputs['kept']
  /** If true, and all of `ready` are table commands, BEGIN goes with the first reads, and the last writes go with the commit. */
  readonly mayDefer?: boolean
  /** Home stores the commands as suspects, although they are none. Those that stay parked are therefore written again. */
  readonly clearsSuspects?: boolean
  /** Called when some of `ready` have no outcome yet, before their handlers. */
  readonly calling: () => void
}

export interface BatchResult {
  /** By command, decided now or before; those of dead letters as well. */
  readonly outcomes: ReadonlyMap<Command, StoredOutcome>
  /** Commands whose id had an outcome, or stood in the batch before them. */
  readonly repeated: ReadonlySet<Command>
  /** Commands under whose id home keeps another one; nothing was done for them. */
  readonly elsewhere: ReadonlyMap<Command, KnownId>
  /** Commands that wait in home for their key, as home keeps them. */
  readonly parked: readonly { readonly command: Command; readonly entry: Entry }[]
  readonly blocked: BatchRecord['blocked']
  readonly dead: BatchRecord['dead']
  /** What is behind `blocked` and `dead`. */
  readonly verdicts: readonly Judged[]
  /** Keys of cached answers that must be dropped before the outcomes go out. */
  readonly invalidated: ReadonlySet<string>
  /** How many events the batch has added to those that wait to be published. */
  readonly events: number
  readonly committed: Committed
  readonly times: Readonly<Work['times']> & { readonly commitMs: number }
}

/**
 * The outcomes that this batch has decided itself, which must wait until every database shows the batch. That excludes
 * failed commands: they have written nothing, and a redrive may replace their outcomes in the meantime.
 */
export function outcomesToShow({ outcomes, repeated }: Pick<BatchResult, 'outcomes' | 'repeated'>): StoredOutcome[] {
  return [...outcomes].flatMap(([command, outcome]) => (repeated.has(command) || outcome.status === 'failed' ? [] : [outcome]))
}

export interface BatchContext extends HandlerContext {
  readonly home: Home
  readonly stalls: Stalls
  /** Null without a log beside the path. */
  readonly log: { recordWith(commands: readonly Command[]): LogRecord | null } | null
  /** Of `Waiting`. */
  readonly waiting: { readonly position: number; readonly callers: Pick<Callers, 'committing'> }
  readonly signs: Pick<BatchSigns, 'alive' | 'waitsForDisk'>
}

export async function applyBatch(context: BatchContext, plan: BatchPlan): Promise<BatchResult> {
  const { home, signs, neighbours } = context
  const { callers } = context.waiting
  const { ready, held, aside } = plan
  context.stalls.step('begin')
  crashPoint('apply.before-load')
  // A home in files may move its log first, which holds the event loop for as long as the disk needs.
  if (!home.shared) signs.waitsForDisk()
  const mayDefer = plan.mayDefer === true && ready.length > 0 && ready.every(isBatchedWithTables)
  const batch = await home.begin(
    databasesOf(ready),
    [...ready, ...held, ...aside, ...plan.failed].map(({ entry }) => entry.id),
    mayDefer,
  )
  try {
    const { fresh, failed, outcomes, repeated, elsewhere, waiting, delayed } = lookUp(batch, plan)
    if (fresh.length > 0) plan.calling()
    context.stalls.step('handlers')
    const inputs = await inputsOf(context, fresh, plan.kept)
    if (neighbours.areAbout) await neighbours.begin(batch, fresh)
    const work = await whole(() => callHandlers(context, batch, segmentsOf(fresh), inputs, mayDefer))
    if (neighbours.areAbout) await neighbours.end(batch)
    callers.committing = fresh
    signs.waitsForDisk()

    const { verdicts, behind } = inTurn([...failed, ...work.failed, ...delayed.map((each) => postponed(each, context.limits))])
    for (const { command, outcome } of verdicts) if (outcome !== null) work.outcomes.set(command, outcome)
    const parked = new Map<string, { command: Command; entry: Entry }>()
    const retried = verdicts.filter(({ outcome }) => outcome === null)
    const toPark = [...retried, ...[...waiting, ...work.behind, ...behind].map((command) => ({ command, entry: command.entry }))]
    for (const { command, entry } of toPark.sort((a, b) => a.entry.position - b.entry.position)) {
      if (parked.has(entry.id)) repeated.push(command)
      else parked.set(entry.id, { command, entry })
    }

    context.stalls.step('commit')
    const committing = performance.now()
    const record = recordOf(context.waiting.position, plan, { work, outcomes, parked: [...parked.values()], verdicts })
    // A command that was decided before may be another one under the same id: that is known only when its caller is told.
    const read = context.log?.recordWith([...work.outcomes.keys(), ...[...parked.values()].map(({ command }) => command)]) ?? null
    crashPoint('apply.before-commit')
    const committed = await batch.commit(read === null ? record : { ...record, ...read.record })
    read?.committed()
    crashPoint('acknowledge.before')
    if (neighbours.areAbout) neighbours.committed()

    const repeats = new Set([...outcomes.keys(), ...repeated])
    for (const [command, outcome] of work.outcomes) outcomes.set(command, outcome)
    const byId = repeated.length === 0 ? new Map<string, StoredOutcome>() : new Map(record.outcomes.map((each) => [each.id, each]))
    for (const command of repeated) {
      const outcome = byId.get(command.entry.id)
      const first = parked.get(command.entry.id)
      if (outcome !== undefined) outcomes.set(command, outcome)
      else if (first !== undefined) elsewhere.set(command, { id: first.entry.id, known: 'waiting', digest: first.entry.digest })
    }
    return {
      outcomes,
      repeated: repeats,
      elsewhere,
      parked: [...parked.values()],
      blocked: record.blocked,
      dead: record.dead,
      verdicts,
      invalidated: work.invalidated,
      events: record.events.length,
      committed,
      times: { commitMs: performance.now() - committing, ...work.times },
    }
  } catch (error) {
    const { failure } = batch
    await batch.abort()
    callers.committing = []
    // The statement of a handler that ran out of time tells only when it is cancelled that it waited for a row.
    if (failure === null && isRowLocked(batch.failure)) throw batch.failure
    // A handler may hide that the storage has failed, and it may throw the storage's own errors: only the batch tells.
    throw isOfStorage(failure) || isRowLocked(failure) || violationOf(failure) !== null ? failure : error
  }
}

function databasesOf(commands: readonly Command[]): string[] {
  const names = new Set<string>()
  for (const definition of new Set(commands.map((command) => command.definition)))
    for (const handle of databasesIn(definition?.options)) names.add(handle.name)
  return [...names]
}

interface Found {
  /** To be applied. */
  readonly fresh: Command[]
  /** Verdicts that count. */
  readonly failed: Judged[]
  /** To be parked. */
  readonly waiting: Command[]
  /** To be parked, and to block their keys. */
  readonly delayed: Command[]
  readonly outcomes: Map<Command, StoredOutcome>
  /** Second copies of an id within the batch. */
  readonly repeated: Command[]
  readonly elsewhere: Map<Command, KnownId>
}

/** Commands that have an outcome or wait in home, and second copies of an id within the batch, are not applied. */
function lookUp(batch: Batch, { ready, held, aside, failed }: BatchPlan): Found {
  const found: Found = { fresh: [], failed: [], waiting: [], delayed: [], outcomes: new Map(), repeated: [], elsewhere: new Map() }
  const ids = new Set<string>()
  const look = (command: Command, otherwise: Command[]): void => {
    const { id } = command.entry
    const outcome = batch.outcomes.get(id)
    const known = command.inHome ? undefined : batch.waiting.get(id)
    if (outcome !== undefined) found.outcomes.set(command, outcome)
    else if (known !== undefined) found.elsewhere.set(command, known)
    else if (ids.has(id)) found.repeated.push(command)
    else {
      ids.add(id)
      otherwise.push(command)
    }
  }
  const judged: Command[] = []
  // Keys that a void verdict would have blocked: commands that are held behind it have to block them.
  const unblocked = new Set<string>()
  for (const verdict of failed) {
    look(verdict.command, judged)
    if (judged.at(-1) === verdict.command) found.failed.push(verdict)
    else if (verdict.blocks) unblocked.add(verdict.entry.key)
  }
  for (const command of ready) look(command, found.fresh)
  for (const command of aside) look(command, found.delayed)
  for (const command of held) look(command, unblocked.has(command.entry.key) ? found.delayed : found.waiting)
  return found
}

/** Home keeps inputs as they were sent: the schemas of the version that applies them make them what handlers take. */
async function inputsOf(
  { limits: { handlerTimeoutMs }, signs }: BatchContext,
  commands: readonly Command[],
  kept: Inputs['kept'],
): Promise<Inputs> {
  const inputs = new Map<Command, Given>()
  const failures: Failure[] = []
  // Side by side, as when they came: all of them may wait for one database that is away.
  const checkAgain = async (command: Command): Promise<void> => {
    const { definition, entry } = command
    kept.delete(command)
    signs.alive(definition?.options.timeoutMs ?? handlerTimeoutMs)
    try {
      if (definition === null)
        throw new HeadraceError(
          'command-unknown',
          `The app has no command '${entry.command}' any more. Define the command again, then redrive the dead letter.`,
        )
      inputs.set(command, await givenOf(definition, JSON.parse(entry.input), entry.caller, handlerTimeoutMs))
    } catch (error) {
      failures.push({ command, error })
    }
  }
  const unchecked = commands.filter(({ checked }) => checked === null)
  if (unchecked.length > 0) await Promise.all(unchecked.map(checkAgain))
  if (failures.length > 0) throw new Culprits(failures)
  return { checkedAgain: inputs, kept }
}

/** Of the commands of one key that failed, the first whose key must wait counts; the others stand behind it, and have their turn later. */
function inTurn(failed: readonly Judged[]): { verdicts: Judged[]; behind: Command[] } {
  const waiting = new Set<string>()
  const verdicts: Judged[] = []
  const behind: Command[] = []
  for (const verdict of [...failed].sort((a, b) => a.entry.position - b.entry.position)) {
    const { command, entry, blocks } = verdict
    if (waiting.has(entry.key)) behind.push(command)
    else verdicts.push(verdict)
    if (blocks) waiting.add(entry.key)
  }
  return { verdicts, behind }
}

interface Ends {
  readonly work: Work
  readonly outcomes: ReadonlyMap<Command, StoredOutcome>
  readonly parked: BatchResult['parked']
  readonly verdicts: readonly Judged[]
}

function recordOf(position: number, { clearsSuspects = false }: BatchPlan, { work, outcomes, parked, verdicts }: Ends): BatchRecord {
  const done: number[] = []
  for (const decided of [work.outcomes, outcomes])
    for (const command of decided.keys()) if (command.inHome) done.push(command.entry.position)
  return {
    position,
    outcomes: [...work.outcomes.values()],
    done,
    // Home has those already that stay as they are.
    parked: parked.filter(({ command, entry }) => clearsSuspects || !command.parked || command.entry !== entry).map(({ entry }) => entry),
    blocked: verdicts.filter(({ blocks }) => blocks).map(({ entry, retryAt }) => ({ key: entry.key, retryAt })),
    dead: verdicts.flatMap(({ letter }) => (letter === null ? [] : [letter])),
    events: work.events.size === 0 ? [] : [...work.events.values()].flat(),
    stale: work.invalidated.size === 0 ? [] : [...work.invalidated],
  }
}
