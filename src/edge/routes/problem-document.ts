/**
 * Converts errors to problem documents (RFC 9457). Every response that is neither a success nor an outcome is a problem
 * document, with a stable `code` from the error table.
 *
 * A client error is reported with the error's own message. So is an error that only reports a limit or the state of the
 * node, except 'not-ready'. Any other server error is reported only with the generic text from the error table.
 * Messages of unknown errors, file paths and SQL statements appear only in the log, where the document's `instance`
 * identifies the entry.
 */
import { STATUS_CODES } from 'node:http'
import type { FastifyBaseLogger, FastifyReply } from 'fastify'
import { type ErrorCode, errorTable } from '../../std/errors/error-table.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { textFieldOf } from '../../std/errors/thrown-values.ts'
import { logError } from './error-log.ts'

/** A limit of `commands` commands per `seconds` seconds. `policy` is the name of the limit, such as `tenant` or `order.buy/key`. */
interface RateLimit {
  readonly policy: string
  readonly commands: number
  readonly seconds: number
}

export interface Problem {
  /** The error code, prefixed with `urn:headrace:error:`. */
  readonly type: string
  readonly title: string
  readonly status: number
  readonly detail: string
  readonly code: string
  /** Identifies the error's line in the node's log. Set only if the log has more details. */
  readonly instance?: string
  /** For 'input-invalid': the invalid fields of the input, and the error in each field. */
  readonly issues?: unknown
  /** For 'caller-refused' and 'query-rejected': the code with which the app refused the request, if the app supplied a code. */
  readonly reason?: unknown
  /** For 'rate-limited': the app's rate limit that the request exceeded. */
  readonly rateLimit?: RateLimit
  /** The number of seconds that the client should wait before retrying. Also sent in the Retry-After header. */
  readonly retryAfter?: number
  /** In a bulk response: the number of the request line that caused the problem, starting at 1. */
  readonly line?: number
  /** In a bulk response: the command id from the request line, if the id could be parsed. */
  readonly id?: string
}

export const problemMediaType = 'application/problem+json; charset=utf-8'

/** The 5xx error codes that only report a limit or the state of the node. These errors need no investigation. */
const expectedServerErrorCodes: ReadonlySet<ErrorCode> = new Set<ErrorCode>([
  'queue-full',
  'queue-slow',
  'key-blocked',
  'stopping',
  'not-ready',
  'partition-unavailable',
  'app-not-started',
  'outcome-unknown',
])

const codesByFastifyCode: Readonly<Record<string, ErrorCode>> = {
  FST_ERR_CTP_BODY_TOO_LARGE: 'body-too-large',
  FST_ERR_CTP_INVALID_MEDIA_TYPE: 'media-type-unsupported',
  FST_ERR_CTP_EMPTY_JSON_BODY: 'body-missing',
  FST_ERR_CTP_INVALID_JSON_BODY: 'body-not-json',
  FST_ERR_CTP_INVALID_CONTENT_LENGTH: 'request-malformed',
  FST_ERR_BAD_URL: 'request-malformed',
  FST_ERR_MAX_PARAM_LENGTH: 'parameter-invalid',
  FST_ERR_NOT_FOUND: 'route-unknown',
}

/** Returns undefined unless the error is a Headrace error or a known Fastify error. */
export function knownError(error: unknown): HeadraceError | undefined {
  if (HeadraceError.is(error)) return error
  const code = codesByFastifyCode[textFieldOf(error, 'code')]
  return code === undefined ? undefined : new HeadraceError(code)
}

export function asHeadraceError(error: unknown): HeadraceError {
  return knownError(error) ?? new HeadraceError('internal', undefined, { cause: error })
}

export function problemOf(error: HeadraceError): Problem {
  const { status, title, remedy } = errorTable[error.code]
  // The message of 'not-ready' may name databases and files, so only /readyz reveals it.
  const mayExposeMessage = status < 500 || (expectedServerErrorCodes.has(error.code) && error.code !== 'not-ready')
  const issues = error.code === 'input-invalid' ? error.details?.['issues'] : undefined
  const reason = error.code === 'caller-refused' || error.code === 'query-rejected' ? error.details?.['reason'] : undefined
  return {
    type: `urn:headrace:error:${error.code}`,
    title,
    status,
    detail: mayExposeMessage ? error.message : remedy,
    code: error.code,
    ...(issues === undefined ? {} : { issues }),
    ...(reason === undefined ? {} : { reason }),
    ...(error.code === 'rate-limited' ? { rateLimit: error.details?.['rateLimit'] as RateLimit } : {}),
    ...(status === 429 || status === 503 ? { retryAfter: retryAfterSeconds(error.retryAfterMs) } : {}),
  }
}

/** The minimum is 1, because 0 would cause a retry storm. */
function retryAfterSeconds(ms: number | undefined): number {
  return Math.max(1, Math.ceil((ms ?? 1_000) / 1_000))
}

/** Builds the problem document for an error that a user's hook or plugin threw with its own HTTP status, such as 401. */
export function foreignProblem(error: { readonly statusCode: number; readonly message: string }): Problem {
  return {
    type: 'about:blank',
    title: STATUS_CODES[error.statusCode] ?? 'Error',
    status: error.statusCode,
    detail: error.message,
    code: 'refused',
  }
}

export function sendProblem(reply: FastifyReply, problem: Problem): FastifyReply {
  const { retryAfter, rateLimit } = problem
  if (retryAfter !== undefined) reply.header('retry-after', String(retryAfter))
  if (rateLimit !== undefined) {
    // These headers follow draft-ietf-httpapi-ratelimit-headers-12.
    const { policy, commands, seconds } = rateLimit
    reply.header('ratelimit-policy', `"${policy}";q=${commands};w=${seconds}`).header('ratelimit', `"${policy}";a=0;w=${retryAfter}`)
  }
  // RFC 9110 requires a challenge with every 401. The Bearer scheme does not make browsers prompt for a password.
  if (problem.status === 401) reply.header('www-authenticate', 'Bearer')
  closeWhenStopping(reply, problem)
  return reply.code(problem.status).header('content-type', problemMediaType).send(JSON.stringify(problem))
}

/** Lets the client's next request go to another node. HTTP/2 has no `Connection` header. */
export function closeWhenStopping(reply: FastifyReply, { code }: Problem): void {
  if (code === 'stopping' && reply.request.raw.httpVersionMajor === 1) reply.header('connection', 'close')
}

/**
 * Returns the problem document for the caller, and logs the error if it needs investigation. Client errors and exceeded
 * limits are not logged, because the response and the metrics already show them. Storage failures are not logged here
 * either, because the owner logs them.
 */
export function reportProblem(
  error: HeadraceError,
  log: FastifyBaseLogger,
  message: string,
  fields: object = {},
  serverLog = log,
): Problem {
  if (error.status < 500 || expectedServerErrorCodes.has(error.code) || error.code === 'storage-failed') return problemOf(error)
  return { ...problemOf(error), instance: logError(error, log, message, fields, serverLog) }
}
