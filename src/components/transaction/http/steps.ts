/**
 * Wraps HTTP services as steps of a saga, and as participants of TCC and three-phase commit. The HTTP client does not
 * retry these calls. The orchestrator retries them, so that each attempt is recorded in the run's journal.
 *
 * A 4xx response (except 408, 425 and 429) is a permanent refusal, and means that the service has changed nothing.
 * After any other failure, the call may have taken effect.
 */
import type { StandardSchemaV1 } from '@standard-schema/spec'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Optional } from '../../../std/options/optional-members-type.ts'
import type { CallLimits } from '../orchestrator/call-retry-limits.ts'
import { checkKeys } from '../orchestrator/definition.ts'
import { StepRefused } from '../orchestrator/journal.ts'
import type { CallContext } from '../orchestrator/owned-run.ts'
import type { FinalStep, Step, StepContext, UndoContext } from '../saga/saga.ts'
import type { TccFinishContext, TccParticipant, TccTryContext } from '../tcc/tcc.ts'
import type { HttpClient, HttpRequest } from './client.ts'
import { reasonInJson, withReason } from './service-reason.ts'

type RequestBuilder<Context> = (context: Context) => HttpRequest

export interface HttpStepOptions<Input, Results, Result> extends Optional<CallLimits> {
  /**
   * Returns the request that performs the step.
   *
   * ```ts
   * do: ({ input }) => ({ url: `${paymentsUrl}/charge`, body: input }),
   * ```
   */
  readonly do: RequestBuilder<StepContext<Input, Results>>
  /**
   * Returns the request that undoes the step.
   *
   * ```ts
   * undo: ({ input }) => ({ url: `${paymentsUrl}/refund`, body: input }),
   * ```
   */
  readonly undo: RequestBuilder<UndoContext<Input, Results, Result>>
  readonly undoLimits?: Optional<CallLimits> | undefined
  readonly final?: false | undefined
  /** A Standard Schema that the response body must match. Default: any body is accepted. */
  readonly result?: StandardSchemaV1<unknown, Result> | undefined
}

export interface HttpFinalStepOptions<Input, Results, Result> extends Optional<CallLimits> {
  readonly final: true
  /**
   * Returns the request that performs the step.
   *
   * ```ts
   * do: ({ input }) => ({ url: `${paymentsUrl}/receipt`, body: input }),
   * ```
   */
  readonly do: RequestBuilder<StepContext<Input, Results>>
  readonly result?: StandardSchemaV1<unknown, Result> | undefined
}

/**
 * Creates a saga step that calls an HTTP service.
 *
 * ```ts
 * const url = 'https://wallet.internal/debit'
 * const checkout = defineSaga('checkout', {
 *   input: z.object({ buyer: z.string() }),
 *   steps: (saga) =>
 *     saga.step('wallet', httpStep(http, {
 *       do: ({ input }) => ({ url, body: input }),
 *       undo: ({ input }) => ({ url, body: input }),
 *     })),
 * })
 * ```
 *
 * Each function returns the request to send. The header `headrace-operation` tells the service which one it is.
 */
export function httpStep<Input, Results, Result = unknown>(
  client: HttpClient,
  options: HttpStepOptions<Input, Results, Result>,
): Step<Input, Results, Result>
export function httpStep<Input, Results, Result = unknown>(
  client: HttpClient,
  options: HttpFinalStepOptions<Input, Results, Result>,
): FinalStep<Input, Results, Result>
export function httpStep<Input, Results, Result>(
  client: HttpClient,
  options: HttpStepOptions<Input, Results, Result> | HttpFinalStepOptions<Input, Results, Result>,
): Step<Input, Results, Result> | FinalStep<Input, Results, Result> {
  const { do: build, result, ...limits } = options
  const doStep = async (context: StepContext<Input, Results>): Promise<Result> =>
    validateResult(result, await send(client, context, build(context), true), context)
  if (limits.final === true) return { ...limits, do: doStep }
  const { undo, ...rest } = limits
  return { ...rest, do: doStep, undo: (context) => send(client, context, undo(context), false) }
}

export interface HttpParticipantOptions<Input, Result> {
  /**
   * Returns the request that makes the reservation.
   *
   * ```ts
   * try: ({ input }) => ({ url: `${paymentsUrl}/hold`, body: input }),
   * ```
   */
  readonly try: RequestBuilder<TccTryContext<Input>>
  /**
   * Returns the request that confirms the reservation.
   *
   * ```ts
   * confirm: ({ input }) => ({ url: `${paymentsUrl}/capture`, body: input }),
   * ```
   */
  readonly confirm: RequestBuilder<TccFinishContext<Input, Result>>
  /**
   * Returns the request that releases the reservation.
   *
   * ```ts
   * cancel: ({ input }) => ({ url: `${paymentsUrl}/release`, body: input }),
   * ```
   */
  readonly cancel: RequestBuilder<TccFinishContext<Input, Result | undefined>>
  readonly tryLimits?: Optional<CallLimits> | undefined
  readonly finishLimits?: Optional<CallLimits> | undefined
  readonly result?: StandardSchemaV1<unknown, Result> | undefined
}

/**
 * Creates a TCC participant that calls an HTTP service.
 *
 * ```ts
 * const url = 'https://wallet.internal/hold'
 * const checkout = defineTcc('checkout', {
 *   input: z.object({ buyer: z.string() }),
 *   participants: (tcc) =>
 *     tcc.participant('wallet', httpParticipant(http, {
 *       try: ({ input }) => ({ url, body: input }),
 *       confirm: ({ input }) => ({ url, body: input }),
 *       cancel: ({ input }) => ({ url, body: input }),
 *     })),
 * })
 * ```
 *
 * Each function returns the request to send. The header `headrace-operation` tells the service which one it is.
 */
export function httpParticipant<Input, Result = unknown>(
  client: HttpClient,
  options: HttpParticipantOptions<Input, Result>,
): TccParticipant<Input, Result> {
  checkKeys('httpParticipant', options, ['try', 'confirm', 'cancel', 'tryLimits', 'finishLimits', 'result'])
  const { try: buildTry, confirm, cancel, result, ...limits } = options
  return {
    ...limits,
    try: async (context) => validateResult(result, await send(client, context, buildTry(context), true), context),
    confirm: (context) => send(client, context, confirm(context), false),
    cancel: (context) => send(client, context, cancel(context), false),
  }
}

/** A refusal by the service is thrown as `StepRefused` if `mayRefuse` is true, and is otherwise a failure without retries. */
async function send(client: HttpClient, context: CallContext, request: HttpRequest, mayRefuse: boolean): Promise<unknown> {
  const { gid, branch, operation, attempt, idempotencyKey, signal } = context
  try {
    const { body } = await client.call({ ...request, gid, branch, operation, attempt, idempotencyKey, signal, retriesMax: 0 })
    return body
  } catch (error) {
    if (!mayRefuse || !HeadraceError.is(error) || error.code !== 'service-refused') throw error
    throw new StepRefused(refusalCode(error), error.message)
  }
}

function refusalCode({ details }: HeadraceError): string {
  const code = details?.['code']
  return typeof code === 'string' && /^[a-z0-9][a-z0-9-]{0,63}$/.test(code) ? code : `http-${String(details?.['status'])}`
}

async function validateResult<Result>(
  schema: StandardSchemaV1<unknown, Result> | undefined,
  body: unknown,
  { branch }: CallContext,
): Promise<Result> {
  if (schema === undefined) return body as Result
  const result = await schema['~standard'].validate(body)
  if (result.issues === undefined) return result.value
  const issue = result.issues[0]?.message ?? 'no reason given'
  throw new HeadraceError(
    'service-answer',
    withReason(`The response from '${branch}' does not match its schema (${issue})`, reasonInJson(body)),
  )
}
