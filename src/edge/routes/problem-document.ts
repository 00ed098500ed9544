/**
 * Errors as problem documents (RFC 9457). Every answer that is not a success
 * and not an outcome is one of these, with a stable `code` of the error table.
 *
 * What a caller did wrong is told in the words of the error. What went wrong
 * on our side is told in the words of the table alone: messages of unknown
 * errors, paths and statements stay in the log, where `instance` finds them.
 */
import { randomUUID } from 'node:crypto'
import { STATUS_CODES } from 'node:http'
import type { FastifyBaseLogger } from 'fastify'
import { type ErrorCode, errorTable } from '../../std/errors/error-table.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { logThrown, textFieldOf } from '../../std/errors/thrown.ts'
import type { Reply } from './request-reply.ts'

/** So many commands in so many seconds; `policy` names the rate, such as `tenant` or `order.buy/key`. */
interface RateLimit {
  readonly policy: string
  readonly commands: number
  readonly seconds: number
}

export interface Problem {
  /** `urn:headrace:error:` and the code. */
  readonly type: string
  readonly title: string
  readonly status: number
  readonly detail: string
  readonly code: string
  /** Names this one occurrence in the log of the node; only where the log has more to say. */
  readonly instance?: string
  /** For 'input-invalid': what is wrong with which field. */
  readonly issues?: unknown
  /** For 'caller-refused': the code that the app gave, if it gave any. */
  readonly reason?: unknown
  /** For 'rate-limited': which rate of the app it was. */
  readonly rateLimit?: RateLimit
  /** Seconds after which the same request is worth repeating; also in Retry-After. */
  readonly retryAfter?: number
  /** In a bulk answer: the number of the line, from 1. */
  readonly line?: number
  /** In a bulk answer: the id of the line, when it could be read. */
  readonly id?: string
}

export const problemMediaType = 'application/problem+json; charset=utf-8'

/** Codes of 5xx that speak of the limits and the state of the node: there is nothing to look into. */
const expectedServerErrorCodes: ReadonlySet<ErrorCode> = new Set<ErrorCode>([
  'queue-full',
  'queue-slow',
  'key-blocked',
  'stopping',
  'not-ready',
  'app-not-started',
  'outcome-unknown',
])

/** The codes of Fastify's own errors, in ours. */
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

/** An error of ours, or of Fastify in our words; undefined for errors of somebody else. */
export function knownError(error: unknown): HeadraceError | undefined {
  if (HeadraceError.is(error)) return error
  const code = codesByFastifyCode[textFieldOf(error, 'code')]
  return code === undefined ? undefined : new HeadraceError(code)
}

/** Any error as one of ours: what is not known is 'internal', with the error as its cause. */
export function asHeadraceError(error: unknown): HeadraceError {
  return knownError(error) ?? new HeadraceError('internal', undefined, { cause: error })
}

export function problemOf(error: HeadraceError): Problem {
  const { status, title, remedy } = errorTable[error.code]
  // Why a node is not ready may name databases and files: /readyz tells it.
  const mayExposeMessage = status < 500 || (expectedServerErrorCodes.has(error.code) && error.code !== 'not-ready')
  const issues = error.code === 'input-invalid' ? error.details?.['issues'] : undefined
  const reason = error.code === 'caller-refused' ? error.details?.['reason'] : undefined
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

/** Retry-After counts in whole seconds, and zero would invite a storm. */
function retryAfterSeconds(ms: number | undefined): number {
  return Math.max(1, Math.ceil((ms ?? 1_000) / 1_000))
}

/** An error that a hook or plugin of the user threw with a status of its own, such as 401. */
export function foreignProblem(error: { readonly statusCode: number; readonly message: string }): Problem {
  return {
    type: 'about:blank',
    title: STATUS_CODES[error.statusCode] ?? 'Error',
    status: error.statusCode,
    detail: error.message,
    code: 'refused',
  }
}

/** `text` is the problem as JSON, where it is at hand. */
export function sendProblem(reply: Reply, problem: Problem, text: string = JSON.stringify(problem)): Reply {
  const { retryAfter, rateLimit } = problem
  if (retryAfter !== undefined) reply.header('retry-after', String(retryAfter))
  if (rateLimit !== undefined) {
    // As draft-ietf-httpapi-ratelimit-headers-12 has them.
    const { policy, commands, seconds } = rateLimit
    reply.header('ratelimit-policy', `"${policy}";q=${commands};w=${seconds}`).header('ratelimit', `"${policy}";a=0;w=${retryAfter}`)
  }
  // RFC 9110 wants a challenge with each 401. Browsers ask nobody for a password by this one.
  if (problem.status === 401) reply.header('www-authenticate', 'Bearer')
  closeWhenStopping(reply, problem)
  return reply.code(problem.status).header('content-type', problemMediaType).send(text)
}

/** The next request of this client should find another node. (HTTP/2 has no such header.) */
export function closeWhenStopping(reply: Reply, { code }: Problem): void {
  if (code === 'stopping' && reply.request.raw.httpVersionMajor === 1) reply.header('connection', 'close')
}

/**
 * The problem for a caller, with a line in the log where the error is ours to
 * look into: what the caller did, and what a limit did, is in the answer and in
 * the metrics, and the owner tells itself of its storage.
 */
export function reportProblem(error: HeadraceError, log: FastifyBaseLogger, message: string, fields: object = {}): Problem {
  if (error.status < 500 || expectedServerErrorCodes.has(error.code) || error.code === 'storage-failed') return problemOf(error)
  const instance = `urn:uuid:${randomUUID()}`
  logThrown(error, (err) => log.error({ err, instance, ...fields }, message))
  return { ...problemOf(error), instance }
}
