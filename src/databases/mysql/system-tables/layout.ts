/**
 * The two layouts of Headrace's tables in MySQL and MariaDB, both of version 1.
 * They hold the same, under other names.
 *
 * A database keeps the layout that it was made with. ALTER TABLE would wait for
 * every prepared branch, and recovery needs the markers to end those.
 */
import type { BranchEnd } from '../../participant-contract.ts'
import { placeText, tableIn } from './location.ts'

export interface Layout {
  /** The tables as statements name them: with their database, unless it is the user's (`location.ts`). */
  readonly branches: string
  readonly decisions: string
  readonly epochs: string
  readonly meta: string
  /** The column of `epochs` with the number of the partition. */
  readonly part: string
  /** The column of a marker that tells how its branch ended, and what stands in it. */
  readonly end: string
  readonly ends: Readonly<Record<BranchEnd, string>>
}

export interface Layouts {
  readonly current: Layout
  readonly first: Layout
}

export function layoutsIn(place: string | null): Layouts {
  const alike = {
    branches: tableIn(place, 'headrace_branch'),
    decisions: tableIn(place, 'headrace_decision'),
    meta: tableIn(place, 'headrace_meta'),
  }
  return {
    current: {
      ...alike,
      epochs: tableIn(place, 'headrace_epoch'),
      part: 'part',
      end: 'committed',
      ends: { committed: 'true', aborted: 'false' },
    },
    first: {
      ...alike,
      epochs: tableIn(place, 'headrace_partition'),
      part: '`partition`',
      end: 'ending',
      ends: { committed: "'committed'", aborted: "'aborted'" },
    },
  }
}

/** The names of its tables, without their database. */
export const tablesOf = ({ branches, decisions, epochs, meta }: Layout): string[] =>
  [branches, decisions, epochs, meta].map((table) => table.slice(table.lastIndexOf('.') + 1))

/** A column of a select, for `layoutOf`. */
export const layoutColumn = (place: string | null): string => `(select count(*) from information_schema.columns
  where table_schema = ${placeText(place)} and table_name = 'headrace_branch' and column_name = 'ending') as is_first`

export const layoutOf = (row: Readonly<Record<string, unknown>> | undefined, { current, first }: Layouts): Layout =>
  Number(row?.['is_first']) > 0 ? first : current
