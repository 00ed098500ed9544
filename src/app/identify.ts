/**
 * Who is calling. The app says which header fields tell it, and checks them; a
 * caller cannot set the answer. It stays with a command as long as the command
 * is kept, so that one that is applied later still knows its caller.
 */
import type { FastifyRequest } from 'fastify'
import type { IdentityRule, Sender } from '../link/contract.ts'
import { checkNames } from '../std/options/bounds.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { errorMessage } from '../std/errors/thrown.ts'
import type { Rejected } from './command.ts'
import type { Limits } from './options.ts'
import { withUserCodeTimeout } from './user-code-timeout.ts'

export interface CallerRequest {
  /** The header fields that the app asked for, as far as they were sent. */
  readonly headers: Readonly<Record<string, string | undefined>>
  /** The request of your own server, when the plugin was given the app as an object; hooks may have put a user there. */
  readonly request?: FastifyRequest
}

export interface IdentifyOptions {
  /** Header fields that tell who is calling, such as 'authorization' or 'cookie'. No others are sent on. */
  readonly headers: readonly string[]
  /**
   * Tells who is calling. `tenant` is 1 to 128 visible ASCII characters without a
   * slash: the id of the user, or of what several users share. `caller` is plain
   * data for the handlers, up to 4 KiB as JSON. Null refuses a request that does
   * not say who is calling (401), and reject('code') one whose caller may not call (403).
   */
  readonly check: (request: CallerRequest) => IdentifyResult | Promise<IdentifyResult>
}

type IdentifyResult = { readonly tenant: string; readonly caller?: unknown } | Rejected<string> | null

const tenantPattern = /^[\x21-\x2e\x30-\x7e]{1,128}$/
const callerBytesMax = 4 * 1024
const headerPattern = /^[a-z0-9._-]{1,128}$/

/** Throws 'tenant-invalid'. */
export function checkTenant(tenant: string): void {
  if (typeof tenant === 'string' && tenantPattern.test(tenant)) return
  throw new HeadraceError(
    'tenant-invalid',
    `The tenant ${JSON.stringify(String(tenant).slice(0, 140))} is not valid: use 1 to 128 visible ASCII characters without a slash.`,
  )
}

/** A caller as JSON text; empty for none. Throws 'parameter-invalid'. */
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

/** Throws 'option-unknown' and 'app-invalid'. */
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

/** What edges are told. */
export function identityRule({
  identify,
  options,
}: {
  readonly identify: IdentifyOptions | null
  readonly options: Pick<Limits, 'identityMs'>
}): IdentityRule | null {
  return identify === null ? null : { headers: identify.headers, keepMs: options.identityMs }
}

/** Asks the app who is calling. Throws 'caller-unknown', 'caller-refused', and 'identify-failed' for a check that throws, hangs or answers something else. */
export async function identifyCaller(
  { check }: Pick<IdentifyOptions, 'check'>,
  timeoutMs: number,
  headers: CallerRequest['headers'],
  request?: unknown,
): Promise<Sender> {
  let result: IdentifyResult
  try {
    result = await withUserCodeTimeout('check of identify', timeoutMs, () =>
      check(request === undefined ? { headers } : { headers, request: request as FastifyRequest }),
    )
    if (result !== null && 'tenant' in result) {
      checkTenant(result.tenant)
      return { tenant: result.tenant, caller: serializeCaller(result.caller) }
    }
  } catch (cause) {
    throw new HeadraceError('identify-failed', `The app's identify failed: ${errorMessage(cause)}`, {
      cause,
      retryAfterMs: 1_000,
    })
  }
  if (result === null) throw new HeadraceError('caller-unknown')
  if (result.accepted === false) throw new HeadraceError('caller-refused', result.detail, { details: { reason: result.code } })
  throw new HeadraceError('identify-failed', 'The check function of identify must return { tenant, caller }, null, or reject(…).')
}
