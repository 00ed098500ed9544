/**
 * The two layouts of Headrace's tables in MySQL and MariaDB, both of version 1.
 * They hold the same, under other names.
 *
 * A database keeps the layout that it was made with. ALTER TABLE would wait for
 * every prepared branch, and recovery needs the markers to end those.
 */
import type { BranchEnd } from '../participant-contract.ts'

export interface Layout {
  /** The table of epochs, and its column with the number of the partition. */
  readonly epochs: string
  readonly part: string
  /** The column of a marker that tells how its branch ended, and what stands in it. */
  readonly end: string
  readonly ends: Readonly<Record<BranchEnd, string>>
}

export const currentLayout: Layout = {
  epochs: 'headrace_epoch',
  part: 'part',
  end: 'committed',
  ends: { committed: 'true', aborted: 'false' },
}

const firstLayout: Layout = {
  epochs: 'headrace_partition',
  part: '`partition`',
  end: 'ending',
  ends: { committed: "'committed'", aborted: "'aborted'" },
}

/** A column of a select, for `layoutOf`. */
export const layoutColumn = `(select count(*) from information_schema.columns
  where table_schema = database() and table_name = 'headrace_branch' and column_name = 'ending') as is_first`

export const layoutOf = (row: Readonly<Record<string, unknown>> | undefined): Layout =>
  Number(row?.['is_first']) > 0 ? firstLayout : currentLayout
