/** The errors that a caller receives when a lock cannot be acquired. */
import { HeadraceError } from '../../std/errors/errors.ts'
import { fieldOf } from '../../std/errors/thrown-values.ts'
import type { LockAnswer, LockRequest } from './contract.ts'

export function refusalError(request: LockRequest, result: Exclude<LockAnswer, { state: 'granted' | 'queued' }>): HeadraceError {
  if (result.state === 'limit-differs') return limitMismatchError(request, result.limit)
  if (result.state === 'refused') return lockTimeoutError(request)
  return new HeadraceError('lock-queue-full', `The queue of the lock ${JSON.stringify(request.key)} is full.`)
}

export function lockTimeoutError(request: LockRequest): HeadraceError {
  return new HeadraceError('lock-timeout', `The lock ${JSON.stringify(request.key)} was not free within ${request.waitMs} ms (waitMs).`, {
    details: { key: request.key, waitMs: request.waitMs },
  })
}

export function limitMismatchError(request: LockRequest, limit: number): HeadraceError {
  return new HeadraceError(
    'lock-limit-differs',
    `The lock ${JSON.stringify(request.key)} is in use with the limit ${limit}, not ${request.limit}. Use one limit for a semaphore everywhere, and a different key for each lock.`,
    {
      details: { key: request.key, limit },
    },
  )
}

const refusedCodes: ReadonlySet<unknown> = new Set(['engine-refused', 'engine-failed', 'sql-busy'])

/** Returns true if the engine responded to a call with an error. After any other failure, the engine may still execute the call. */
export const wasRefused = (error: unknown): boolean => refusedCodes.has(fieldOf(error, 'code'))
