/**
 * TCC (try, confirm, cancel) transactions. First, each participant reserves the resources that it needs (`try`). If all
 * reservations succeed, every participant applies its reservation (`confirm`). Otherwise the participants release their
 * reservations (`cancel`).
 *
 * States:
 *   trying → (every `try` succeeded) confirming → completed
 *   trying → (a `try` failed, or the deadline passed) cancelling → undone
 *
 * Invariants:
 * - The decision is written to the journal before the first call of `confirm` or `cancel`.
 * - A cancellation includes every participant whose `try` may have taken effect, even if its response was lost.
 * - `confirm` and `cancel` are retried until they succeed. If they reach their retry limit, the run is parked for an
 *   operator.
 *
 * Based on P. Helland, "Life beyond Distributed Transactions" (2007), and G. Pardon, "Try-Cancel/Confirm".
 */
import { setMaxListeners } from 'node:events'
import type { StandardSchemaV1 } from '@standard-schema/spec'
import { checkInteger } from '../../../std/options/bounds.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Optional } from '../../../std/options/optional-members-type.ts'
import { type CallLimits, checkCallLimits, finishLimits, forwardLimits } from '../orchestrator/call-retry-limits.ts'
import { checkBranch, checkFunction, checkKeys, type RunDefinition, type RunFinish, storedName } from '../orchestrator/definition.ts'
import { ParkRun, type RunError, runError, type RunState, withRetriedError } from '../orchestrator/journal.ts'
import { settleAllOrThrow, type CallContext, type CallResult, recordFailure, type OwnedRun } from '../orchestrator/owned-run.ts'

export interface TccTryContext<Input> extends CallContext {
  readonly input: Input
}

export interface TccFinishContext<Input, Result> extends TccTryContext<Input> {
  /**
   * The value that `try` returned. In `cancel`, it is undefined if the response of `try` was lost, in which case the
   * reservation may or may not exist.
   */
  readonly result: Result
}

export interface TccParticipant<Input, Result> {
  /**
   * Reserves the resources, and returns a result that can be stored as JSON.
   *
   * ```ts
   * async try({ gid, input, signal }) {
   *   const isHeld = await inventory.hold(gid, input.sku, { signal })
   *   if (!isHeld) throw new StepRefused('sold-out')
   * },
   * ```
   *
   * Throw StepRefused to refuse the reservation.
   */
  try(context: TccTryContext<Input>): Result | Promise<Result>
  /**
   * Makes the reservation permanent.
   *
   * ```ts
   * async confirm({ gid, signal }) {
   *   await inventory.take(gid, { signal })
   * },
   * ```
   *
   * It must eventually succeed.
   */
  confirm(context: TccFinishContext<Input, Result>): unknown
  /**
   * Releases the reservation that `try` made, if there is one.
   *
   * ```ts
   * async cancel({ gid, signal }) {
   *   await inventory.release(gid, { signal }) // does nothing if nothing is held
   * },
   * ```
   *
   * This call must eventually succeed.
   */
  cancel(context: TccFinishContext<Input, Result | undefined>): unknown
  /** The retry and timeout limits of `try`. Default: 5 retries. */
  readonly tryLimits?: Optional<CallLimits> | undefined
  /** The retry and timeout limits of `confirm` and `cancel`. Default: 20 retries, after which the run is parked for an operator. */
  readonly finishLimits?: Optional<CallLimits> | undefined
}

export interface TccParticipants<Input, Results> {
  participant<const Name extends string, Result>(
    name: Name,
    participant: TccParticipant<Input, Result>,
  ): TccParticipants<Input, { readonly [K in keyof Results | Name]: K extends keyof Results ? Results[K] : Awaited<Result> }>
}

export type Tcc<Name extends string = string, Input = unknown, Results = unknown> = RunDefinition<Name, Input, Results>

interface CheckedParticipant {
  readonly name: string
  readonly tryLimits: CallLimits
  readonly finishLimits: CallLimits
  readonly handlers: TccParticipant<unknown, unknown>
}

const hour = 3_600_000

/**
 * Defines a TCC (try, confirm, cancel) transaction.
 *
 * ```ts
 * const checkout = defineTcc('checkout', {
 *   input: z.object({ sku: z.string() }),
 *   participants: (tcc) =>
 *     tcc.participant('stock', {
 *       async try({ gid, input }) {
 *         if (!(await inventory.hold(gid, input.sku))) throw new StepRefused('sold-out')
 *       },
 *       confirm: ({ gid }) => inventory.take(gid),
 *       cancel: ({ gid }) => inventory.release(gid),
 *     }),
 * })
 * ```
 *
 * Throws 'saga-invalid', 'option-unknown' or 'option-invalid'.
 */
export function defineTcc<const Name extends string, Input, Results>(
  name: Name,
  definition: {
    /** The schema of the input. Any Standard Schema works. The schema's output is stored as JSON. */
    readonly input: StandardSchemaV1<unknown, Input>
    // biome-ignore lint/complexity/noBannedTypes: no results yet.
    readonly participants: (tcc: TccParticipants<Input, {}>) => TccParticipants<Input, Results>
    /**
     * The maximum time from the start of a run until the decision to confirm or cancel, in milliseconds. A run that
     * exceeds this time is cancelled. Default: 60000.
     */
    readonly deadlineMs?: number | undefined
  },
): Tcc<Name, Input, Results> {
  const subject = `the TCC '${name}'`
  checkKeys(subject, definition, ['input', 'participants', 'deadlineMs'])
  const stored = storedName('tcc', name, definition.input)
  const { deadlineMs = 60_000 } = definition
  checkInteger(`deadlineMs of ${subject}`, deadlineMs, 1, 24 * hour)
  checkFunction(subject, 'participants', definition.participants)
  // biome-ignore lint/complexity/noBannedTypes: no results yet.
  const built: unknown = definition.participants(new ParticipantsBuilder(subject, []) as unknown as TccParticipants<Input, {}>)
  if (!(built instanceof ParticipantsBuilder) || built.all.length === 0)
    throw new HeadraceError('saga-invalid', `${subject} has no participants: return tcc.participant(…).participant(…).`)
  const { all } = built
  return Object.freeze({
    kind: 'tcc',
    name,
    storedName: stored,
    input: definition.input,
    drive: (run: OwnedRun) => drive(run, all, deadlineMs),
    results: (state: RunState) => Object.fromEntries(all.map((each) => [each.name, state.call(each.name, 'try').result])) as Results,
  })
}

class ParticipantsBuilder {
  readonly all: readonly CheckedParticipant[]
  readonly #owner: string

  constructor(subject: string, all: readonly CheckedParticipant[]) {
    this.#owner = subject
    this.all = all
  }

  participant(name: string, handlers: TccParticipant<unknown, unknown>): ParticipantsBuilder {
    checkBranch(
      this.#owner,
      name,
      this.all.map((each) => each.name),
    )
    const subject = `the participant '${name}' of ${this.#owner}`
    checkKeys(subject, handlers, ['try', 'confirm', 'cancel', 'tryLimits', 'finishLimits'])
    for (const each of ['try', 'confirm', 'cancel'] as const) checkFunction(subject, each, handlers[each])
    return new ParticipantsBuilder(this.#owner, [
      ...this.all,
      {
        name,
        handlers,
        tryLimits: checkCallLimits(`try of ${subject}`, handlers.tryLimits ?? {}, forwardLimits),
        finishLimits: checkCallLimits(`confirm and cancel of ${subject}`, handlers.finishLimits ?? {}, finishLimits),
      },
    ])
  }
}

async function drive(run: OwnedRun, participants: readonly CheckedParticipant[], deadlineMs: number): Promise<RunFinish> {
  checkDefinitionMatchesJournal(run, participants)
  if (run.state.decision === null) await tryAll(run, participants, deadlineMs)
  const shouldConfirm = run.state.decision === 'forward'
  const targets = shouldConfirm ? participants : participants.filter(({ name }) => run.state.maybe(name, 'try'))
  await finishAll(run, targets, shouldConfirm ? 'confirm' : 'cancel')
  return shouldConfirm ? { status: 'completed', error: null } : { status: 'undone', error: run.state.error }
}

/**
 * Only buffers the decision. It is still durable before any `confirm` or `cancel`, because each of these calls is first
 * written to the journal, after the decision.
 */
async function tryAll(run: OwnedRun, participants: readonly CheckedParticipant[], deadlineMs: number): Promise<void> {
  const stop = new AbortController()
  setMaxListeners(0, stop.signal)
  const remainingMs = Math.min(deadlineMs, Math.max(0, run.startedAt + deadlineMs - Date.now()))
  const timeoutError = new HeadraceError('transaction-timeout', `The run was not decided within ${deadlineMs} ms (deadlineMs).`)
  const deadline = run.after(remainingMs, () => stop.abort(timeoutError))
  const failures: (CallResult & { readonly kind: 'failed' })[] = []
  try {
    await settleAllOrThrow(
      participants.map(async ({ name, handlers, tryLimits }) => {
        const end = await run.call({
          branch: name,
          operation: 'try',
          limits: tryLimits,
          run: (context) => handlers.try({ ...context, input: run.input }),
          signal: stop.signal,
        })
        if (end.kind === 'done') return
        failures.push(end)
        // Record the failure immediately, because this process may abandon the run before the other calls finish.
        if (end.certain) recordFailure(run, end)
        stop.abort(new HeadraceError('saga-failed', `The try of another participant, '${name}', failed.`))
      }),
    )
  } finally {
    deadline.cancel()
  }
  const [first] = failures
  if (first === undefined) {
    run.note({ kind: 'decided', decision: 'forward' })
    return
  }
  const hidesTimeout = stop.signal.reason === timeoutError && first.error.code !== timeoutError.code
  const error = hidesTimeout ? withRetriedError(runError(timeoutError, first.error.branch, 'try'), first.error) : first.error
  for (const each of failures) recordFailure(run, each)
  run.note({ kind: 'decided', decision: 'back', error })
}

async function finishAll(run: OwnedRun, participants: readonly CheckedParticipant[], operation: 'confirm' | 'cancel'): Promise<void> {
  const failures: RunError[] = []
  await settleAllOrThrow(
    participants.map(async ({ name, handlers, finishLimits: limits }) => {
      const { result } = run.state.call(name, 'try')
      const end = await run.call({
        branch: name,
        operation,
        limits,
        run: async (context) => {
          await handlers[operation]({ ...context, input: run.input, result })
        },
      })
      if (end.kind === 'failed') failures.push(end.error)
    }),
  )
  const [first] = failures
  if (first !== undefined) throw new ParkRun(first)
}

function checkDefinitionMatchesJournal(run: OwnedRun, participants: readonly CheckedParticipant[]): void {
  const missing = run.state.called.find(({ branch }) => participants.every(({ name }) => name !== branch))
  if (missing === undefined) return
  const error = new HeadraceError(
    'saga-changed',
    `The TCC '${run.name}' no longer has the participant '${missing.branch}', which the run '${run.id}' has called.`,
  )
  throw new ParkRun(runError(error, missing.branch, missing.operation))
}
