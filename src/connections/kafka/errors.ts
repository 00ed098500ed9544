/**
 * Converts Kafka broker errors and network errors to `HeadraceError`. The client library's errors are never attached as
 * the cause, because they contain the requests.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage, fieldOf } from '../../std/errors/thrown-values.ts'
import { tlsFailure } from '../tls.ts'
import type { Client } from './client.ts'

export const codes = Object.freeze({
  offsetOutOfRange: 1,
  unknownTopic: 3,
  leaderNotAvailable: 5,
  messageTooLarge: 10,
  coordinatorNotAvailable: 15,
  recordListTooLarge: 18,
  unknownMember: 25,
  topicNotAllowed: 29,
  topicExists: 36,
  notAttempted: 55,
  invalidRecord: 87,
})

/** The Kafka client library treats these errors as permanent, but a new producer can continue publishing after them. */
const fencingErrors = ['PRODUCER_FENCED', 'INVALID_PRODUCER_EPOCH']
const producerStateErrors = ['INVALID_TXN_STATE', 'INVALID_PRODUCER_ID_MAPPING', 'OUT_OF_ORDER_SEQUENCE_NUMBER', 'UNKNOWN_PRODUCER_ID']

const explanationCharactersMax = 1_000

const quoted = (explanation: string | null | undefined): string =>
  explanation ? ` Kafka says: ${explanation.slice(0, explanationCharactersMax)}` : ''

/** Describes a request for error messages: what it does, such as "read the topic 'orders'", and the privileges that it needs. */
export interface Operation {
  readonly description: string
  readonly privileges: string
}

/** `explanation` replaces the general description of the code. */
export function refusalOf(
  client: Client,
  code: number,
  { description, privileges }: Operation,
  explanation?: string | null,
): HeadraceError {
  const id = client.protocolErrorsCodesById[code] ?? `error ${code}`
  const known = client.protocolErrors[id]
  const details = { kafka: id }
  if (id.endsWith('_AUTHORIZATION_FAILED'))
    return new HeadraceError(
      'engine-refused',
      `Kafka does not allow this user to ${description} (${id}). Grant ${privileges}.${quoted(explanation)}`,
      {
        details,
      },
    )
  if (fencingErrors.includes(id))
    return new HeadraceError(
      'engine-unavailable',
      `Kafka could not ${description}: a newer writer has fenced this writer, or the transaction took too long (${id}).`,
      {
        details,
      },
    )
  const isRetryable = known?.canRetry === true || producerStateErrors.includes(id)
  return new HeadraceError(
    isRetryable ? 'engine-unavailable' : 'engine-failed',
    `Kafka could not ${description} (${id}). ${explanation?.slice(0, explanationCharactersMax) || (known?.message ?? '')}`.trim(),
    {
      details,
    },
  )
}

export interface Attempt {
  readonly address: string
  readonly mechanism: string | undefined
  readonly hasTls: boolean
  /** Advice for the case that the address is wrong, or ''. */
  readonly addressHint: string
}

/** Creates the error for a request that got no response from the broker. */
export function failureOf(error: unknown, { address, mechanism, hasTls, addressHint }: Attempt): HeadraceError {
  const causes = causesOf(error)
  const own = causes.find((each) => HeadraceError.is(each))
  if (own !== undefined) return own
  const messages = causes.map((each) => errorMessage(each, 300))
  const has = (pattern: RegExp): boolean => messages.some((text) => pattern.test(text))
  const where = `Kafka at ${address}`
  if (has(/suitable SASL mechanism/) && causes.some((each) => fieldOf(each, 'response') !== undefined)) {
    const offered = causes.flatMap((each) => fieldOf(fieldOf(each, 'response'), 'mechanisms') ?? []).join(', ')
    const remedy =
      offered === ''
        ? 'It does not require a user on this port.'
        : `Set ?mechanism= in the url to a mechanism that Kafka offers: ${offered}.`
    return new HeadraceError('engine-refused', `${where} does not accept the mechanism ${mechanism}. ${remedy}`)
  }
  if (has(/SASL authentication failed/)) {
    const said = causes.flatMap((each) => fieldOf(fieldOf(each, 'response'), 'errorMessage') ?? []).join(' ')
    const refused = mechanism === 'OAUTHBEARER' ? 'the OAuth token.' : `the user or the password (mechanism ${mechanism}). Correct the url.`
    return new HeadraceError('engine-refused', `${where} refuses ${refused}${quoted(said)}`)
  }
  const last = messages.at(-1) ?? ''
  const tlsError = hasTls ? tlsFailure(where, last) : null
  if (tlsError !== null) return tlsError
  // A broker closes the connection without an error message if the client does not use the TLS or login that the port requires.
  const missing = [...(hasTls ? [] : ['TLS (sslmode=verify-full)']), ...(mechanism === undefined ? ['a user and a password'] : [])]
  const disconnectHint =
    missing.length > 0 && has(/^Connection (closed|error)|requires TLS/)
      ? ` If this happens every time, Kafka may require ${missing.join(', or ')}.`
      : ''
  const hint = has(/TLS handshake failed/) ? ' Kafka may not accept encrypted connections on this port.' : disconnectHint
  return new HeadraceError('engine-unavailable', `${where} cannot be reached: ${last.replace(/\.$/, '')}.${addressHint || hint}`)
}

/** For a host name with several addresses, an error contains a list of errors, and the chain continues with the first one. */
function causesOf(error: unknown): unknown[] {
  const causes: unknown[] = []
  for (let each = error; each !== undefined && causes.length < 8; each = fieldOf(each, 'cause') ?? fieldOf(fieldOf(each, 'errors'), '0'))
    causes.push(each)
  return causes
}
