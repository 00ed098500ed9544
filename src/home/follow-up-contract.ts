/**
 * Defines how home stores follow-ups. Home only keeps the rows and finds them by their due time. The owner decides what
 * happens to each follow-up (`owner/follow-ups`).
 *
 * The stored column `lane` divides the rows into ranges of the index, which the owner reads separately.
 */

/** The command or the schedule that sent a follow-up. */
export type FollowUpCause =
  | {
      readonly command: string
      readonly id: string
      readonly position: number
      /** The position of the first command of the flow. Absent if that command is the cause. A stored cause may lack it too. */
      readonly root?: number | undefined
      readonly schedule?: undefined
    }
  | { readonly schedule: string }

/** Returns the position of the first command of a follow-up's flow. A scheduled command has none, because it begins a flow. */
export const rootOf = (cause: FollowUpCause | undefined): number | undefined =>
  cause === undefined || cause.schedule !== undefined ? undefined : (cause.root ?? cause.position)

export interface FollowUpFailure {
  readonly code: string
  readonly message: string
  /** Where `perform` threw, in the form of `originOf`. */
  readonly stack?: string | undefined
}

/** The facts about a follow-up that stay with its command, also in a dead letter. */
export interface FollowUpOrigin {
  /** Identifies the follow-up's row. Numbers come from the same sequence as positions, so they are never reused. */
  readonly number: number
  readonly name?: string | undefined
  readonly cause: FollowUpCause
  /** The time for which the follow-up was sent, in milliseconds since 1970. Without a delay, the time of the send. */
  readonly dueAt: number
  /** The number of consecutive follow-ups without a delay that have led to this one, including itself. */
  readonly links: number
  /** The result of `perform` as JSON text, once the call has succeeded. */
  readonly performed?: string | undefined
  /** The reason why the follow-up becomes a dead letter instead of being applied. */
  readonly failure?: FollowUpFailure | undefined
  /** The last error of a `perform` that has used its attempts. `onPerformFailed` receives it. */
  readonly performError?: (FollowUpFailure & { readonly attempts: number }) | undefined
  /** True if a redrive must park a placeholder, because the dead letter blocks its key (`owner/follow-ups/placeholders.ts`). */
  readonly keepsPlace?: boolean | undefined
}

/** Returns the key of a follow-up that has never passed validation, and so has no key of its own. */
export const substituteKeyOf = ({ number }: Pick<FollowUpOrigin, 'number'>): string => `follow-up ${number}`

/** The calls of `perform` that have not succeeded. */
export interface PerformProgress {
  /** The total duration of the failed calls and of the pauses after them. */
  readonly retriedMs: number
  readonly attempts: number
  /** The number of consecutive calls that were started, and whose end has not been recorded. */
  readonly starts: number
  readonly lastFailure?: FollowUpFailure | undefined
  /** True if a call has ended the process that ran it. The next call gets a process of its own. */
  readonly isSuspect?: boolean | undefined
}

/** The lane of the follow-ups that need no call of `perform`. Each command with `perform` has a lane with its name. */
export const applyLane = ''

/** Returns the lane in which follow-ups wait until another partition has stored them. No command has such a name. */
export const outgoingLane = (partition: number): string => `>${partition}`
export const isOutgoingLane = (lane: string): boolean => lane.startsWith('>')

export interface StoredFollowUp extends FollowUpOrigin {
  readonly lane: string
  /**
   * When the owner next handles the row, in milliseconds since 1970. 0 means immediately, whatever the clock shows.
   *
   * Null if the follow-up has become a waiting command or a dead letter. The row then only shows that the follow-up has
   * not been cancelled.
   */
  readonly due: number | null
  /** The time of the commit that stored the row, in milliseconds since 1970. */
  readonly storedAt?: number | undefined
  readonly command: string
  /** The key at the time of the send or the last call. Operators search for it. The owner uses it only if validation fails. */
  readonly key?: string | undefined
  readonly tenant: string
  /** The id that the handlers receive, without the command name and the tenant. */
  readonly id: string
  readonly caller: string
  readonly input: string
  readonly traceparent?: string | undefined
  readonly progress?: PerformProgress | undefined
  /** Present in an outgoing lane. With the number, it orders the rows for their target (`owner/follow-ups/cross-partition.ts`). */
  readonly term?: number | undefined
}

/** Changes to the stored follow-ups. Home first deletes and then inserts, so a row is updated by doing both. */
export interface FollowUpChanges {
  readonly deleteNumbers: readonly number[]
  readonly deleteNames: readonly string[]
  /** The new rows. After the deletions, no other row may have the same number or name. */
  readonly insert: readonly StoredFollowUp[]
  /** The new state of the app's schedules, as text in a format that the owner defines. */
  readonly schedules?: string | undefined
  /**
   * Replaces the text that `Home.positions` returns, unless the same commit has `BatchRecord.positions`. A partition uses
   * it to record what it has received from the other partitions.
   */
  readonly positions?: string | undefined
  /** If true, home records its current location as the place where `perform` may be called (see `FollowUpSummary.location`). */
  readonly allowsPerform?: boolean | undefined
}

/** A place in the order of a lane, which is by `due` and then by `number`. */
export interface LanePlace {
  readonly due: number
  readonly number: number
}

/** Selects the rows of a lane that come after a place, and whose `due` is at most `until`. */
export interface DuePage {
  readonly lane: string
  readonly after: LanePlace
  readonly until: number
  readonly limit: number
  /** The row with which the page reaches this size, as stored, is the last one on the page. */
  readonly bytesMax: number
  /** True if the page is read for an operator. The batch loop never waits behind such a read. */
  readonly isLookup?: boolean
}

/**
 * Returns true if a page covers only the rows without a delay. Its reader needs no next due time, and the search for
 * that time would pass the index entry of every timer that has fired since the last vacuum.
 */
export const isImmediatePage = ({ after, until }: DuePage): boolean => after.due === 0 && until === 0

export interface DueFollowUps {
  readonly rows: readonly StoredFollowUp[]
  /** True if a limit has ended the page, so that further rows may be due. */
  readonly isFull: boolean
  /** The lane's first due time after `until`, or null if there is none. Always null for a page of `isImmediatePage`. */
  readonly nextDue: number | null
}

/** What a new owner needs to know about the stored follow-ups. */
export interface FollowUpSummary {
  readonly groups: readonly { readonly lane: string; readonly command: string; readonly count: number }[]
  /** The rows whose `due` is null. */
  readonly accepted: readonly { readonly number: number; readonly name: string | undefined }[]
  readonly schedules: string | null
  /** 'copy' if home was restored from a backup, or is not at the location that it has recorded. 'unknown' if it has recorded none. */
  readonly location: 'original' | 'copy' | 'unknown'
}

/** Selects stored follow-ups for an operator, in order of number. */
export interface FollowUpFilter {
  readonly after: number
  readonly limit: number
  readonly name?: string | undefined
  readonly command?: string | undefined
  readonly key?: string | undefined
}

/** No index has the command or the key, so a search for them reads one range of numbers at a time. */
export interface RangeFilter extends FollowUpFilter {
  /** The last number of the range, from `rangeEnd`. */
  readonly until?: number | undefined
}

/** A range ends with the row with which it reaches one of these limits. */
export const rangeRowsMax = 2_000
export const rangeBytesMax = 2 * 1024 ** 2

/**
 * Returns the text that the stored JSON of a row contains exactly if the row has this key. No nested object has a member
 * `key`, and an input cannot imitate one, because it is stored as a string with escaped quotes.
 */
export const keyMemberOf = (key: string | undefined): string | null => (key === undefined ? null : `"key":${JSON.stringify(key)}`)

/** The maximum stored size of the rows on one page for an operator. The row that reaches it is the last one. */
export const listedBytesMax = 4 * 1024 ** 2

export interface FollowUpStore {
  /** Returns the number of rows, without querying the database. */
  count(): number
  /** Scans all rows, so it is meant for startup. */
  summary(): Promise<FollowUpSummary>
  /** Reads due rows. Unlike other reads of home, it is not retried, because the batch loop waits for it. */
  due(page: DuePage): Promise<DueFollowUps>
  /** Counts the rows that `due` would return without a size limit. */
  countDue(page: Omit<DuePage, 'bytesMax'>): Promise<number>
  /** A read for the batch `loop` never waits behind the reads for callers and operators. */
  list(filter: RangeFilter, purpose?: 'loop'): Promise<StoredFollowUp[]>
  /** Returns the last number of the range that begins after this number, or null if no row follows. */
  rangeEnd(after: number): Promise<number | null>
  /** Commits changes outside of a batch. `position` is the highest position that has been assigned so far. */
  change(changes: FollowUpChanges, position: number): Promise<void>
}
