/** The deprecated capability flags of a queue engine. */
import { withOldFields } from '../../std/options/deprecation.ts'

export interface OldCapabilities {
  /** @deprecated Always true. Every engine leases partitions and generates their epochs itself. */
  readonly leases?: boolean
  /** @deprecated Always true. Every engine supports delayed messages. */
  readonly delays?: boolean
  /** @deprecated Always true. Every engine can acknowledge a message while earlier messages are still unfinished. */
  readonly gaps?: boolean
  /** @deprecated Identify messages by their ids, not by their positions. */
  readonly stablePositions?: boolean
}

/** `stablePositions` is copied from `dedupes`, because the same engines have both properties. */
export function withOldCapabilities<Now extends { readonly dedupes: boolean }>(now: Now): Now & OldCapabilities {
  return Object.freeze(withOldFields(now, { leases: true, delays: true, gaps: true, stablePositions: now.dedupes }))
}
