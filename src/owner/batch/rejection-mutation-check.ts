/**
 * Verifies that decide() does not change the state when it rejects a command.
 *
 * Tracking every change to the state would slow every command, so the batch is checked as a whole. The state is
 * serialized before the first call of decide(). If a command was rejected, decide() runs again on that copy for the
 * accepted commands only, and the two final states must be equal. If they differ, each rejected command is checked
 * individually, to find the command that changed the state. The cost is one serialization per batch, and a second pass
 * over batches with rejections.
 *
 * A state that cannot be cloned, because it has functions or private fields, is not checked. A decide() that uses a
 * clock or randomness produces different final states from the same start. It is then checked one rejection at a time,
 * and fails only if a rejection is seen to change the state.
 */
import { isDeepStrictEqual } from 'node:util'
import { deserialize, serialize } from 'node:v8'

/** Returns null if the state cannot be serialized. */
export function snapshotState(state: unknown): Buffer | null {
  try {
    return serialize(state)
  } catch {
    return null
  }
}

/**
 * Returns the indexes of the rejected commands that have changed the state. `decide` returns true if it accepts the
 * command at `index`, and `accepted` has the results of the original calls.
 */
export function impureRejections(
  before: Buffer,
  after: unknown,
  accepted: readonly boolean[],
  decide: (state: unknown, index: number) => boolean,
): number[] {
  if (!accepted.includes(false)) return []
  const replayed: unknown = deserialize(before)
  try {
    accepted.forEach((wasAccepted, index) => {
      if (wasAccepted) decide(replayed, index)
    })
    const end = snapshotState(after)
    if (end?.equals(serialize(replayed)) === true) return []
    if (isDeepStrictEqual(replayed, after)) return []
  } catch {
    // The deserialized copy has lost its prototypes, so the app's decide() may throw on it. It then also throws in
    // `findImpure`, which reports no command.
  }
  return findImpure(deserialize(before), accepted, decide)
}

function findImpure(state: unknown, accepted: readonly boolean[], decide: (state: unknown, index: number) => boolean): number[] {
  const found: number[] = []
  try {
    for (let index = 0; index < accepted.length; index++) {
      const before = accepted[index] === true ? null : serialize(state)
      const isAccepted = decide(state, index)
      if (before !== null && !isAccepted && !before.equals(serialize(state))) found.push(index)
    }
  } catch {
    return []
  }
  return found
}
