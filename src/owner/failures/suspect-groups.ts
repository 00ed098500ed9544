/**
 * Finds the command that crashes the owner's process. A *crash* is any end of the process during a batch: an exit, a
 * hang, or a kill from outside. *Suspects* are the commands of such a batch. They are parked in home.
 *
 *   first kill       A process that was killed, or ended for an unknown reason, leaves no suspects. Its commands run
 *                    as usual, and become suspects only if they crash the next owner too.
 *   groups           Suspects run in order, in groups. Home records the size of a group before the group runs. After
 *                    a crash, the next owner halves that size.
 *   alone            Only a group of one loses an attempt, and so becomes a dead letter (retry-policy.ts).
 *   groups grow      When as many suspects have outcomes as the crashed batch had, the halving is undone. Retries do not
 *                    count, because they could keep the crashing command in a group forever.
 *
 * Messages that are not stored in home arrive as suspects when they are resent (process/owner-heartbeats.ts).
 */
import type { Limits } from '../../app/options.ts'
import type { Entry, Home } from '../../home/contract.ts'
import type { PreviousOwner } from '../../link/contract.ts'
import type { Command } from '../command-state.ts'

/**
 * A crash halves the groups three times. A group costs two commits, but a crash stops all keys for a restart. Among 512
 * suspects, single halvings would add eight crashes, and these add two.
 */
const groupsPerCrash = 2 ** 3

/** `suspectCount` includes the suspects that are not stored in home. */
export type PreviousCrash = PreviousOwner & { readonly suspectCount?: number }

export class SuspectGroups {
  #sizeMax: number
  /** The number of suspects that got their outcomes in groups of the current size. */
  #finished = 0

  /** `crashedSize` is the number of commands in the batch that crashed the previous owner, if any batch did. */
  constructor(crashedSize = Number.POSITIVE_INFINITY) {
    this.#sizeMax = Math.ceil(crashedSize / groupsPerCrash)
  }

  /**
   * Selects one batch from parked commands. Suspects run only when no other command can be selected, and the later
   * commands of a suspect's key wait. `mustWait` tells whether a command before this position has not run yet.
   */
  take(entries: readonly Entry[], mustWait: (position: number) => boolean): readonly Entry[] {
    const others = leadingPerKey(entries, false)
    if (others.length > 0) return others
    const group = leadingPerKey(entries, true).slice(0, this.#sizeMax)
    const last = group.at(-1)
    return last === undefined || mustWait(last.position) ? [] : group
  }

  recordOutcome(): void {
    this.#finished += 1
    if (this.#finished < this.#sizeMax * groupsPerCrash) return
    this.#sizeMax *= groupsPerCrash
    this.#finished = 0
  }
}

/** Returns the first entries of each key, for as long as their field `suspect` has the given value. */
function leadingPerKey(entries: readonly Entry[], suspect: boolean): Entry[] {
  const endedKeys = new Set<string>()
  return entries.filter((entry) => {
    if (entry.suspect !== suspect) endedKeys.add(entry.key)
    return !endedKeys.has(entry.key)
  })
}

/** Marks the stored suspects that the previous owner has left. Call it before the backlog is read from home. */
export async function openSuspects(
  home: Home,
  previous: PreviousCrash | null,
  { batchCommandsMax, batchBytesMax }: Pick<Limits, 'batchCommandsMax' | 'batchBytesMax'>,
): Promise<SuspectGroups> {
  const { lastAttempted } = home
  const recordedSize = lastAttempted === null ? home.lastBatchSize : 1
  if (lastAttempted !== null && previous?.killed === true) await home.recordKill(lastAttempted.position)
  if (home.interrupted) {
    // Without a report from the supervisor, assume the first batch: it is the one that crashes again after a restart.
    const known = previous?.suspects ?? null
    const batch = known ?? (await home.read({ after: 0, limit: batchCommandsMax, bytesMax: batchBytesMax })).map(({ position }) => position)
    const isFirstKill = known === null && recordedSize === null
    if (batch.length > 0) await (isFirstKill ? home.suspect([], batch.length) : home.suspect(batch))
  }
  return new SuspectGroups(recordedSize ?? (previous?.suspectCount || undefined))
}

/**
 * Records in home what the next owner needs to know if this batch of parked commands crashes the process. Any parked
 * command that a crashed owner has left may have been running, so a second crash makes it a suspect.
 */
export async function recordAttempt(home: Home, commands: readonly Command[]): Promise<void> {
  const first = commands[0]?.entry
  if (first === undefined) return
  if (first.suspect && commands.length === 1) return home.recordAttempt(first.position)
  if (first.suspect) return home.suspect([], commands.length)
  if (!home.interrupted || first.position >= home.firstPosition) return
  const positions = commands.map(({ entry }) => entry.position)
  await home.suspect(positions, positions.length)
}
