/** The old members of an app, and their types. `src/deprecated/node` serves them. */
import type { AnyCommand } from '../../app/command.ts'
import type { ResolvedOptions } from '../../app/options.ts'
import type { AnyQuery } from '../../app/query.ts'
import type { CacheStats } from '../../cache/stats.ts'
import type { HomeCounts } from '../../home/contract.ts'
import type { OutcomeState as LinkOutcomeState, OwnerStatus, Settled } from '../../link/contract.ts'
import type { OldLimits } from './options.ts'

/** @deprecated Use `HomeCounts`. */
export interface LedgerCounts extends HomeCounts {
  /** @deprecated Use `waiting`. */
  readonly queued: number
  /** @deprecated Use `waitingBytes`. */
  readonly queuedBytes: number
}

/** @deprecated Use `OwnerStatus`. */
export interface AppStatus extends OwnerStatus {
  readonly counts: LedgerCounts
  readonly cache: (Readonly<CacheStats> & Readonly<Record<string, unknown>>) | null
}

export interface InPartition {
  /** @deprecated Home has no partitions. This is the partition of the key in a queue of commands. */
  readonly partition: number
}

/** @deprecated Use `Enqueued`. */
export interface Receipt extends InPartition {
  readonly id: string
  /** @deprecated Call `key` of the command. */
  readonly key: string
  /** @deprecated `enqueue` returns when the command is durable. */
  durable(): Promise<void>
  /** The stored outcome. Deprecated as a promise: call `outcome()`. */
  readonly outcome: Promise<Settled>
}

/** @deprecated Use what `app.link.outcome` returns. */
export type OutcomeState = LinkOutcomeState

/** @deprecated Use `app.link`. */
export interface Gateway {
  readonly commands: ReadonlyMap<string, AnyCommand>
  readonly queries: ReadonlyMap<string, AnyQuery>
  take(
    command: string,
    input: unknown,
    options: { readonly id?: string | undefined; readonly tenant?: string | undefined; readonly signal?: AbortSignal | undefined },
  ): Promise<Receipt>
  outcomeState(command: string, tenant: string, id: string): Promise<OutcomeState>
  waitForOutcome(command: string, tenant: string, id: string, signal: AbortSignal): Promise<OutcomeState>
  /** The answer as JSON text. */
  ask(query: string, input: unknown, signal?: AbortSignal): Promise<string>
}

export interface OldApp {
  /** @deprecated Use `definition.options`. */
  readonly options: ResolvedOptions & OldLimits
  /** @deprecated Use `submit`, `enqueue` and `query`, or `link`. */
  readonly gateway: Gateway
}
