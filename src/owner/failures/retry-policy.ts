/** What becomes of a command that failed alone: it waits and is tried again, or it is a dead letter, and its key is skipped or blocked. */
import type { Limits } from '../../app/options.ts'
import {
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
import { errorMessage } from '../../std/errors/thrown.ts'
import { failedOutcome } from '../outcome.ts'
import type { Command } from '../command.ts'

export const retriesDefault = 3
/** How long after it was accepted a command may wait for a node whose app knows it, in milliseconds. */
const unknownMsMax = 3_600_000
/** How often the process of a command may be killed from outside while the command runs alone, before the command counts as the cause. */
export const killsMax = 10
/** Longest error message that a dead letter keeps, in characters. */
const messageMax = 2_000

/** Errors that the same input meets again however often it is tried. */
const permanentCodes: readonly ErrorCode[] = [
  'handler-died',
  'input-invalid',
  'caller-unknown',
  'caller-refused',
  'command-unknown',
  'decide-impure',
  'decide-invalid',
  'result-invalid',
  'cache-key-invalid',
  'statement-refused',
  'table-without-key',
  'table-misused',
  'table-limit',
  'protocol-unavailable',
  'topic-unknown',
  'option-unknown',
  'message-invalid',
  'message-too-large',
]

/** Errors of the storage that pass by themselves: the batch is repeated whole. */
const transientCodes: readonly ErrorCode[] = [
  'sql-busy',
  'disk-full',
  'sql-conflict',
  'engine-unavailable',
  'prepare-full',
  'decision-log-full',
  'transaction-aborted',
]

/** Errors after which this owner must not go on. */
const fatalCodes: readonly ErrorCode[] = ['storage-failed', 'fenced', 'epoch-outdated', 'data-corrupt']

/** These ask only about errors of home and of the databases, never about what a handler threw: that may be any error. */
export function isOutage(error: unknown): error is HeadraceError {
  return HeadraceError.is(error) && (transientCodes.includes(error.code) || isConnectionRejected(error))
}

export function isFatal(error: unknown): error is HeadraceError {
  return HeadraceError.is(error) && fatalCodes.includes(error.code)
}

/** Home was closed under a batch that did not end in time. */
export function isClosed(error: unknown): boolean {
  return HeadraceError.is(error) && error.code === 'stopping'
}

/** Another program holds a row. It is asked about errors of home and of the databases alone, like those above. */
export function isRowLocked(error: unknown): boolean {
  return HeadraceError.is(error) && error.code === 'row-locked'
}

/** The error or its cause, when that says that another transaction was in the way; else null. Not for what a handler threw. */
export function conflictIn(error: unknown): HeadraceError | null {
  if (!HeadraceError.is(error)) return null
  if (isRowLocked(error) || isLockedAtCommit(error) || isDeadlock(error) || isSnapshotConflict(error)) return error
  return error.code === 'transaction-aborted' ? conflictIn(error.cause) : null
}

/**
 * Whether a command can bring this failure about on a server that is well: it has
 * ended its session, made its transaction read-only, or needs more locks, memory or temporary files than there are.
 * A server that is slow or read-only, or whose tables cannot grow, is like that for everybody.
 */
export function mayBeCausedByCommand(error: HeadraceError): boolean {
  if (error.code !== 'engine-unavailable') return isTemporaryFileError(error)
  if (isReadOnlyTransactionError(error)) return true
  const { cause } = error
  if (error.details?.['connecting'] === true || isOutOfConnections(error) || readOnlyDatabase(error) !== null) return false
  if (!HeadraceError.is(cause)) return true
  return cause.code === 'transaction-unknown' || mayBeCausedByCommand(cause)
}

/** The database beside home that takes no batch for now, so that only those who use it need wait; else null. */
export function unavailableDatabase(error: HeadraceError, home: Pick<Home, 'shared'>): string | null {
  const unavailable = error.details?.['away']
  if (typeof unavailable === 'string') return unavailable
  // A home that is shared is the only database of its app.
  if (home.shared) return null
  return isConnectionRejected(error) ? String(error.details?.['database']) : readOnlyDatabase(error)
}

export function isStorageError(error: unknown): boolean {
  return isOutage(error) || isFatal(error)
}

export interface RetryDecision {
  readonly command: Command
  /** The command as home keeps it while it waits for its next try. */
  readonly entry: Entry
  /** Whether its key waits, with everything behind it. */
  readonly blocks: boolean
  /** When the key is tried again; null when the command has its outcome. */
  readonly retryAt: number | null
  /** Null while it is tried again. */
  readonly outcome: StoredOutcome | null
  readonly deadLetter: DeadLetter | null
  /** Why it is tried again; undefined when it has not failed, or is a dead letter. */
  readonly failure?: Pick<DeadLetter, 'code' | 'message'>
}

export function decideRetry(command: Command, error: unknown, limits: Pick<Limits, 'retryBaseMs' | 'retryMaxMs'>): RetryDecision {
  const { definition } = command
  const isPermanent = HeadraceError.is(error) && permanentCodes.includes(error.code)
  // Home has counted the tries that ended with their process.
  const attempts = command.entry.attempts + (isPermanent && error.code === 'handler-died' ? 0 : 1)
  const entry = { ...command.entry, attempts }
  if (!isPermanent && attempts <= (definition?.options.retries ?? retriesDefault) && entry.kills < killsMax) {
    const retryAt = Math.ceil(Date.now() + backoffMs(attempts - 1, limits.retryBaseMs, limits.retryMaxMs))
    return { command, entry, blocks: true, retryAt, outcome: null, deadLetter: null, failure: failureOf(error) }
  }
  return toDeadLetter(command, entry, error)
}

function failureOf(error: unknown): { readonly code: ErrorCode; readonly message: string } {
  return { code: HeadraceError.is(error) ? error.code : 'handler-failed', message: errorMessage(error, messageMax) }
}

/** `entry` has its last try counted. */
export function toDeadLetter(command: Command, entry: Entry, error: unknown): RetryDecision {
  const { code, message } = failureOf(error)
  const blocks = command.definition?.options.onDeadLetter === 'block'
  const { suspect: _, ...fields } = entry
  const deadLetter = { ...fields, code, message, diedAt: Date.now(), blocks }
  return { command, entry, blocks, retryAt: null, outcome: failedOutcome(entry, code), deadLetter }
}

/**
 * Whether a node with a newer version of the app may still apply this command. It
 * has accepted it, and left: versions are changed node by node, and may be changed back.
 */
export function isForOtherNodes({ definition, entry }: Command, home: Pick<Home, 'shared'>): boolean {
  return definition === null && home.shared && Date.now() - entry.acceptedAt < unknownMsMax
}

/**
 * A command that needs what it will get without being changed: a row that another
 * program holds, a node that knows it. Its key waits for a tenth of the time that
 * the command has waited so far. That is no failure of the command, however often
 * it happens.
 */
export function postpone(command: Command, { retryBaseMs, retryMaxMs }: Pick<Limits, 'retryBaseMs' | 'retryMaxMs'>): RetryDecision {
  const waitedMs = Date.now() - command.entry.acceptedAt
  const retryAt = Math.ceil(Date.now() + Math.min(Math.max(waitedMs / 10, retryBaseMs), retryMaxMs))
  return { command, entry: { ...command.entry }, blocks: true, retryAt, outcome: null, deadLetter: null }
}

/** Why a suspect is not tried again, or null: its process died with it too often. */
export function crashLimitError({ entry, definition }: Command): HeadraceError | null {
  const { suspect, attempts, kills } = entry
  if (!suspect || (attempts <= (definition?.options.retries ?? retriesDefault) && kills < killsMax)) return null
  return new HeadraceError(
    'handler-died',
    `The owner process died ${attempts + kills} times while command '${entry.command}' ran alone: it hung, exited, or ran out of memory.`,
  )
}
