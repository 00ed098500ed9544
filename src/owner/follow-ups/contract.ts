/** What a batch needs from the owner's follow-ups. */
import type { Entry } from '../../home/contract.ts'
import type { FollowUpChanges } from '../../home/follow-up-contract.ts'
import type { Command } from '../command-state.ts'
import type { Sends } from './send.ts'

export interface BatchEffects {
  /** What the accepted commands send and cancel, in the order in which the commands ran. */
  readonly sends: Iterable<Sends>
  readonly finished: readonly Entry[]
  readonly parked: readonly Entry[]
  readonly dead: readonly Entry[]
}

export interface PreparedChanges {
  readonly changes: FollowUpChanges
  /** Must be called right after the commit. */
  committed(): void
}

export interface BatchFollowUps {
  /** The wall clock by which follow-ups become due, in whole milliseconds since 1970. */
  now(): number
  /** Returns true if the command is a follow-up that an earlier commit has cancelled or replaced. */
  isCancelled(command: Command): boolean
  /** Prepares the changes that go with the commit of a batch. It assigns positions, so read the backlog's position afterwards. */
  prepare(effects: BatchEffects): PreparedChanges | null
}
