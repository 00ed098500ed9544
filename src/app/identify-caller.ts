/**
 * Authentication of callers. The app lists the headers that identify a caller, and provides a function that checks
 * these headers. A caller cannot set the resulting identity directly.
 *
 * The identity is stored with the command for as long as the command is stored, so it is still available if the command
 * is applied later.
 */
import type { FastifyRequest } from 'fastify'
import { checkNames } from '../std/options/bounds.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { errorMessage } from '../std/errors/thrown-values.ts'
import { isThenable } from '../std/async/thenable.ts'
import type { Rejected } from './command.ts'
import type { Limits } from './options.ts'
import { withUserCodeTimeout } from './user-code-timeout.ts'

/** The identity of the sender of a command or query, as determined by the app's `identify`. A client cannot set it. */
export interface Sender {
  /** The tenant that the sender's command ids and outcomes belong to. */
  readonly tenant: string
  /** The caller's identity that handlers receive, as JSON text. An empty string means no identity. */
  readonly caller: string
}

/** The settings that an edge needs to have the app identify a caller. */
export interface IdentityRule {
  /** The names of the request headers that are forwarded to `identify`, in lower case. */
  readonly headers: readonly string[]
  /** How long the result of `identify` may be cached for the same header values, in milliseconds. */
  readonly keepMs: number
}

export interface CallerRequest {
  /** The request headers that the app lists in `identify.headers`. Headers that the client did not send are absent. */
  readonly headers: Readonly<Record<string, string | undefined>>
  /**
   * The Fastify request of your own server, on which your hooks may have stored a user. Only set if the app was passed
   * to the plugin as an object.
   */
  readonly request?: FastifyRequest
}

export interface IdentifyOptions {
  /** The headers that identify the caller, such as 'authorization' or 'cookie'. No other headers reach the app. */
  readonly headers: readonly string[]
  /**
   * Authenticates a request, and returns its `tenant` and `caller`.
   *
   * ```ts
   * async check({ headers }) {
   *   const user = await findUser(headers['authorization'])
   *   if (user === null) return null
   *   if (user.isBlocked) return reject('account-blocked')
   *   return { tenant: user.id, caller: { id: user.id } }
   * },
   * ```
   *
   * - `tenant` is the id of the user, or of an account that several users share. It has 1 to 128 visible ASCII
   *   characters and no slash.
   * - `caller` is plain data for the handlers, up to 4 KiB as JSON.
   *
   * Return null to refuse an unauthenticated request with 401. Return `reject('code')` to refuse an unauthorized caller
   * with 403.
   */
  readonly check: (request: CallerRequest) => IdentifyResult | Promise<IdentifyResult>
}

type IdentifyResult = { readonly tenant: string; readonly caller?: unknown } | Rejected<string> | null

const tenantPattern = /^[\x21-\x2e\x30-\x7e]{1,128}$/
const callerBytesMax = 4 * 1024
const headerPattern = /^[a-z0-9._-]{1,128}$/

export function checkTenant(tenant: string): void {
  if (typeof tenant === 'string' && tenantPattern.test(tenant)) return
  throw new HeadraceError(
    'tenant-invalid',
    `The tenant ${JSON.stringify(String(tenant).slice(0, 140))} is not valid: use 1 to 128 visible ASCII characters without a slash.`,
  )
}

/** Returns JSON, or '' without caller data. Throws 'parameter-invalid' if the data is not serializable or too large. */
export function serializeCaller(caller: unknown): string {
  if (caller === undefined || caller === null) return ''
  const text = JSON.stringify(caller) as string | undefined
  if (text !== undefined && Buffer.byteLength(text) <= callerBytesMax) return text
  throw new HeadraceError(
    'parameter-invalid',
    text === undefined
      ? `A caller must be plain data, not ${typeof caller}.`
      : `The caller has ${Buffer.byteLength(text)} bytes as JSON; at most ${callerBytesMax} can be stored with each command.`,
  )
}

/** Converts the header names to lowercase. Throws 'option-unknown' or 'app-invalid'. */
export function checkedIdentify(options: IdentifyOptions): IdentifyOptions {
  checkNames('identify', options, ['headers', 'check'])
  const { headers, check } = options
  if (typeof check !== 'function')
    throw new HeadraceError('app-invalid', 'identify has no check function. Add check({ headers }), which identifies the caller.')
  if (!Array.isArray(headers)) throw new HeadraceError('app-invalid', "identify needs headers, such as ['authorization'].")
  const names = headers.map((name) => String(name).toLowerCase())
  const invalidName = names.find((name) => !headerPattern.test(name))
  if (invalidName !== undefined)
    throw new HeadraceError(
      'app-invalid',
      `The headers of identify include ${JSON.stringify(invalidName)}, which is not a valid header name.`,
    )
  return Object.freeze({ headers: Object.freeze(names), check })
}

/** Returns the settings that the edges need, or null if the app has no `identify`. */
export function identityRule({
  identify,
  options,
}: {
  readonly identify: IdentifyOptions | null
  readonly options: Pick<Limits, 'identityMs'>
}): IdentityRule | null {
  return identify === null ? null : { headers: identify.headers, keepMs: options.identityMs }
}

/**
 * Throws 'caller-unknown' or 'caller-refused' if `check` refuses the request. Throws 'identify-failed' if `check`
 * throws, times out or returns an invalid value.
 */
export async function identifyCaller(
  { check }: Pick<IdentifyOptions, 'check'>,
  timeoutMs: number,
  headers: CallerRequest['headers'],
  request?: unknown,
): Promise<Sender> {
  let result: IdentifyResult
  try {
    const context = request === undefined ? { headers } : { headers, request: request as FastifyRequest }
    result = await withUserCodeTimeout('check of identify', timeoutMs, () => check(context), 'handler-timeout', 'queryTimeoutMs')
    if (typeof result === 'object' && result !== null && 'tenant' in result) {
      checkTenant(result.tenant)
      if (isThenable(result.caller)) throw new TypeError('the caller is a promise. Await the promise first.')
      return { tenant: result.tenant, caller: serializeCaller(result.caller) }
    }
  } catch (cause) {
    throw new HeadraceError('identify-failed', `The app's identify failed: ${errorMessage(cause)}`, {
      cause,
      retryAfterMs: 1_000,
    })
  }
  if (result === null) throw new HeadraceError('caller-unknown')
  if (result?.accepted === false) throw new HeadraceError('caller-refused', result.detail, { details: { reason: result.code } })
  throw new HeadraceError('identify-failed', 'The check function of identify must return { tenant, caller }, null, or reject(…).')
}
