/** What the errors of `fetch` mean. Browsers tell no more than that it failed; Node.js, Bun and Deno name the reason. */
import { errorMessage, fieldOf, textFieldOf } from '../std/errors/thrown.ts'

/** Causes that are followed: a `fetch` of the user may throw a ring of them. */
const causesMax = 8

function rootCauseOf(error: unknown): unknown {
  let root = error
  for (let causes = 0; causes < causesMax; causes++) root = fieldOf(root, 'cause') ?? root
  return root
}

/** What decides about another try. Not inner errors: one that was never sent says nothing about the rest. */
function errorCodeOf(error: unknown): string {
  const root = rootCauseOf(error)
  return typeof root === 'string' ? root : textFieldOf(root, 'code') || textFieldOf(root, 'message')
}

/** The code of the system, or else what the error says. */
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

/** Another try will find the same: there is no such host, nobody can trust it, no browser asks that port, or it redirects in a ring. */
const permanentPattern =
  /ENOTFOUND|bad port|CERT|UNABLE_TO_VERIFY|WRONG_VERSION_NUMBER|redirect count exceeded|maximum redirect|TooManyRedirects/
/** No connection was made, so no request was sent. */
const notConnectedPattern = /ECONNREFUSED|EAI_AGAIN|CONNECT_TIMEOUT|ConnectionRefused|\(Connect\)/

export function isPermanent(error: unknown): boolean {
  return permanentPattern.test(errorCodeOf(error))
}

export function wasNeverSent(error: unknown): boolean {
  return isPermanent(error) || notConnectedPattern.test(errorCodeOf(error))
}

/** The head of a reply that a dispatcher has made an error of, as the RetryAgent of undici does with 429 and 5xx. Status 0 for other errors. */
export function responseHeadIn(error: unknown): { readonly status: number; readonly field: (name: string) => string | null } {
  const root = rootCauseOf(error)
  const status = fieldOf(root, 'statusCode')
  if (!errorCodeOf(error).startsWith('UND_ERR_') || typeof status !== 'number' || status < 400) return { status: 0, field: () => null }
  return { status, field: (name) => textFieldOf(fieldOf(root, 'headers'), name) || null }
}
