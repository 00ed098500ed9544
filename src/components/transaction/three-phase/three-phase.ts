/**
 * Three-phase commit, for services that support a pre-commit phase. If the coordinator is permanently lost, these
 * services finish on their own by the rules in `termination.ts`.
 *
 * States:
 *   voting → (all vote yes) committing: pre-commit, then do-commit → completed
 *   voting → (a vote is no, a response is permanently lost, or the deadline passes) aborting → undone
 *
 * Invariants:
 * - When all participants have voted yes, the decision is written to the journal before the first pre-commit. After
 *   that, a participant may commit on its own, so the coordinator never sends an abort.
 * - After the deadline, the coordinator does not decide to commit, even if all votes are yes. A participant that voted
 *   early may already have aborted.
 * - The coordinator sends no commit until every reachable participant is pre-committed.
 * - Every participant that may have voted yes is notified of the final decision.
 */
import { setMaxListeners } from 'node:events'
import type { StandardSchemaV1 } from '@standard-schema/spec'
import { checkInteger } from '../../../std/options/bounds.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Optional } from '../../../std/options/optional-members-type.ts'
import { type CallLimits, checkCallLimits, finishLimits, forwardLimits } from '../orchestrator/call-retry-limits.ts'
import { checkBranch, checkFunction, checkKeys, type RunDefinition, type RunFinish, storedName } from '../orchestrator/definition.ts'
import { ParkRun, type RunError, runError } from '../orchestrator/journal.ts'
import { settleAllOrThrow, type CallContext, type CallResult, recordFailure, type OwnedRun } from '../orchestrator/owned-run.ts'

export interface ThreePhaseContext<Input> extends CallContext {
  readonly input: Input
}

export interface ThreePhaseParticipant<Input> {
  /**
   * Votes on the transaction.
   *
   * ```ts
   * async canCommit({ gid, input }) {
   *   if (!(await inventory.hold(gid, input.sku))) throw new StepRefused('sold-out')
   * },
   * ```
   *
   * Return to vote yes, or throw StepRefused to vote no. After a yes, the participant must remain able to commit until
   * it is asked to abort.
   */
  canCommit(context: ThreePhaseContext<Input>): unknown
  /**
   * Notifies the participant that all participants have voted yes.
   *
   * ```ts
   * async preCommit({ gid }) {
   *   await inventory.markPreCommitted(gid) // from now on, the service commits after a timeout
   * },
   * ```
   *
   * It must eventually succeed.
   */
  preCommit(context: ThreePhaseContext<Input>): unknown
  /**
   * Commits the participant's changes.
   *
   * ```ts
   * async doCommit({ gid }) {
   *   await inventory.take(gid)
   * },
   * ```
   *
   * It must eventually succeed.
   */
  doCommit(context: ThreePhaseContext<Input>): unknown
  /**
   * Releases the resources that the participant reserved, if there are any.
   *
   * ```ts
   * async abort({ gid }) {
   *   await inventory.release(gid) // does nothing if nothing is held
   * },
   * ```
   *
   * It must eventually succeed.
   */
  abort(context: ThreePhaseContext<Input>): unknown
  /** The retry and timeout limits of `canCommit`. Default: 5 retries. */
  readonly voteLimits?: Optional<CallLimits> | undefined
  /**
   * The retry and timeout limits of `preCommit`. Default: 5 retries. A participant that still does not respond is
   * considered stopped, and is notified later, when the run is redriven.
   */
  readonly preLimits?: Optional<CallLimits> | undefined
  /** The retry and timeout limits of `doCommit` and `abort`. Default: 20 retries, after which the run is parked for an operator. */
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

/**
 * Defines a three-phase commit.
 *
 * ```ts
 * const checkout = defineThreePhase('checkout', {
 *   input: z.object({ sku: z.string(), buyer: z.string() }),
 *   // Each participant has `canCommit`, `preCommit`, `doCommit` and `abort`.
 *   participants: { stock: stockParticipant, wallet: walletParticipant },
 * })
 * ```
 *
 * In a network partition, one side may commit while the other aborts. If you are unsure, use `defineTcc`. Throws
 * 'saga-invalid', 'option-unknown' or 'option-invalid'.
 */
export function defineThreePhase<const Name extends string, Input>(
  name: Name,
  definition: {
    /** The schema of the input. Any Standard Schema works. The schema's output is stored as JSON. */
    readonly input: StandardSchemaV1<unknown, Input>
    readonly participants: Readonly<Record<string, ThreePhaseParticipant<NoInfer<Input>>>>
    /**
     * The maximum time from the start of a run until the end of the vote, in milliseconds. A run that exceeds this time
     * is aborted. Default: 60000.
     */
    readonly deadlineMs?: number | undefined
  },
): ThreePhase<Name, Input> {
  const subject = `the three-phase commit '${name}'`
  checkKeys(subject, definition, ['input', 'participants', 'deadlineMs'])
  const stored = storedName('three-phase', name, definition.input)
  const { deadlineMs = 60_000, participants } = definition
  checkInteger(`deadlineMs of ${subject}`, deadlineMs, 1, 24 * hour)
  const checked: CheckedParticipant[] = []
  for (const [each, handlers] of Object.entries(participants ?? {})) {
    checkBranch(
      subject,
      each,
      checked.map((other) => other.name),
    )
    const participantLabel = `the participant '${each}' of ${subject}`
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
  if (checked.length === 0) throw new HeadraceError('saga-invalid', `${subject} has no participants.`)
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
  // A participant whose pre-commit failed is considered stopped. It is notified when the parked run is redriven.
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
        // Record the failure immediately, because this process may give up the run before the other participants have voted.
        if (end.certain) recordFailure(run, end)
        stop.abort(new HeadraceError('saga-failed', `'${participant.name}' did not vote yes.`))
      }),
    )
  } finally {
    deadline.cancel()
  }
  // Check the wall clock too. A process that was paused may receive the last yes vote before its deadline timer fires.
  const isLate = stop.signal.reason === timeoutError || Date.now() > run.startedAt + deadlineMs
  const error = failures[0]?.error ?? (isLate ? runError(timeoutError, '', operations.canCommit) : undefined)
  if (error === undefined) {
    run.note({ kind: 'decided', decision: 'forward' })
    return
  }
  for (const each of failures) recordFailure(run, each)
  run.note({ kind: 'decided', decision: 'back', error })
}

/** The calls are concurrent. Returns the errors of those that did not succeed within their retry limits. */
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
