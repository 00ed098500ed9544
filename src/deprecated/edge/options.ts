/** The deprecated options of the HTTP routes. */
import type { OldOptions } from '../../std/options/deprecation.ts'

export interface OldEdgeOptions {
  /** @deprecated This option has no effect. Each line of a bulk request waits for capacity until `bulkMsMax` has passed. */
  readonly bulkRetryMs?: number | undefined
}

export const oldEdgeOptions: OldOptions = { bulkRetryMs: { idle: 'a line of a bulk request waits for capacity until bulkMsMax' } }
