/** The old capabilities of a queue engine. */
import { withOldFields } from '../../std/options/deprecation.ts'

export interface OldCapabilities {
  /** @deprecated Every engine makes its own epochs. */
  readonly leases?: boolean
  /** @deprecated Every engine holds delayed messages. */
  readonly delays?: boolean
  /** @deprecated Every engine acknowledges around what is not done. */
  readonly gaps?: boolean
  /** @deprecated Tell messages apart by their ids. */
  readonly stablePositions?: boolean
}

/** The engines that keep the position of a message are those that know its id. */
export function withOldCapabilities<Now extends { readonly dedupes: boolean }>(now: Now): Now & OldCapabilities {
  return Object.freeze(withOldFields(now, { leases: true, delays: true, gaps: true, stablePositions: now.dedupes }))
}
