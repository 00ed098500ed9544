/** Classifies the failures of a request to one etcd member. The resulting errors contain no secrets. */
import { HeadraceError } from '../../std/errors/errors.ts'
import { fieldOf } from '../../std/errors/thrown-values.ts'
import { grpcStatus } from '../grpc.ts'
import { tlsFailure } from '../tls.ts'

const messageCharactersMax = 200

/**
 * If several attempts of a call fail, the caller gets the failure with the highest `weight`. For example, a member
 * without a leader is more informative than an unreachable member.
 */
const reasons = {
  'unreachable': { isRetryable: true, mayBeApplied: false, weight: 1 },
  /** No response arrived, or the response does not say whether the request was applied. */
  'unanswered': { isRetryable: true, mayBeApplied: true, weight: 2 },
  'token-expired': { isRetryable: true, mayBeApplied: false, weight: 2 },
  'no-leader': { isRetryable: true, mayBeApplied: false, weight: 3 },
  'auth-disabled': { isRetryable: false, mayBeApplied: false, weight: 4 },
  'lease-unknown': { isRetryable: false, mayBeApplied: false, weight: 4 },
  'denied': { isRetryable: false, mayBeApplied: false, weight: 4 },
  /** etcd applies the write that exceeds its storage quota, but still responds to that write with this error. */
  'full': { isRetryable: false, mayBeApplied: true, weight: 4 },
  'failed': { isRetryable: false, mayBeApplied: true, weight: 4 },
} as const

type Reason = keyof typeof reasons

/** The failure of one attempt. */
export class Failure extends Error {
  readonly reason: Reason
  /** True if a retry, on the same or another member, may succeed. */
  readonly isRetryable: boolean
  readonly mayBeApplied: boolean
  readonly weight: number
  /** Creates the error for the caller. `operation` describes the request in the message, such as 'taking a lock'. */
  readonly error: (operation: string) => HeadraceError

  constructor(reason: Reason, error: (operation: string) => HeadraceError) {
    super(reason)
    this.reason = reason
    this.isRetryable = reasons[reason].isRetryable
    this.mayBeApplied = reasons[reason].mayBeApplied
    this.weight = reasons[reason].weight
    this.error = error
  }
}

export const hasFailureReason = (reason: Reason, error: unknown): boolean => fieldOf(fieldOf(error, 'details'), 'reason') === reason

/** Returns false only if it is certain that the failed call has changed nothing in etcd, and never will. */
export const mayBeApplied = (error: unknown): boolean => fieldOf(fieldOf(error, 'details'), 'mayBeApplied') !== false

/** Returns true if an attempt of the failed call may still be in flight. */
export const mayBeInFlight = (error: unknown): boolean => fieldOf(fieldOf(error, 'details'), 'unanswered') !== false

const unavailable = (message: string): HeadraceError => new HeadraceError('engine-unavailable', message)
const refused = (message: string): HeadraceError => new HeadraceError('engine-refused', message)

export function unreachableFailure(server: string, message: string, isSecure: boolean): Failure {
  const wasReached = !/ECONNREFUSED|ENOTFOUND|EAI_AGAIN|UNREACH|ETIMEDOUT/.test(message)
  const tlsHint = isSecure ? 'If it does not use TLS on that port, turn TLS off in the url.' : 'If it expects TLS, add sslmode=require.'
  const remedy = `Start it, or correct its url.${wasReached ? ` ${tlsHint}` : ''}`
  return new Failure(
    'unreachable',
    (operation) =>
      tlsFailure(server, message) ?? unavailable(`${server} cannot be reached while ${operation}: ${firstLine(message)}. ${remedy}`),
  )
}

export const connectionLostFailure = (server: string): Failure =>
  new Failure('unanswered', (operation) => unavailable(`The connection to ${server} was lost while ${operation}.`))

export const timeoutFailure = (server: string, timeoutMs: number): Failure =>
  new Failure(
    'unanswered',
    (operation) =>
      new HeadraceError(
        'engine-timeout',
        `${server} did not answer within ${timeoutMs} ms (timeoutMs) while ${operation}. Check that a majority of its members are running.`,
      ),
  )

/** The statuses that indicate a transient problem in a member or in its leader. */
const transientStatuses: readonly number[] = [grpcStatus.cancelled, grpcStatus.unknown, grpcStatus.deadlineExceeded, grpcStatus.unavailable]

/** Uses the message text if a gRPC status has several meanings, or differs between etcd versions. */
export function serverFailure(server: string, status: number, message: string, hasAccount: boolean): Failure {
  const text = firstLine(message)
  if (/no leader/.test(message))
    return new Failure('no-leader', (operation) =>
      unavailable(`${server} has no leader while ${operation}. A majority of its members must be running and able to reach each other.`),
    )
  if (/invalid auth token|revision (of auth store|in header) is old|user name is empty/.test(message))
    return hasAccount
      ? new Failure('token-expired', (operation) => unavailable(`${server} did not accept its own token while ${operation}: ${text}.`))
      : new Failure('denied', (operation) => refused(`${server} requires a user while ${operation}. Write etcd://user:password@host:port.`))
  if (/authentication is not enabled/.test(message)) return new Failure('auth-disabled', () => refused(`${server} has no users.`))
  if (/authentication failed/.test(message))
    return new Failure('denied', (operation) =>
      refused(`${server} refused the user or password while ${operation}. Correct them in its url.`),
    )
  if (/permission denied/.test(message))
    return new Failure('denied', (operation) =>
      refused(`${server} denied permission for ${operation}. The user needs readwrite on the prefix: see docs/engines/etcd.md.`),
    )
  if (/database space exceeded/.test(message))
    return new Failure('full', (operation) =>
      refused(`${server} is full while ${operation}. Compact and defragment it, and disarm its alarm: see docs/engines/etcd.md.`),
    )
  if (/lease not found/.test(message))
    return new Failure('lease-unknown', (operation) => unavailable(`${server} has lost a lease while ${operation}.`))
  if (transientStatuses.includes(status) || /too many requests|not leader|not capable|for learner/.test(message))
    return new Failure('unanswered', (operation) => unavailable(`${server} is not ready for ${operation}: ${text}.`))
  return permanentFailure(server, `${text} (gRPC status ${status})`)
}

export const permanentFailure = (server: string, reason: string): Failure =>
  new Failure(
    'failed',
    (operation) => new HeadraceError('engine-failed', `${server} failed while ${operation}: ${reason.replace(/\.$/, '')}.`),
  )

const firstLine = (message: string): string => (message.split('\n')[0] ?? '').slice(0, messageCharactersMax).replace(/[.:\s]+$/, '')
