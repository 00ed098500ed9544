/**
 * Decides what happens to a command that failed when it ran alone. The command is either retried after a delay or
 * becomes a dead letter. After a dead letter, its key either continues with the next command or is blocked.
 */
import type { Rejected } from '../../app/command.ts'
import type { Limits } from '../../app/options.ts'
import {
  exceedsEngineLimit,
  isOutOfConnections,
  isDeadlock,
  isLockedAtCommit,
  isReadOnlyTransactionError,
  isSnapshotConflict,
  isTemporaryFileError,
  isConnectionRejected,
  readOnlyDatabase,
} from '../../databases/failure-contract.ts'
import type { DeadLetter, Entry, Home, StoredOutcome } from '../../home/contract.ts'
import { backoffMs } from '../../std/async/backoff.ts'
import type { ErrorCode } from '../../std/errors/error-table.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import { failedOutcome } from '../outcome.ts'
import type { Command } from '../command-state.ts'
import { originOf } from './error-origin.ts'

export const retriesDefault = 3
/** How long after its acceptance a command may wait for a node whose app defines that command. */
export const unknownMsMax = 3_600_000
/** After this many external kills of the owner while a command runs alone, that command is considered the cause. */
export const killsMax = 10
const messageMax = 2_000

/** Thrown around a handler to roll back its changes, and to call it again: in this batch, or in a later one. Neither counts as a failure. */
export const runAgain = new Error('The command must run again.')
export const runLater = new Error('The command must run in a later batch.')

/** Errors that recur on every attempt with the same input. */
const permanentCodes: readonly ErrorCode[] = [
  'handler-died',
  'input-invalid',
  'caller-unknown',
  'caller-refused',
  'command-unknown',
  'decide-impure',
  'decide-invalid',
  'result-invalid',
  'follow-up-invalid',
  'follow-up-rejected',
  'send-too-large',
  'cache-key-invalid',
  'statement-refused',
  'table-without-key',
  'table-misused',
  'table-limit',
  'protocol-unavailable',
  'topic-unknown',
  'option-unknown',
  'option-invalid',
  'message-invalid',
  'message-too-large',
]

const transientCodes: readonly ErrorCode[] = [
  'sql-busy',
  'disk-full',
  'sql-conflict',
  'engine-unavailable',
  'prepare-full',
  'decision-log-full',
  'transaction-aborted',
]

const fatalCodes: readonly ErrorCode[] = ['storage-failed', 'fenced', 'epoch-outdated', 'data-corrupt']

/**
 * Returns true for a transient storage error, after which the whole batch is retried. Use this predicate and the
 * following ones only on errors from home and the databases. A handler may throw any error, so its errors must not be
 * classified.
 */
export function isOutage(error: unknown): error is HeadraceError {
  return HeadraceError.is(error) && (transientCodes.includes(error.code) || isConnectionRejected(error))
}

export function isFatal(error: unknown): error is HeadraceError {
  return HeadraceError.is(error) && fatalCodes.includes(error.code)
}

/** Returns true if home was closed during a batch that did not finish in time. */
export function isClosed(error: unknown): boolean {
  return HeadraceError.is(error) && error.code === 'stopping'
}

export function isRowLocked(error: unknown): boolean {
  return HeadraceError.is(error) && error.code === 'row-locked'
}

/** Returns the error or its cause if it reports a conflict with another transaction, and otherwise null. */
export function conflictIn(error: unknown): HeadraceError | null {
  if (!HeadraceError.is(error)) return null
  if (isRowLocked(error) || isLockedAtCommit(error) || isDeadlock(error) || isSnapshotConflict(error)) return error
  return error.code === 'transaction-aborted' ? conflictIn(error.cause) : null
}

/**
 * Returns true if a command can cause this failure on a healthy server. A command can terminate its session, make its
 * transaction read-only, or exhaust locks, memory or temporary files. In contrast, a server that is slow, read-only or
 * unable to grow its tables affects all commands.
 */
export function mayBeCausedByCommand(error: HeadraceError): boolean {
  if (error.code !== 'engine-unavailable') return isTemporaryFileError(error)
  if (isReadOnlyTransactionError(error)) return true
  const { cause } = error
  if (error.details?.['connecting'] === true || isOutOfConnections(error) || readOnlyDatabase(error) !== null) return false
  if (!HeadraceError.is(cause)) return true
  return cause.code === 'transaction-unknown' || mayBeCausedByCommand(cause)
}

/**
 * Returns the name of the database other than home that currently accepts no batches, so that only the commands that
 * use it need to wait. Returns null if the error names no such database.
 */
export function unavailableDatabase(error: HeadraceError, home: Pick<Home, 'servers'>): string | null {
  const unavailable = error.details?.['away']
  if (typeof unavailable === 'string') return unavailable
  const database = isConnectionRejected(error) ? error.details?.['database'] : readOnlyDatabase(error)
  return home.servers?.find(({ name }) => name === database)?.name ?? null
}

export function isStorageError(error: unknown): boolean {
  return isOutage(error) || isFatal(error)
}

export interface RetryDecision {
  readonly command: Command
  /** The command as home stores it until its next attempt. */
  readonly entry: Entry
  /** If true, all later commands of the key wait. */
  readonly blocks: boolean
  /** The time of the key's next attempt. Null if the command has its final outcome. */
  readonly retryAt: number | null
  /** Null if the command will be retried. */
  readonly outcome: StoredOutcome | null
  readonly deadLetter: DeadLetter | null
  /** The error that causes the retry. Undefined if the command has not failed, or has become a dead letter. */
  readonly failure?: Pick<DeadLetter, 'code' | 'message'>
  /** The thrown value. Undefined if the command has not failed. */
  readonly error?: unknown
}

export function decideRetry(command: Command, error: unknown, limits: Pick<Limits, 'retryBaseMs' | 'retryMaxMs'>): RetryDecision {
  const { definition } = command
  const isPermanent = HeadraceError.is(error) && (permanentCodes.includes(error.code) || exceedsEngineLimit(error))
  // Home has already counted the attempts during which the process died.
  const attempts = command.entry.attempts + (isPermanent && error.code === 'handler-died' ? 0 : 1)
  const entry = { ...command.entry, attempts }
  if (!isPermanent && attempts <= (definition?.options.retries ?? retriesDefault) && entry.kills < killsMax) {
    const retryAt = Math.ceil(Date.now() + backoffMs(attempts - 1, limits.retryBaseMs, limits.retryMaxMs))
    return { command, entry, blocks: true, retryAt, outcome: null, deadLetter: null, failure: failureOf(error), error }
  }
  return toDeadLetter(command, entry, error)
}

export function failureOf(error: unknown): { readonly code: ErrorCode; readonly message: string } {
  return { code: HeadraceError.is(error) ? error.code : 'handler-failed', message: errorMessage(error, messageMax) }
}

/** `entry.attempts` must already include the last attempt. */
export function toDeadLetter(command: Command, entry: Entry, error: unknown, mayBlock = true): RetryDecision {
  const { code, message } = failureOf(error)
  const blocks = mayBlock && command.definition?.options.onDeadLetter === 'block'
  const { suspect: _, ...fields } = entry
  const deadLetter = { ...fields, code, message, stack: stackOf(entry, error), diedAt: Date.now(), blocks }
  return { command, entry, blocks, retryAt: null, outcome: failedOutcome(entry, code), deadLetter, error }
}

/** Returns the error with which a rejected follow-up becomes a dead letter, or null if the rejection stands. */
export function unwantedRejectionError({ entry, definition }: Command, { code, detail }: Rejected<string>): HeadraceError | null {
  if (entry.followUp === undefined || definition?.options.onRejected !== 'dead-letter') return null
  return new HeadraceError('follow-up-rejected', `The follow-up was rejected with ${code}${detail === undefined ? '.' : `: ${detail}`}`)
}

function stackOf({ followUp }: Entry, error: unknown): string | undefined {
  if (followUp?.failure !== undefined) return followUp.failure.stack
  const origin = originOf(error) ?? undefined
  // Without a frame of the app, the origin of Headrace's own error would only repeat the message.
  return HeadraceError.is(error) && !origin?.includes('\nat ') ? undefined : origin
}

/**
 * Returns true if this node does not define the command, but a node with a newer version of the app may still apply it.
 * Such a node accepted the command and then left, which can happen because versions are deployed node by node and may
 * be rolled back.
 */
export function isForOtherNodes({ definition, entry }: Command, home: Pick<Home, 'shared'>): boolean {
  return definition === null && home.shared && Date.now() - entry.acceptedAt < unknownMsMax
}

/**
 * Postpones a command that can succeed later without any change, for example when another program releases a row or a
 * node that defines the command takes over. The key waits for a tenth of the time that the command has waited so far.
 * Postponing never counts as a failure of the command.
 */
export function postpone(command: Command, { retryBaseMs, retryMaxMs }: Pick<Limits, 'retryBaseMs' | 'retryMaxMs'>): RetryDecision {
  const waitedMs = Date.now() - command.entry.acceptedAt
  const retryAt = Math.ceil(Date.now() + Math.min(Math.max(waitedMs / 10, retryBaseMs), retryMaxMs))
  return { command, entry: { ...command.entry }, blocks: true, retryAt, outcome: null, deadLetter: null }
}

/** Returns an error if the process died too often while this suspect ran, so that it must not be retried. */
export function crashLimitError({ entry, definition }: Command): HeadraceError | null {
  const { suspect, attempts, kills } = entry
  if (!suspect || (attempts <= (definition?.options.retries ?? retriesDefault) && kills < killsMax)) return null
  return new HeadraceError(
    'handler-died',
    `The owner process died ${attempts + kills} times while command '${entry.command}' ran alone: it hung, exited, or ran out of memory. If the command is only slow, raise its timeoutMs.`,
  )
}
