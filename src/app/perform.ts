/**
 * The API for commands that call an outside service. `perform` runs outside of any batch and may be repeated. `run` is
 * then applied once, with the result of `perform`.
 */
import { checkInteger, numberOption as number } from '../std/options/bounds.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { checkOptions } from '../std/options/arguments.ts'

export interface PerformContext<Input, Caller = unknown> {
  readonly input: Input
  /** The tenant and the caller of the command that sent the follow-up. */
  readonly tenant: string
  readonly caller: Caller
  /** The id of the follow-up. It is the same in every attempt, so pass it to the service as the idempotency key. */
  readonly id: string
  /** The number of the attempt, starting at 1. A call that was interrupted by a crash is repeated with the same number. */
  readonly attempt: number
  /** The time for which the follow-up was sent, in milliseconds since 1970. */
  readonly dueAt: number
  /** Aborts when Headrace gives up the call: at its timeout, when a stop cannot wait any longer, or when the node loses the ownership. */
  readonly signal: AbortSignal
  /** Runs one of the app's queries, with the tenant and the caller of the follow-up. */
  readonly query: <QueryInput, Result>(
    query: {
      readonly kind: 'query'
      readonly name: string
      readonly types?: { readonly input: QueryInput; readonly result: Result } | undefined
    },
    input: NoInfer<QueryInput>,
  ) => Promise<Result>
}

/** Calls an outside service, and returns plain data that JSON can represent. The call is retried if it throws, unless it throws `giveUp(…)`. */
export type Perform<Input, Result, Caller = unknown> = (context: PerformContext<Input, Caller>) => Promise<Result> | Result

/** The last error of a `perform` that has used its attempts. */
export interface PerformError {
  /** 'perform-failed' if `perform` threw, 'handler-timeout' if it exceeded its timeout, or 'perform-died' if its process ended. */
  readonly code: string
  readonly message: string
  /** The number of calls that have failed. */
  readonly attempts: number
}

/** Allows `calls` calls in any `seconds` seconds. The calls are spaced evenly, and at most a minute apart. */
export interface CallRate {
  readonly calls: number
  readonly seconds: number
}

export interface PerformOptions {
  /** The timeout of one call, in milliseconds. Default: 30,000. */
  readonly timeoutMs?: number | undefined
  /** The number of failed calls after which `onPerformFailed` runs, or the command becomes a dead letter. Default: as many as fit into one day. */
  readonly attempts?: number | undefined
  /** The delay before the first retry, in milliseconds. The delay doubles with each retry, with jitter. Default: 1,000. */
  readonly retryBaseMs?: number | undefined
  /** The maximum delay before a retry, in milliseconds. Default: 600,000. */
  readonly retryMaxMs?: number | undefined
  /**
   * The maximum number of concurrent calls for this command, over all nodes, in each partition. A call counts until it
   * has returned, also after its timeout. Default: 100.
   */
  readonly concurrency?: number | undefined
  /** Like `concurrency`, for the calls of each tenant. Default: no separate limit. */
  readonly tenantConcurrency?: number | undefined
  /** Limits how often calls start, including retries, over all nodes. Each partition gets an equal share. Default: no limit. */
  readonly rate?: CallRate | undefined
}

const performTable = {
  timeoutMs: number(30_000, 1, 3_600_000, 'Timeout for one call.'),
  attempts: number(Number.POSITIVE_INFINITY, 1, 1_000_000, 'Maximum number of failed calls.'),
  retryBaseMs: number(1_000, 1, 86_400_000, 'Delay before the first retry.'),
  retryMaxMs: number(600_000, 1, 86_400_000, 'Maximum delay before a retry.'),
  concurrency: number(100, 1, 10_000, 'Maximum number of concurrent calls.'),
  tenantConcurrency: number(10_000, 1, 10_000, 'Maximum number of concurrent calls of one tenant.'),
}

export type PerformLimits = { readonly [Name in keyof typeof performTable]: number } & Pick<PerformOptions, 'rate'>

export function performLimitsOf(command: string, options: PerformOptions = {}): PerformLimits {
  checkOptions(`performOptions of command '${command}'`, options, [...Object.keys(performTable), 'rate'])
  checkRate(`performOptions.rate of command '${command}'`, options.rate)
  const limits = Object.entries(performTable).map(([name, { default: defaultValue, min, max }]) => {
    const value = options[name as keyof typeof performTable]
    if (value !== undefined) checkInteger(`performOptions.${name} of command '${command}'`, value, min, max)
    return [name, value ?? defaultValue]
  })
  return { ...Object.fromEntries(limits), rate: options.rate } as PerformLimits
}

function checkRate(label: string, rate: CallRate | undefined): void {
  if (rate === undefined) return
  if (typeof rate !== 'object' || rate === null)
    throw new HeadraceError('option-invalid', `${label} must be an object, such as { calls: 10, seconds: 1 }.`)
  checkOptions(label, rate, ['calls', 'seconds'])
  checkInteger(`calls in ${label}`, rate.calls, 1, 1_000_000)
  checkInteger(`seconds in ${label}`, rate.seconds, 1, 86_400)
  // Each new owner waits for one interval, so frequent deployments would stop a slower rate.
  if (rate.seconds > 60 * rate.calls) throw new HeadraceError('option-invalid', `${label} must allow at least one call per minute.`)
}
