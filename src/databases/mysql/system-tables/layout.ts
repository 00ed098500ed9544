/**
 * The two layouts of Headrace's tables in MySQL and MariaDB, both of version 1.
 * They hold the same, under other names.
 *
 * A database keeps the layout that it was made with. ALTER TABLE would wait for
 * every prepared branch, and recovery needs the markers to end those.
 */
import type { BranchEnd } from '../../participant-contract.ts'
import { databaseNameSql, qualifyTable } from './location.ts'

export interface Layout {
  /** The tables as statements name them: with their database, unless it is the user's (`location.ts`). */
  readonly branches: string
  readonly decisions: string
  readonly epochs: string
  readonly meta: string
  /** The column of `epochs` with the number of the partition. */
  readonly partitionColumn: string
  /** The column of a marker that tells how its branch ended, and what stands in it. */
  readonly endColumn: string
  readonly endValues: Readonly<Record<BranchEnd, string>>
}

export interface Layouts {
  readonly current: Layout
  readonly first: Layout
}

export function layoutsIn(systemDatabase: string | null): Layouts {
  const common = {
    branches: qualifyTable(systemDatabase, 'headrace_branch'),
    decisions: qualifyTable(systemDatabase, 'headrace_decision'),
    meta: qualifyTable(systemDatabase, 'headrace_meta'),
  }
  return {
    current: {
      ...common,
      epochs: qualifyTable(systemDatabase, 'headrace_epoch'),
      partitionColumn: 'part',
      endColumn: 'committed',
      endValues: { committed: 'true', aborted: 'false' },
    },
    first: {
      ...common,
      epochs: qualifyTable(systemDatabase, 'headrace_partition'),
      partitionColumn: '`partition`',
      endColumn: 'ending',
      endValues: { committed: "'committed'", aborted: "'aborted'" },
    },
  }
}

/** The names of its tables, without their database. */
export const tableNamesOf = ({ branches, decisions, epochs, meta }: Layout): string[] =>
  [branches, decisions, epochs, meta].map((table) => table.slice(table.lastIndexOf('.') + 1))

/** A column of a select, for `layoutOf`. */
export const layoutColumn = (systemDatabase: string | null): string => `(select count(*) from information_schema.columns
  where table_schema = ${databaseNameSql(systemDatabase)} and table_name = 'headrace_branch' and column_name = 'ending') as is_first`

export const layoutOf = (row: Readonly<Record<string, unknown>> | undefined, { current, first }: Layouts): Layout =>
  Number(row?.['is_first']) > 0 ? first : current
