/** The data that an edge and the owner exchange for live queries (see `src/watch`). */

/** Asks for the current result of a key. */
export interface Poll {
  /** The key that an earlier reply has named. If the query now has another key, the poll fails with 'watch-outdated'. */
  readonly key: string
  /** The digest of the result that the edge has, or null if it has none. */
  readonly digest: string | null
  /** If true, the owner replies only when the result has another digest. */
  readonly waits: boolean
}

export interface WatchFields {
  /** Without a poll, the owner only checks the caller and the input, and replies with the key. */
  readonly poll?: Poll | undefined
  /** True for the first check of a watcher. The reply then also has `resultId`, if the current result is loaded. */
  readonly joins?: boolean | undefined
  /** Asks for a ticket with this time of issue, in milliseconds since 1970 (see `watch/ticket.ts`). */
  readonly ticketAt?: number | undefined
  /** True if an agent has already chosen the node that loads the result. Only for partitions that share their tables. */
  readonly isRouted?: true | undefined
}

export interface WatchReply {
  /** All watchers with the same query and key get the same results. */
  readonly key: string
  readonly ticket?: string | undefined
  /** Identifies the current result. Unlike a digest, an id never returns after the result has changed. */
  readonly resultId?: string | undefined
  /** Absent if the request had no poll, or if the edge already has the current result. */
  readonly result?: {
    readonly digest: string
    /** JSON text on one line. */
    readonly body: string
    /** The time since the owner's previous result was invalidated, in milliseconds. */
    readonly ageMs: number
  }
}
