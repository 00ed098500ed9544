/**
 * The termination rules of three-phase commit. They define how participants finish, alone or together, when they
 * receive no more calls from the coordinator.
 *
 * The pre-commit phase ensures that no participant commits while another participant may still be uncertain. The states
 * of the reachable participants therefore determine whether to commit or abort. This holds only if processes fail by
 * stopping and the network does not partition.
 *
 * The two sides of a partitioned network see different states, and may decide differently. In that case three-phase
 * commit is no better than a guess, and TCC with a durable log is the right choice.
 *
 * Based on D. Skeen, "Nonblocking Commit Protocols" (1981).
 */

/**
 * The state of a participant in a three-phase commit.
 * - `unasked`: The participant has not voted, or has voted no.
 * - `waiting`: The participant has voted yes, and does not know the result of the vote.
 * - `pre-committed`: The participant knows that all participants have voted yes.
 */
export type ThreePhaseState = 'unasked' | 'waiting' | 'pre-committed' | 'committed' | 'aborted'

/**
 * Returns whether the reachable participants of a three-phase commit should all commit or all abort, given the state of
 * each of them.
 *
 * ```ts
 * // The coordinator is silent, so the participants compare their states.
 * terminate(['waiting', 'pre-committed']) // 'commit'
 * terminate(['waiting', 'waiting']) // 'abort'
 * ```
 *
 * Before they commit, those in the state 'pre-committed' must pass the pre-commit on to those that are still 'waiting'.
 */
export function terminate(states: readonly ThreePhaseState[]): 'commit' | 'abort' {
  if (states.includes('committed')) return 'commit'
  if (states.includes('aborted') || states.includes('unasked')) return 'abort'
  return states.includes('pre-committed') ? 'commit' : 'abort'
}

/**
 * Returns the action, 'commit' or 'abort', that a participant takes on its own after it has timed out and cannot reach
 * any other process.
 *
 * ```ts
 * onTimeout('waiting') // 'abort'
 * onTimeout('pre-committed') // 'commit'
 * onTimeout('committed') // null
 * ```
 *
 * Returns null if the participant has already committed or aborted. Acting alone is safe only if processes fail by
 * stopping and the network does not partition.
 */
export function onTimeout(state: ThreePhaseState): 'commit' | 'abort' | null {
  if (state === 'committed' || state === 'aborted') return null
  return state === 'pre-committed' ? 'commit' : 'abort'
}
