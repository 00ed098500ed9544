/**
 * Defines the reads behind `find` and `count`, other than a plain `find` by equal values. A *selection* is one such read.
 * Selections have the same *shape* if they differ only in their values, in the lengths of their `in` lists, and in their
 * limits. The values of `after` that are null belong to the shape.
 *
 * The database decides how values compare, by each column's type and collation, and where nulls are sorted.
 */
import type { Row } from './contract.ts'
import type { NonNull } from './table-contract.ts'

export type Operator = '=' | '<>' | '<' | '<=' | '>' | '>=' | 'in' | 'is null' | 'is not null'

export interface Condition {
  readonly column: string
  readonly operator: Operator
  /** Any number of values for 'in', none for the tests for null, and otherwise one. */
  readonly values: readonly NonNull[]
}

export interface OrderColumn {
  readonly column: string
  readonly isDescending: boolean
}

export interface Selection {
  /** A row must meet all of them. There may be none, and several for one column. */
  readonly conditions: readonly Condition[]
  /** If not empty, it contains the table's key, so no two rows tie. */
  readonly order: readonly OrderColumn[]
  /** Has a value for each column of `order`. Only the rows that are sorted after it match. */
  readonly after: Row | null
  /** The maximum number of rows to read. A count ignores it. */
  readonly limit: number
}
