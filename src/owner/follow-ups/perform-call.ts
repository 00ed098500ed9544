/** Runs one call of a command's `perform` in this process. */
import { setMaxListeners } from 'node:events'
import type { AnyCommand } from '../../app/command.ts'
import type { Definition } from '../../app/definition.ts'
import { serializeInput } from '../../app/input-json.ts'
import { type Perform, type PerformContext, performLimitsOf } from '../../app/perform.ts'
import { nextAttemptOf } from '../../app/perform-retry.ts'
import { handlerTimeoutError } from '../../app/user-code-timeout.ts'
import type { PerformCall, PerformEnd, PerformHost } from '../../link/perform-contract.ts'
import { withAbort, withTimeout } from '../../std/async/timeout.ts'
import { publish } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage, fieldOf } from '../../std/errors/thrown-values.ts'
import { refuseExtraArguments } from '../../std/options/arguments.ts'
import { validateInputAndCaller } from '../admission/validate.ts'
import { originOf } from '../failures/error-origin.ts'
import { failureOf } from '../failures/retry-policy.ts'

/** Applies the timeout, and never rejects. `replacement` is called instead of the command's own function. */
export async function callPerform(
  { commands, options }: Pick<Definition, 'commands' | 'options'>,
  call: PerformCall,
  host: PerformHost,
  replacement?: Perform<never, unknown, never>,
): Promise<PerformEnd> {
  const { command: name, id, tenant, attempt, dueAt } = call
  const command = commands.get(name)
  const perform = (replacement ?? command?.perform) as Perform<unknown, unknown> | undefined
  if (command === undefined || perform === undefined)
    return { failure: { code: 'command-unknown', message: `The app's file no longer defines perform for '${name}'. Restart the node.` } }
  const { timeoutMs } = performLimitsOf(name, command.options.performOptions)
  if (host.awaitTurn !== undefined) await host.awaitTurn()
  const controller = new AbortController()
  setMaxListeners(0, controller.signal)
  const abort = (reason: unknown): never => {
    controller.abort(reason)
    throw reason
  }
  const query = async (asked: { readonly name: string }, input: unknown, ...extra: unknown[]): Promise<unknown> => {
    refuseExtraArguments('query(query, input)', extra)
    const queryName = asked?.name
    if (typeof queryName !== 'string')
      throw new HeadraceError('option-invalid', "query(query, input) needs a value that query('…', { … }) returned.")
    const text = serializeInput(`query '${queryName}'`, input, options)
    return JSON.parse(await host.ask({ query: queryName, tenant, caller: call.caller, input: text, isFromApp: true }))
  }
  const run = async (): Promise<unknown> => {
    const { value, caller } = await validateInputAndCaller(command, JSON.parse(call.input), call.caller, options.handlerTimeoutMs)
    controller.signal.throwIfAborted()
    return perform({
      input: value,
      id,
      tenant,
      caller,
      attempt,
      dueAt,
      signal: controller.signal,
      query: query as PerformContext<unknown>['query'],
    })
  }
  let running: Promise<unknown> | undefined
  const limited = (): Promise<unknown> => {
    running = run()
    return withTimeout(
      withAbort(running, host.signal, () => abort(host.signal.reason)),
      timeoutMs,
      () => abort(handlerTimeoutError(`perform of command '${name}'`, timeoutMs, undefined, 'performOptions.timeoutMs')),
    )
  }
  const traced = { call, run: limited }
  publish('headrace:perform-call', () => traced)
  let result: unknown
  try {
    result = await traced.run()
    // Returning such an error instead of throwing it is an easy mistake, and has only one meaning.
    if (nextAttemptOf(result) !== undefined) throw result
  } catch (error) {
    if (controller.signal.aborted)
      return { failure: failureOf(controller.signal.reason), overrun: Promise.allSettled([running]).then(() => undefined) }
    return { failure: { ...failureOf(performError(error)), stack: originOf(error) ?? undefined }, next: nextAttemptOf(error) }
  }
  try {
    return { result: resultText(command, result, options.resultBytesMax) }
  } catch (error) {
    return { failure: failureOf(error) }
  }
}

/** `fetch` reports every network error as "fetch failed", and gives the reason as the cause. */
function performError(error: unknown): HeadraceError {
  const cause = fieldOf(error, 'cause')
  if (cause !== undefined && nextAttemptOf(error) !== undefined) return performError(cause)
  const [message, reason] = [errorMessage(error), cause === undefined ? '' : errorMessage(cause)]
  return new HeadraceError('perform-failed', message.includes(reason) ? message : `${message}: ${reason}`)
}

/** Throws 'result-invalid' if the result is too large, or if JSON would silently lose it, as it would a `Response` or a `Map`. */
function resultText({ name }: AnyCommand, result: unknown, bytesMax: number): string {
  const invalid = (problem: string): HeadraceError =>
    new HeadraceError('result-invalid', `The result of perform of command '${name}' ${problem} The service has been called.`)
  const refuseLoss = (key: string, value: unknown): unknown => {
    const kind = Object.prototype.toString.call(value).slice('[object '.length, -1)
    const isLost = typeof value === 'object' ? !['Object', 'Array', 'Null'].includes(kind) : key === '' && typeof value === 'function'
    if (isLost && (key === '' || Object.keys(value as object).length === 0))
      throw new TypeError(`it is or contains a value of type ${kind}`)
    return value
  }
  let text: string
  try {
    text = JSON.stringify(result, refuseLoss) ?? 'null'
  } catch (error) {
    throw invalid(`cannot be stored as JSON: ${errorMessage(error)}.`)
  }
  if (Buffer.byteLength(text) > bytesMax) throw invalid(`has ${Buffer.byteLength(text)} bytes; resultBytesMax is ${bytesMax}.`)
  return text
}
