/**
 * Classifies the errors that `fetch` throws. Browsers report only that the request failed, while Node.js, Bun and Deno
 * also report the reason.
 */
import { errorMessage, fieldOf, textFieldOf } from '../std/errors/thrown-values.ts'

/** A user's `fetch` may throw an error whose causes form a cycle. */
const causesMax = 8

function rootCauseOf(error: unknown): unknown {
  let root = error
  for (let causes = 0; causes < causesMax; causes++) root = fieldOf(root, 'cause') ?? root
  return root
}

/**
 * Returns the code or message of the root cause, which decides whether a request is retried. The inner errors of an
 * aggregate error are ignored. Each describes only one attempt, so it cannot prove that no attempt sent the request.
 */
function errorCodeOf(error: unknown): string {
  const root = rootCauseOf(error)
  return typeof root === 'string' ? root : textFieldOf(root, 'code') || textFieldOf(root, 'message')
}

export function reasonOf(error: unknown): string {
  const code = errorCodeOf(error)
  return explanations.get(code) ?? errorMessage(code || rootCauseOf(error))
}

const explanations: ReadonlyMap<string, string> = new Map([
  ['ECONNREFUSED', 'the connection was refused (ECONNREFUSED)'],
  ['ENOTFOUND', 'there is no such host (ENOTFOUND)'],
  ['CERT_HAS_EXPIRED', 'its certificate has expired (CERT_HAS_EXPIRED)'],
  ['CERT_NOT_YET_VALID', 'its certificate is not yet valid (CERT_NOT_YET_VALID)'],
  ['UND_ERR_REQ_RETRY', "a body that undici's RetryAgent discarded (UND_ERR_REQ_RETRY)"],
  ['ERR_SSL_WRONG_VERSION_NUMBER', 'it speaks http, not https (ERR_SSL_WRONG_VERSION_NUMBER)'],
])

/** A retry cannot fix an unknown host, a TLS failure, a port that browsers block, or a redirect loop. */
const permanentPattern =
  /ENOTFOUND|bad port|CERT|UNABLE_TO_VERIFY|WRONG_VERSION_NUMBER|redirect count exceeded|maximum redirect|TooManyRedirects/
/** Errors which mean that no connection was established, so the request was never sent. */
const notConnectedPattern = /ECONNREFUSED|EAI_AGAIN|CONNECT_TIMEOUT|ConnectionRefused|\(Connect\)/

export function isPermanent(error: unknown): boolean {
  return permanentPattern.test(errorCodeOf(error))
}

export function wasNeverSent(error: unknown): boolean {
  return isPermanent(error) || notConnectedPattern.test(errorCodeOf(error))
}

/** A dispatcher may convert a response into an error, as undici's RetryAgent does. Any other error gets status 0. */
export function responseHeadIn(error: unknown): { readonly status: number; readonly field: (name: string) => string | null } {
  const root = rootCauseOf(error)
  const status = fieldOf(root, 'statusCode')
  if (!errorCodeOf(error).startsWith('UND_ERR_') || typeof status !== 'number' || status < 400) return { status: 0, field: () => null }
  return { status, field: (name) => textFieldOf(fieldOf(root, 'headers'), name) || null }
}
