/** Defines how an engine gives several reads one snapshot of its committed data. `home/query-snapshots.ts` is the only caller. */
import type { Row } from './contract.ts'
import type { MethodCall } from './sql/method-call.ts'

export interface SnapshotSource {
  /** The maximum number of snapshots that may be open at once. Each holds a connection. */
  readonly openMax: number
  /** Takes a connection. The snapshot begins with its first read, and is used for at most `timeoutMs`. */
  open(timeoutMs: number): Promise<Snapshot>
  openScope(): ReadScope
  /** True if scopes read on the connections that snapshots hold. */
  readonly canBlockScopes: boolean
}

/** Runs the reads of one query without a snapshot. See `Participant.openReadScope`. */
export type ReadScope = (call: MethodCall) => Promise<readonly Row[] | number>

/** A read-only transaction. The caller waits for each method before it calls the next. */
export interface Snapshot {
  /**
   * Runs the first call, and the following calls that can share its round trip. Returns one result for each call that
   * ran. An error belongs to the first call. A later read then sees the same snapshot, or fails too.
   */
  read(calls: readonly [MethodCall, ...MethodCall[]]): Promise<readonly (readonly Row[] | number)[]>
  /** The calls so far that may have changed a setting. */
  readonly settings?: readonly MethodCall[]
  /** Ends the transaction and releases the connection. Never rejects. */
  close(): Promise<void>
}

/** Implemented by the participants whose databases support `tables`. */
export interface HasSnapshots {
  readonly snapshots?: SnapshotSource
}
