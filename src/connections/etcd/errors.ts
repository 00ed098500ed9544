/** What it means when a request to one member of etcd fails, without anything secret in it. */
import { HeadraceError } from '../../std/errors/errors.ts'
import { fieldOf } from '../../std/errors/thrown.ts'
import { grpcStatus } from '../grpc.ts'
import { tlsFailure } from '../tls.ts'

const saidCharactersMax = 200

/** `weight`: of several failures of one call, the caller is told the heaviest. A dead member says less than one without a leader. */
const reasons = {
  /** No connection came about. */
  'unreachable': { passes: true, mayBeApplied: false, weight: 1 },
  /** The answer is missing, or tells nothing. */
  'unanswered': { passes: true, mayBeApplied: true, weight: 2 },
  'token-expired': { passes: true, mayBeApplied: false, weight: 2 },
  'no-leader': { passes: true, mayBeApplied: false, weight: 3 },
  'auth-disabled': { passes: false, mayBeApplied: false, weight: 4 },
  'lease-unknown': { passes: false, mayBeApplied: false, weight: 4 },
  'denied': { passes: false, mayBeApplied: false, weight: 4 },
  /** etcd applies the write that exceeds its quota, and answers it with this error all the same. */
  'full': { passes: false, mayBeApplied: true, weight: 4 },
  'failed': { passes: false, mayBeApplied: true, weight: 4 },
} as const

type Reason = keyof typeof reasons

/** The failure of one try. */
export class Failure extends Error {
  readonly reason: Reason
  /** Whether another try, or another member, may succeed. */
  readonly passes: boolean
  readonly mayBeApplied: boolean
  readonly weight: number
  /** For the caller. `what` is the work in words: 'taking a lock'. */
  readonly error: (what: string) => HeadraceError

  constructor(reason: Reason, error: (what: string) => HeadraceError) {
    super(reason)
    this.reason = reason
    this.passes = reasons[reason].passes
    this.mayBeApplied = reasons[reason].mayBeApplied
    this.weight = reasons[reason].weight
    this.error = error
  }
}

export const failedFor = (reason: Reason, error: unknown): boolean => fieldOf(fieldOf(error, 'details'), 'reason') === reason

/** False only when it is certain that the call has changed nothing, and never will. */
export const mayBeApplied = (error: unknown): boolean => fieldOf(fieldOf(error, 'details'), 'mayBeApplied') !== false

/** Whether a try of the call may still be on its way. */
export const isUnanswered = (error: unknown): boolean => fieldOf(fieldOf(error, 'details'), 'unanswered') !== false

const unavailable = (message: string): HeadraceError => new HeadraceError('engine-unavailable', message)
const refused = (message: string): HeadraceError => new HeadraceError('engine-refused', message)

/** `where` is 'etcd at host:port'. */
export function unreachable(where: string, said: string, isSecure: boolean): Failure {
  const wasReached = !/ECONNREFUSED|ENOTFOUND|EAI_AGAIN|UNREACH|ETIMEDOUT/.test(said)
  const ofTls = isSecure ? 'If it does not use TLS on that port, turn TLS off in the url.' : 'If it expects TLS, add sslmode=require.'
  const remedy = `Start it, or correct its url.${wasReached ? ` ${ofTls}` : ''}`
  return new Failure(
    'unreachable',
    (what) => tlsFailure(where, said) ?? unavailable(`${where} cannot be reached while ${what}: ${clean(said)}. ${remedy}`),
  )
}

export const lost = (where: string): Failure =>
  new Failure('unanswered', (what) => unavailable(`The connection to ${where} was lost while ${what}.`))

export const silent = (where: string, timeoutMs: number): Failure =>
  new Failure(
    'unanswered',
    (what) =>
      new HeadraceError(
        'engine-timeout',
        `${where} did not answer within ${timeoutMs} ms (timeoutMs) while ${what}. Check that a majority of its members are running.`,
      ),
  )

/** The gRPC statuses with which a member reports a transient problem of its own or of its leader. */
const passingStatuses: readonly number[] = [grpcStatus.cancelled, grpcStatus.unknown, grpcStatus.deadlineExceeded, grpcStatus.unavailable]

/** For an error that etcd has answered. By its text where one status has many meanings, or differs between versions. */
export function answered(where: string, status: number, said: string, hasAccount: boolean): Failure {
  const text = clean(said)
  if (/no leader/.test(said))
    return new Failure('no-leader', (what) =>
      unavailable(`${where} has no leader while ${what}. A majority of its members must be running and able to reach each other.`),
    )
  if (/invalid auth token|revision (of auth store|in header) is old|user name is empty/.test(said))
    return hasAccount
      ? new Failure('token-expired', (what) => unavailable(`${where} did not accept its own token while ${what}: ${text}.`))
      : new Failure('denied', (what) => refused(`${where} requires a user while ${what}. Write etcd://user:password@host:port.`))
  if (/authentication is not enabled/.test(said)) return new Failure('auth-disabled', () => refused(`${where} has no users.`))
  if (/authentication failed/.test(said))
    return new Failure('denied', (what) => refused(`${where} refused the user or password while ${what}. Correct them in its url.`))
  if (/permission denied/.test(said))
    return new Failure('denied', (what) =>
      refused(`${where} denied permission for ${what}. The user needs readwrite on the prefix: see docs/engines/etcd.md.`),
    )
  if (/database space exceeded/.test(said))
    return new Failure('full', (what) =>
      refused(`${where} is full while ${what}. Compact and defragment it, and disarm its alarm: see docs/engines/etcd.md.`),
    )
  if (/lease not found/.test(said)) return new Failure('lease-unknown', (what) => unavailable(`${where} has lost a lease while ${what}.`))
  if (passingStatuses.includes(status) || /too many requests|not leader|not capable|for learner/.test(said))
    return new Failure('unanswered', (what) => unavailable(`${where} is not ready for ${what}: ${text}.`))
  return failed(where, `${text} (gRPC status ${status})`)
}

export const failed = (where: string, why: string): Failure =>
  new Failure('failed', (what) => new HeadraceError('engine-failed', `${where} failed while ${what}: ${why.replace(/\.$/, '')}.`))

const clean = (said: string): string => (said.split('\n')[0] ?? '').slice(0, saidCharactersMax).replace(/[.:\s]+$/, '')
