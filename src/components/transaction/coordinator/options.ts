/** Defines and validates the limits of a coordinator and its transactions. The name of each limit includes its unit. */
import { checkBounds, checkOrder, numberOption as number } from '../../../std/options/bounds.ts'
import type { Optional } from '../../../std/options/optional-members-type.ts'

const hour = 3_600_000

export const coordinatorLimitTable = Object.freeze({
  transactionsMax: number(20, 1, 10_000, 'Concurrent transactions. Each uses at most one connection per database.'),
  waitersMax: number(1_000, 0, 1_000_000, 'Callers queued for their turn. Further callers get the error overloaded.'),
  timeoutMs: number(10_000, 1, 24 * hour, 'Timeout of a transaction up to its decision, including retries.'),
  statementTimeoutMs: number(5_000, 1, hour, 'Timeout of one statement.'),
  retriesMax: number(5, 0, 100, 'How many times a whole transaction is retried after a transient failure.'),
  retryBaseMs: number(10, 1, 60_000, 'First pause before a retry; doubles, with jitter.'),
  retryMaxMs: number(1_000, 1, hour, 'Longest pause before a retry.'),
  settleWaitMs: number(
    2_000,
    0,
    hour,
    'Longest wait to find out the result of a commit whose connection was lost. After that, the caller gets the error transaction-unknown.',
  ),
  phase2WaitMs: number(
    2_000,
    0,
    hour,
    'Longest wait for phase 2 after the decision. After that, the call returns and phase 2 continues in the background.',
  ),
  unfinishedMax: number(
    1_000,
    1,
    1_000_000,
    'Decided transactions whose phase 2 is still running. Further transactions get the error decision-log-full.',
  ),
  finishCallsMax: number(64, 1, 10_000, 'Concurrent phase 2 calls to one database.'),
  finishBaseMs: number(20, 1, 60_000, 'First pause before a phase 2 call is retried; doubles, with jitter.'),
  finishMaxMs: number(1_000, 1, hour, 'Longest pause before a phase 2 call is retried.'),
  forgetEveryMs: number(
    500,
    1,
    hour,
    'Pause between two cleanup rounds, which delete the markers and decisions that are no longer needed.',
  ),
  forgetBatchMax: number(500, 1, 10_000, 'Transactions that one cleanup call deletes.'),
  forgetMax: number(10_000, 1, 10_000_000, 'Finished transactions queued for cleanup. Beyond this limit, the oldest are left to recovery.'),
  recoveryIntervalMs: number(1_000, 1, hour, 'Pause between two recovery passes, with jitter.'),
  graceMs: number(2_000, 0, hour, 'How long a branch of another coordinator is left alone before recovery resolves it.'),
  recoveryCallsMax: number(16, 1, 1_000, 'Transactions that a recovery pass resolves concurrently.'),
  decisionsPageMax: number(
    1_000,
    1,
    100_000,
    'Decisions that a recovery pass reads from one database, not counting the decisions that must be retained.',
  ),
  closeTimeoutMs: number(5_000, 0, hour, 'Longest wait of close() for transactions and phase 2.'),
})

export type CoordinatorLimits = { readonly [K in keyof typeof coordinatorLimitTable]: number }

export function checkLimits(options: Optional<CoordinatorLimits>): CoordinatorLimits {
  const limits = checkBounds(coordinatorLimitTable, options)
  checkOrder(limits, 'retryBaseMs', 'retryMaxMs')
  checkOrder(limits, 'finishBaseMs', 'finishMaxMs')
  return limits
}
