/**
 * A rule is a promise of the product, as callers and the database see it. Each has
 * a file of this folder, with its name, and a fault in planted.ts that breaks it.
 */
import type { Commit } from '../postgres/server.ts'

/** A command that adds one to the counter of its key. */
export interface Command {
  readonly id: string
  readonly caller: string
  readonly key: string
}

/** A query for the counter of a key, or for the sum of all. */
export interface Read {
  readonly node: string
  readonly key: string | null
}

/** An event, as a program hears it: the command counted its key up to `n`. */
export interface ReceivedEvent {
  /** Its id. */
  readonly event: string
  readonly key: string
  readonly command: string
  readonly n: number
  readonly atMs: number
  /** When the last fault before it was over. */
  readonly lastFaultAt: number
}

/** A saga or TCC, and what its services did for it, in order. */
export interface Run {
  readonly id: string
  readonly name: string
  readonly status: string
  readonly effects: readonly { readonly branch: string; readonly operations: readonly string[] }[]
}

/** What the database has in the end: the rows that each command left, and what the counters say. */
export interface FinalState {
  readonly steps: readonly { readonly id: string; readonly key: string; readonly n: number }[]
  readonly counters: ReadonlyMap<string, number>
  /** Whether each command emits an event. */
  readonly emits: boolean
  readonly runs: readonly Run[]
}

/** What a failover of home has undone. */
export interface FailoverLoss {
  /** Commands that were accepted or applied since. */
  readonly ids: ReadonlySet<string>
  /** Those of them that home has still, and applies again. */
  readonly survivingIds: ReadonlySet<string>
  /** As they are now. */
  readonly counters: ReadonlyMap<string, number>
  readonly epoch: number
}

/** Called in the order in which it happens; a rule hears what it needs. */
export interface Rule {
  /** The caller was told 200 or 202, and sends its next command after that. */
  accepted?(command: Command): void
  /** An outcome says what the counter was then. */
  resultReturned?(command: Command, n: number): void
  /** After `accepted` somebody was told that no such command was ever accepted. */
  reportedUnknown?(command: Command, response: string): void
  /** A client said that nothing of the command was written, and sends it no more. */
  refused?(command: Command, code: string): void
  readStarted?(read: Read): void
  readFinished?(read: Read, n: number): void
  eventReceived?(event: ReceivedEvent): void
  /** A request had waited for so long while nothing failed, or waits still. */
  waited?(what: string, faultFreeMs: number): void
  /** A request to a node that works has waited for so long while another one does not. */
  waitedDuringOutage?(what: string, ms: number): void
  committed?(commit: Commit): void
  /** Of these commands nothing is promised any more; what is told of them later is not heard. */
  lost?(lost: FailoverLoss): void
  ended?(final: FinalState): void
}

export type MakeRule = (violated: (what: string) => void) => Rule
