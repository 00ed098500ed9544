/** The old options of the routes. */
import type { OldOptions } from '../../std/options/deprecation.ts'

export interface OldEdgeOptions {
  /** @deprecated Does nothing: a line of a bulk request waits for room until `bulkMsMax`. */
  readonly bulkRetryMs?: number | undefined
}

export const oldEdgeOptions: OldOptions = { bulkRetryMs: { idle: 'a line of a bulk request waits for capacity until bulkMsMax' } }
