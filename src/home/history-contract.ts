/**
 * Defines how operators search home's commands, newest first. No index exists for these searches. Each call therefore
 * examines a bounded part of a table, and returns the place at which the next call continues.
 */

/** An outcome must match every given member exactly. The texts must be visible ASCII. */
export interface OutcomeFilter {
  readonly command?: string | undefined
  readonly tenant?: string | undefined
  /** The id that the caller sent. */
  readonly id?: string | undefined
  readonly status?: OutcomeSummary['status'] | undefined
}

export interface OutcomeSearch extends OutcomeFilter {
  /** The `older` of the previous page. */
  readonly before?: string | undefined
  readonly limit: number
}

/** An outcome without its document, which may be large. */
export interface OutcomeSummary {
  /** The scoped id. */
  readonly id: string
  readonly status: 'committed' | 'rejected' | 'failed'
  readonly position: number
  readonly at: number
  /** The code of a rejection or a failure. */
  readonly code: string | null
}

export interface SearchPage<Item, Place> {
  readonly found: readonly Item[]
  /** The number of items that the call has examined. */
  readonly scanned: number
  /** The place at which the search continues. Null if nothing older is stored. */
  readonly older: Place | null
}

/** Selects the commands before a position. */
export interface EntrySearch {
  readonly before: number
  readonly key?: string | undefined
}

/** The maximum number of rows that one search for waiting commands or dead letters examines. */
export const entriesScannedMax = 1_000
/** The row with which a page of waiting commands or dead letters reaches this stored size is the last one. */
export const entriesBytesMax = 128 * 1024
