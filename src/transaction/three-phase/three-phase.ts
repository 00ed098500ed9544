/**
 * Three-phase commit, for services that can pre-commit: they end by themselves
 * when the coordinator is gone for good, by the rules of `termination.ts`.
 *
 *   const move = defineThreePhase('move', {
 *     input: z.object({ … }),
 *     participants: { stock: { canCommit, preCommit, doCommit, abort }, wallet: { … } },
 *   })
 *
 * States: voting → (all yes) committing: pre-commit, then do-commit → completed;
 * voting → (a no, an answer that is lost for good, time is up) aborting → undone.
 *
 * What must hold:
 * - once all have voted yes it is decided, in the journal, before the first
 *   pre-commit: from then on a participant may commit by itself, so nobody is
 *   told to abort any more;
 * - past the deadline it is not decided to commit, even when all say yes: those who
 *   voted early may have given up;
 * - nobody is told to commit before everyone who can be reached is pre-committed;
 * - whoever may have voted yes is told the end.
 */
import { setMaxListeners } from 'node:events'
import type { StandardSchemaV1 } from '@standard-schema/spec'
import { checkInteger } from '../../std/options/bounds.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Optional } from '../../std/options/optional.ts'
import { type CallLimits, checkCallLimits, finishLimits, forwardLimits } from '../orchestrator/call-limits.ts'
import { checkBranch, checkFunction, checkKeys, type RunDefinition, type RunFinish, storedName } from '../orchestrator/definition.ts'
import { ParkRun, type RunError, runError } from '../orchestrator/journal.ts'
import { settleAllOrThrow, type CallContext, type CallResult, recordFailure, type OwnedRun } from '../orchestrator/owned-run.ts'

export interface ThreePhaseContext<Input> extends CallContext {
  readonly input: Input
}

export interface ThreePhaseParticipant<Input> {
  /** Votes yes by returning, and can then do it until it is told otherwise; throws StepRefused to vote no. */
  canCommit(context: ThreePhaseContext<Input>): unknown
  /** Learns that all have voted yes; must succeed in the end. */
  preCommit(context: ThreePhaseContext<Input>): unknown
  /** Does it; must succeed in the end. */
  doCommit(context: ThreePhaseContext<Input>): unknown
  /** Lets it go, if it was held at all; must succeed in the end. */
  abort(context: ThreePhaseContext<Input>): unknown
  /** Bounds of `canCommit`. Default: 5 retries. */
  readonly voteLimits?: Optional<CallLimits> | undefined
  /** Bounds of `preCommit`. Default: 5 retries; who does not answer then is taken for stopped, and told later. */
  readonly preLimits?: Optional<CallLimits> | undefined
  /** Bounds of `doCommit` and `abort`. Default: 20 retries; then the run is parked. */
  readonly finishLimits?: Optional<CallLimits> | undefined
}

export type ThreePhase<Name extends string = string, Input = unknown> = RunDefinition<Name, Input, null>

const operations = { canCommit: 'can-commit', preCommit: 'pre-commit', doCommit: 'do-commit', abort: 'abort' } as const
type Call = keyof typeof operations

interface CheckedParticipant {
  readonly name: string
  readonly handlers: ThreePhaseParticipant<unknown>
  readonly limits: Readonly<Record<Call, CallLimits>>
}

const hour = 3_600_000

/** Defines a three-phase commit. Throws 'saga-invalid', 'option-unknown' and 'option-invalid'. */
export function defineThreePhase<const Name extends string, Input>(
  name: Name,
  definition: {
    /** Any Standard Schema. What it gives out is kept as JSON. */
    readonly input: StandardSchemaV1<unknown, Input>
    readonly participants: Readonly<Record<string, ThreePhaseParticipant<NoInfer<Input>>>>
    /** Longest time of the vote, from the start, in milliseconds; past it, it is aborted. Default: 60000. */
    readonly deadlineMs?: number | undefined
  },
): ThreePhase<Name, Input> {
  const owner = `the three-phase commit '${name}'`
  checkKeys(owner, definition, ['input', 'participants', 'deadlineMs'])
  const stored = storedName('three-phase', name, definition.input)
  const { deadlineMs = 60_000, participants } = definition
  checkInteger(`deadlineMs of ${owner}`, deadlineMs, 1, 24 * hour)
  const checked: CheckedParticipant[] = []
  for (const [each, handlers] of Object.entries(participants ?? {})) {
    checkBranch(
      owner,
      each,
      checked.map((other) => other.name),
    )
    const participantLabel = `the participant '${each}' of ${owner}`
    checkKeys(participantLabel, handlers, [...Object.keys(operations), 'voteLimits', 'preLimits', 'finishLimits'])
    for (const call of Object.keys(operations) as Call[]) checkFunction(participantLabel, call, handlers[call])
    const finish = checkCallLimits(`doCommit and abort of ${participantLabel}`, handlers.finishLimits ?? {}, finishLimits)
    checked.push({
      name: each,
      handlers: handlers as ThreePhaseParticipant<unknown>,
      limits: {
        canCommit: checkCallLimits(`canCommit of ${participantLabel}`, handlers.voteLimits ?? {}, forwardLimits),
        preCommit: checkCallLimits(`preCommit of ${participantLabel}`, handlers.preLimits ?? {}, forwardLimits),
        doCommit: finish,
        abort: finish,
      },
    })
  }
  if (checked.length === 0) throw new HeadraceError('saga-invalid', `${owner} has no participants.`)
  return Object.freeze({
    kind: 'three-phase',
    name,
    storedName: stored,
    input: definition.input,
    drive: (run: OwnedRun) => drive(run, checked, deadlineMs),
    results: () => null,
  })
}

async function drive(run: OwnedRun, participants: readonly CheckedParticipant[], deadlineMs: number): Promise<RunFinish> {
  checkDefinitionMatchesJournal(run, participants)
  if (run.state.decision === null) await vote(run, participants, deadlineMs)
  if (run.state.decision === 'back') {
    const mayHaveVoted = participants.filter(({ name }) => run.state.maybe(name, operations.canCommit))
    parkOnFailure(await callAll(run, mayHaveVoted, 'abort'))
    return { status: 'undone', error: run.state.error }
  }
  const preCommitFailures = await callAll(run, participants, 'preCommit')
  const preCommitted = participants.filter(({ name }) => preCommitFailures.every(({ branch }) => branch !== name))
  // Who stopped is taken out of the way of the others, and told when it is back.
  const commitFailures = await callAll(run, preCommitted, 'doCommit')
  parkOnFailure([...commitFailures, ...preCommitFailures])
  return { status: 'completed', error: null }
}

async function vote(run: OwnedRun, participants: readonly CheckedParticipant[], deadlineMs: number): Promise<void> {
  const stop = new AbortController()
  setMaxListeners(0, stop.signal)
  const timeoutError = new HeadraceError('transaction-timeout', `The vote did not finish within ${deadlineMs} ms (deadlineMs).`)
  const remainingMs = Math.min(deadlineMs, Math.max(0, run.startedAt + deadlineMs - Date.now()))
  const deadline = run.after(remainingMs, () => stop.abort(timeoutError))
  const failures: (CallResult & { readonly kind: 'failed' })[] = []
  try {
    await settleAllOrThrow(
      participants.map(async (participant) => {
        const end = await callOne(run, participant, 'canCommit', stop.signal)
        if (end.kind === 'done') return
        failures.push(end)
        // At once: the run may be left before the others have ended.
        if (end.certain) recordFailure(run, end)
        stop.abort(new HeadraceError('saga-failed', `'${participant.name}' did not vote yes.`))
      }),
    )
  } finally {
    deadline.cancel()
  }
  // The date as well: a process that stood still may hear the last yes before its timer.
  const isLate = stop.signal.reason === timeoutError || Date.now() > run.startedAt + deadlineMs
  const error = failures[0]?.error ?? (isLate ? runError(timeoutError, '', operations.canCommit) : undefined)
  if (error === undefined) {
    run.note({ kind: 'decided', decision: 'forward' })
    return
  }
  for (const each of failures) recordFailure(run, each)
  run.note({ kind: 'decided', decision: 'back', error })
}

/** The failures of those that did not do it within their bounds. */
async function callAll(run: OwnedRun, participants: readonly CheckedParticipant[], call: Call): Promise<RunError[]> {
  const ends = await settleAllOrThrow(participants.map((each) => callOne(run, each, call)))
  return ends.flatMap((end) => (end.kind === 'failed' ? [end.error] : []))
}

function callOne(run: OwnedRun, { name, handlers, limits }: CheckedParticipant, call: Call, signal?: AbortSignal): Promise<CallResult> {
  return run.call({
    branch: name,
    operation: operations[call],
    limits: limits[call],
    run: async (context) => {
      await handlers[call]({ ...context, input: run.input })
    },
    ...(signal === undefined ? {} : { signal }),
  })
}

function parkOnFailure([first]: readonly RunError[]): void {
  if (first !== undefined) throw new ParkRun(first)
}

function checkDefinitionMatchesJournal(run: OwnedRun, participants: readonly CheckedParticipant[]): void {
  const missing = run.state.called.find(({ branch }) => participants.every(({ name }) => name !== branch))
  if (missing === undefined) return
  const error = new HeadraceError(
    'saga-changed',
    `The three-phase commit '${run.name}' no longer has the participant '${missing.branch}', which the run '${run.id}' has called.`,
  )
  throw new ParkRun(runError(error, missing.branch, missing.operation))
}
