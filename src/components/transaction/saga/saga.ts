/**
 * Sagas. A saga is a sequence of steps whose changes cannot be made in one transaction. Each step defines how to undo
 * it.
 *
 * States:
 *   forward → completed
 *   forward → (a step failed) back → undone
 *
 * A *final* step cannot be undone. Once a final step may have taken effect, the run can only go forward. A run that can
 * neither complete nor be undone is parked for an operator.
 *
 * Invariants:
 * - Each call of a step is recorded in the journal before the step is called.
 * - Steps are undone in reverse order, one stage (a step or a group) at a time. Every step that may have taken effect
 *   is undone, including a step whose response was lost.
 * - No step is undone until all calls in flight have finished or timed out.
 *
 * Based on H. Garcia-Molina and K. Salem, "Sagas" (1987).
 */
import { setMaxListeners } from 'node:events'
import type { StandardSchemaV1 } from '@standard-schema/spec'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Optional } from '../../../std/options/optional-members-type.ts'
import { type CallLimits, callLimitNames, checkCallLimits, finishLimits, forwardLimits } from '../orchestrator/call-retry-limits.ts'
import { checkBranch, checkFunction, checkKeys, type RunDefinition, type RunFinish, storedName } from '../orchestrator/definition.ts'
import { ParkRun, type RunError, runError, type RunState } from '../orchestrator/journal.ts'
import { settleAllOrThrow, type CallContext, type CallResult, recordFailure, type OwnedRun } from '../orchestrator/owned-run.ts'

export interface StepContext<Input, Results> extends CallContext {
  readonly input: Input
  /** The results of the earlier steps, by step name. */
  readonly results: Results
}

export interface UndoContext<Input, Results, Result> extends StepContext<Input, Results> {
  /** The value that `do` returned. Undefined if the response was lost, so that the step may or may not have taken effect. */
  readonly result: Result | undefined
}

interface StepBase<Input, Results, Result> extends Optional<CallLimits> {
  /**
   * Performs the step, and returns a result that can be stored as JSON.
   *
   * ```ts
   * async do({ input, idempotencyKey, signal }) {
   *   const reservation = await inventory.reserve(input.sku, { idempotencyKey, signal })
   *   if (reservation === null) throw new StepRefused('sold-out')
   *   return reservation
   * },
   * ```
   *
   * After a failure, it may be called again with the same `idempotencyKey`. Throw StepRefused to fail the step without
   * retries.
   */
  do(context: StepContext<Input, Results>): Result | Promise<Result>
}

export interface Step<Input, Results, Result> extends StepBase<Input, Results, Result> {
  /**
   * Undoes the step.
   *
   * ```ts
   * async undo({ id, idempotencyKey }) {
   *   // The run's id finds the payment even if the response of `do` was lost.
   *   await payments.refund(id, { idempotencyKey })
   * },
   * ```
   *
   * It must be harmless if the step never took effect or was already undone. Throw StepRefused if the step cannot be
   * undone, which parks the run for an operator.
   */
  undo(context: UndoContext<Input, Results, Result>): unknown
  /** The retry and timeout limits of `undo`. Default: 20 retries. */
  readonly undoLimits?: Optional<CallLimits> | undefined
  readonly final?: false | undefined
}

/** A saga step that cannot be undone. */
export interface FinalStep<Input, Results, Result> extends StepBase<Input, Results, Result> {
  readonly final: true
  readonly undo?: undefined
  readonly undoLimits?: undefined
}

/** Builds the ordered list of a saga's steps. Each call returns a new builder. */
export interface SagaSteps<Input, Results> {
  /**
   * Adds a step that runs after the earlier steps, and sees their results.
   *
   * ```ts
   * return saga
   *   .step('stock', { do: reserveStock, undo: releaseStock })
   *   .step('payment', { do: chargeCard, undo: refundCard })
   * ```
   */
  step<const Name extends string, Result>(name: Name, step: Step<Input, Results, Result>): SagaSteps<Input, With<Results, Name, Result>>
  step<const Name extends string, Result>(
    name: Name,
    step: FinalStep<Input, Results, Result>,
  ): FinalSagaSteps<Input, With<Results, Name, Result>>
  /**
   * Adds a group of steps that run concurrently.
   *
   * ```ts
   * return saga.group((both) =>
   *   both
   *     .step('stock', { do: reserveStock, undo: releaseStock })
   *     .step('payment', { do: chargeCard, undo: refundCard }),
   * )
   * ```
   *
   * Each step in the group sees the results of the steps before the group.
   */
  group<Added>(
    define: (group: StepGroup<Input, Results, unknown>) => StepGroup<Input, Results, Added>,
  ): SagaSteps<Input, Flat<Results & Added>>
}

/** The builder after a final step. Only final steps may follow, because the saga can no longer be undone. */
export interface FinalSagaSteps<Input, Results> {
  step<const Name extends string, Result>(
    name: Name,
    step: FinalStep<Input, Results, Result>,
  ): FinalSagaSteps<Input, With<Results, Name, Result>>
}

export interface StepGroup<Input, Results, Added> {
  step<const Name extends string, Result>(
    name: Name,
    step: Step<Input, Results, Result>,
  ): StepGroup<Input, Results, With<Added, Name, Result>>
}

type Flat<T> = { readonly [K in keyof T]: T[K] }
type With<Results, Name extends string, Result> = Flat<Results & { readonly [K in Name]: Awaited<Result> }>

export type Saga<Name extends string = string, Input = unknown, Results = unknown> = RunDefinition<Name, Input, Results>

interface CheckedStep {
  readonly name: string
  readonly final: boolean
  readonly limits: CallLimits
  readonly undoLimits: CallLimits
  do(context: StepContext<unknown, unknown>): unknown
  undo?(context: UndoContext<unknown, unknown, unknown>): unknown
}

type Stage = readonly CheckedStep[]

/**
 * Defines a saga, which is a sequence of steps that are all completed or all undone.
 *
 * ```ts
 * const checkout = defineSaga('checkout', {
 *   input: z.object({ sku: z.string(), buyer: z.string() }),
 *   steps: (saga) =>
 *     saga
 *       .step('payment', {
 *         do: ({ id, idempotencyKey }) => payments.charge(id, { idempotencyKey }),
 *         undo: ({ id, idempotencyKey }) => payments.refund(id, { idempotencyKey }),
 *       })
 *       .step('mail', { do: ({ input }) => sendMail(input.buyer), final: true }),
 * })
 * ```
 *
 * An orchestrator runs the saga, and parks a run that can neither complete nor be undone. Throws 'saga-invalid',
 * 'option-unknown' or 'option-invalid'.
 */
export function defineSaga<const Name extends string, Input, Results>(
  name: Name,
  definition: {
    /** The schema of the input. Any Standard Schema works. The schema's output is stored as JSON. */
    readonly input: StandardSchemaV1<unknown, Input>
    readonly steps: (saga: SagaSteps<Input, unknown>) => SagaSteps<Input, Results> | FinalSagaSteps<Input, Results>
  },
): Saga<Name, Input, Results> {
  const subject = `the saga '${name}'`
  checkKeys(subject, definition, ['input', 'steps'])
  const stored = storedName('saga', name, definition.input)
  checkFunction(subject, 'steps', definition.steps)
  const built: unknown = definition.steps(new StepsBuilder(subject, []) as unknown as SagaSteps<Input, unknown>)
  if (!(built instanceof StepsBuilder) || built.stages.length === 0)
    throw new HeadraceError('saga-invalid', `${subject} has no steps: return saga.step(…).step(…).`)
  const { stages } = built
  return Object.freeze({
    kind: 'saga',
    name,
    storedName: stored,
    input: definition.input,
    drive: (run: OwnedRun) => drive(run, stages),
    results: (state: RunState) => resultsOf(state, stages) as Results,
  })
}

/** Implements `SagaSteps`, `FinalSagaSteps` and `StepGroup`, which differ only in their types. */
class StepsBuilder {
  readonly stages: readonly Stage[]
  readonly #owner: string
  readonly #inGroup: boolean

  constructor(subject: string, stages: readonly Stage[], inGroup = false) {
    this.#owner = subject
    this.stages = stages
    this.#inGroup = inGroup
  }

  step(name: string, step: Step<unknown, unknown, unknown> | FinalStep<unknown, unknown, unknown>): StepsBuilder {
    return new StepsBuilder(this.#owner, [...this.stages, [this.#checkStep(name, step)]], this.#inGroup)
  }

  group(define: (group: StepsBuilder) => unknown): StepsBuilder {
    if (this.#inGroup) throw new HeadraceError('saga-invalid', `A group in ${this.#owner} is nested in another group.`)
    checkFunction(`A group in ${this.#owner}`, '(group) => group.step(…)', define)
    const before = this.stages.length
    const group = define(new StepsBuilder(this.#owner, this.stages, true))
    const members = group instanceof StepsBuilder ? group.stages.slice(before).flat() : []
    if (members.length === 0) throw new HeadraceError('saga-invalid', `A group in ${this.#owner} has no steps.`)
    return new StepsBuilder(this.#owner, [...this.stages, members])
  }

  #checkStep(name: string, step: Step<unknown, unknown, unknown> | FinalStep<unknown, unknown, unknown>): CheckedStep {
    const steps = this.stages.flat()
    checkBranch(
      this.#owner,
      name,
      steps.map((each) => each.name),
    )
    const subject = `the step '${name}' of ${this.#owner}`
    checkKeys(subject, step, ['do', 'undo', 'final', 'undoLimits', ...callLimitNames])
    checkFunction(subject, 'do', step.do)
    const final = step.final === true
    if (final && this.#inGroup)
      throw new HeadraceError('saga-invalid', `${subject} is final, so it cannot be in a group, because a group may have to be undone.`)
    if (final && step.undo !== undefined)
      throw new HeadraceError('saga-invalid', `${subject} is final and has an undo. A step can have only one of the two.`)
    if (!final && steps.some((each) => each.final))
      throw new HeadraceError('saga-invalid', `${subject} comes after a final step, so it must be final too.`)
    if (!final) checkFunction(subject, 'undo (or final: true)', step.undo)
    const { undo, retriesMax, retryBaseMs, retryMaxMs, timeoutMs } = step
    return {
      name,
      final,
      limits: checkCallLimits(subject, { retriesMax, retryBaseMs, retryMaxMs, timeoutMs }, forwardLimits),
      undoLimits: checkCallLimits(`undo of ${subject}`, step.undoLimits ?? {}, finishLimits),
      do: (context) => step.do(context),
      ...(undo === undefined ? {} : { undo: (context) => undo.call(step, context) }),
    }
  }
}

async function drive(run: OwnedRun, stages: readonly Stage[]): Promise<RunFinish> {
  checkDefinitionMatchesJournal(run, stages)
  if (run.state.decision !== 'back') {
    if (await runForward(run, stages)) return { status: 'completed', error: null }
  }
  await compensate(run, stages)
  return { status: 'undone', error: run.state.error }
}

/** Returns false if a step failed and the saga must be undone. */
async function runForward(run: OwnedRun, stages: readonly Stage[]): Promise<boolean> {
  const { state } = run
  for (const [index, stage] of stages.entries()) {
    if (stage.every(({ name }) => state.call(name, 'do').done)) continue
    const results = resultsOf(state, stages.slice(0, index))
    const stop = new AbortController()
    setMaxListeners(0, stop.signal)
    const failures: (CallResult & { readonly kind: 'failed' })[] = []
    await settleAllOrThrow(
      stage.map(async (step) => {
        const end = await run.call({
          branch: step.name,
          operation: 'do',
          limits: step.limits,
          run: (context) => step.do({ ...context, input: run.input, results }),
          ...(stage.length === 1 ? {} : { signal: stop.signal }),
        })
        if (end.kind === 'done') return
        failures.push(end)
        // Record the failure immediately, because this process may abandon the run before the parallel steps have finished.
        if (end.certain && stage.length > 1) recordFailure(run, end)
        stop.abort(new HeadraceError('saga-failed', `The step '${step.name}' in the same group failed.`))
      }),
    )
    const [first] = failures
    if (first === undefined) continue
    if (mayHaveRunFinalStep(state, stages, failures)) throw new ParkRun(first.error)
    for (const each of failures) recordFailure(run, each)
    run.note({ kind: 'decided', decision: 'back', error: first.error })
    return false
  }
  return true
}

function mayHaveRunFinalStep(
  state: RunState,
  stages: readonly Stage[],
  failures: readonly (CallResult & { readonly kind: 'failed' })[],
): boolean {
  const withoutEffect = new Set(failures.filter(({ certain }) => certain).map(({ error }) => error.branch))
  return stages.flat().some(({ name, final }) => final && state.maybe(name, 'do') && !withoutEffect.has(name))
}

async function compensate(run: OwnedRun, stages: readonly Stage[]): Promise<void> {
  const { state } = run
  for (const [index, stage] of [...stages.entries()].reverse()) {
    const results = resultsOf(state, stages.slice(0, index))
    const failures: RunError[] = []
    await settleAllOrThrow(
      stage
        .filter(({ name }) => state.maybe(name, 'do'))
        .map(async ({ name, undo, undoLimits }) => {
          const end = await run.call({
            branch: name,
            operation: 'undo',
            limits: undoLimits,
            run: async (context) => {
              await undo?.({ ...context, input: run.input, results, result: state.call(name, 'do').result })
            },
          })
          if (end.kind === 'failed') failures.push(end.error)
        }),
    )
    const [first] = failures
    if (first !== undefined) throw new ParkRun(first)
  }
}

function resultsOf(state: RunState, stages: readonly Stage[]): Record<string, unknown> {
  const results = Object.create(null) as Record<string, unknown>
  for (const { name } of stages.flat()) {
    const call = state.call(name, 'do')
    if (call.done) results[name] = call.result
  }
  return Object.freeze(results)
}

/** Parks the run if its journal contains a step that the definition lacks, because that step could not be undone. */
function checkDefinitionMatchesJournal(run: OwnedRun, stages: readonly Stage[]): void {
  const names = new Set(stages.flat().map(({ name }) => name))
  const missing = run.state.called.find(({ branch }) => !names.has(branch))
  if (missing === undefined) return
  const { branch, operation } = missing
  const error = new HeadraceError(
    'saga-changed',
    `The saga '${run.name}' no longer has the step '${branch}', which the run '${run.id}' has called.`,
  )
  throw new ParkRun(runError(error, branch, operation))
}
