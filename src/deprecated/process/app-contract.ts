/** The deprecated members of an app object, and their types. `src/deprecated/process/app.ts` implements them. */
import type { AnyCommand } from '../../app/command.ts'
import type { ResolvedOptions } from '../../app/options.ts'
import type { AnyQuery } from '../../app/query.ts'
import type { CacheStats } from '../../components/cache/stats.ts'
import type { HomeCounts } from '../../home/contract.ts'
import type { OutcomeState as LinkOutcomeState, OwnerStatus, Settled } from '../../link/contract.ts'
import type { OldLimits } from '../app/options.ts'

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
  /** @deprecated Home has no partitions. This value is the partition that the key would have in a command queue. */
  readonly partition: number
}

/** @deprecated Use `Enqueued`. */
export interface Receipt extends InPartition {
  readonly id: string
  /** @deprecated Call the `key` function of the command's definition instead. */
  readonly key: string
  /** @deprecated This call is unnecessary, because `enqueue` resolves only after the command is durable. */
  durable(): Promise<void>
  /** The command's stored outcome. Awaiting this property as a promise is deprecated. Call `outcome()` instead. */
  readonly outcome: Promise<Settled>
}

/** @deprecated Use the result type of `app.link.outcome`. */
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
  /** Runs a query, and returns its result as JSON text. */
  ask(query: string, input: unknown, signal?: AbortSignal): Promise<string>
}

export interface OldApp {
  /** @deprecated Use `definition.options`. */
  readonly options: ResolvedOptions & OldLimits
  /** @deprecated Use `submit`, `enqueue` and `query`, or `link`. */
  readonly gateway: Gateway
}
