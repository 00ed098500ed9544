/**
 * Defines the two layouts of Headrace's tables in MySQL and MariaDB. Both layouts are version 1 and store the same
 * data, but some table and column names differ.
 *
 * A database keeps the layout that it was created with. ALTER TABLE would wait for every prepared branch, while
 * recovery needs the marker table to finish those branches.
 */
import type { BranchEnd } from '../../participant-contract.ts'
import { databaseNameSql, qualifyTable } from './location.ts'

export interface Layout {
  /** The table names are qualified with their database, unless they are in the user's database (`location.ts`). */
  readonly branches: string
  readonly decisions: string
  readonly epochs: string
  readonly meta: string
  /** The column of the `epochs` table that contains the partition number. */
  readonly partitionColumn: string
  /** The column of a marker row that records how its branch ended. `endValues` contains the SQL literals for that column. */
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

/** Returns the names without the database qualifier. */
export const tableNamesOf = ({ branches, decisions, epochs, meta }: Layout): string[] =>
  [branches, decisions, epochs, meta].map((table) => table.slice(table.lastIndexOf('.') + 1))

/** A select-list expression that detects the layout. `layoutOf` interprets the result. */
export const layoutColumn = (systemDatabase: string | null): string => `(select count(*) from information_schema.columns
  where table_schema = ${databaseNameSql(systemDatabase)} and table_name = 'headrace_branch' and column_name = 'ending') as is_first`

export const layoutOf = (row: Readonly<Record<string, unknown>> | undefined, { current, first }: Layouts): Layout =>
  Number(row?.['is_first']) > 0 ? first : current
