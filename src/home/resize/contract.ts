/** Defines what a change of the number of partitions needs to know about the app. */
import type { StoredFollowUp } from '../follow-up-contract.ts'
import type { DeclaredLayout } from '../partition-layout.ts'

/** A stored command or follow-up. `key` is absent for a follow-up, whose key is computed when it is due. */
export interface Routable {
  readonly command: string
  readonly tenant: string
  readonly input: string
  readonly key?: string | undefined
}

/** `count` is the new number of partitions, and `rules` are those of the app's file. */
export interface ResizeTarget extends DeclaredLayout {
  /** Returns the new partition of a row, or a sentence that says why the row has none. */
  partitionOf(row: Routable, partitionBy: string | undefined): number | string
  /** Returns the new partition that runs a schedule. */
  partitionOfSchedule(name: string): number
  /**
   * Converts a row of an outgoing lane of the partition `from` to the row that its target stores. Returns null if the
   * target has already stored it. `targetState` is the text that the old target stores as its positions.
   */
  receive(row: StoredFollowUp, from: number, targetState: string | null): StoredFollowUp | null
  /** Returns the text that each new home stores as its positions, given the texts of the old homes. Throws 'resize-refused'. */
  inheritPositions(old: readonly (string | null)[]): string[]
}
