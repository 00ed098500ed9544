/** The things that wait for an operator, in one form for all subjects. Times are in milliseconds since 1970. */

/** The kinds of item that belong to the queues, orchestrators and coordinators that are open in a process. */
export type ComponentKind = 'dead-message' | 'transaction' | 'saga'
export type AttentionKind = 'dead-letter' | 'blocked-key' | 'dead-event' | ComponentKind
export type AttentionAction = 'redrive' | 'drop' | 'commit' | 'abort' | 'forget'

export interface AttentionItem {
  /** Identifies the item within its kind, as it was when it was listed. Treat the text as opaque. */
  readonly ref: string
  /** What the item is an instance of: the name of a command, a topic or a saga, or the databases of a transaction. */
  readonly name: string
  /** The item's id as its sender knows it, or the key that is blocked. */
  readonly id: string
  /** The error code, or the state of a transaction. */
  readonly code: string | null
  /** What happened, in the words of the error if there is one. */
  readonly message: string
  /** Where the app's code threw, as in `DeadLetter`. */
  readonly stack?: string | undefined
  /** When it happened. Null if that is not known. */
  readonly at: number | null
  /** Further facts, such as the key and the number of attempts, each with a short label. */
  readonly facts: readonly (readonly [label: string, value: string])[]
  /** The input or the message body as text, cut to 4,000 characters. */
  readonly payload: string | null
  /** The `ref` of the command that the item is about (see `CommandSummary`). */
  readonly commandRef: string | null
  /** The actions that the item allows. Empty if the item resolves itself, or if something else must be repaired. */
  readonly actions: readonly AttentionAction[]
}

export interface AttentionGroup {
  readonly kind: AttentionKind
  /** The number of items. If `isComplete` is false, there may be more. */
  readonly total: number
  readonly isComplete: boolean
  /** The first items, at most as many as were requested. */
  readonly items: readonly AttentionItem[]
  /** One message for each source that could not be read. A group with such a message never counts as healthy. */
  readonly errors: readonly string[]
}

export interface AttentionResult {
  readonly ref: string
  /** 'gone' means that the item no longer exists as it was listed, so nothing was done. */
  readonly end: 'done' | 'gone' | 'failed'
  /** The reason for 'failed', or a remark on an unusual 'done'. */
  readonly message: string | null
}

export interface AttentionRequest {
  readonly kind: AttentionKind
  readonly action: AttentionAction
  readonly refs: readonly string[]
}

/**
 * The items of one place, such as one consumer group of a topic. Several components and processes may report the same
 * place, and it is then listed once.
 */
export interface ComponentGroup extends AttentionGroup {
  readonly kind: ComponentKind
  /** Identifies the place. Every process that has the place open reports the same id. */
  readonly id: string
  /** Of several groups with the same id, the first one with the highest rank is listed. Default: 0. */
  readonly rank?: number
  /** What the doctor says about the items: where they are, and what to do. Null if the owner reports them to the doctor itself. */
  readonly advice: { readonly where: string; readonly remedy: string } | null
}

/** What an open topic, orchestrator or coordinator offers to operators (see `std/attention-sources.ts`). */
export interface AttentionSource {
  readonly kind: ComponentKind
  /** Names the source in an error message, such as "The topic 'mail'". */
  readonly label: string
  /** Reads at most `limit` items. With a limit of 0, only counts them. */
  read(limit: number): Promise<ComponentGroup[]>
  /** Acts on the refs that this source has listed, and returns a result for each of them. Ignores all other refs. */
  act?(action: AttentionAction, refs: readonly string[]): Promise<AttentionResult[]>
}
