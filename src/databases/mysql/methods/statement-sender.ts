/** Defines what the builders of MySQL's write statements need from the database method call that they work for. */
import type { Result } from '../../../connections/mysql/results.ts'
import { quoted, type TableMetadata } from '../catalog/table-metadata-cache.ts'
import type { Literals } from './updates.ts'

export interface LiteralRows {
  readonly table: TableMetadata
  /** The name of the table, quoted. */
  readonly target: string
  /** The quoted names of the rows' columns. */
  readonly names: readonly string[]
  readonly rows: readonly Literals[]
}

/** Sends the statements of one database method call on its connection. */
export interface StatementSender {
  readonly name: string
  readonly mariadb: boolean
  /** True if the optimizer trace may record the statements. */
  readonly isTraced: boolean
  /** Runs the statements and returns one result for each. Uses a single round trip if the pool allows it. */
  send(table: TableMetadata, texts: readonly string[], shape: string): Promise<Result[]>
  /** Splits the rows into chunks that each fit into one statement. */
  chunks(rows: readonly Literals[]): Literals[][]
  /** Drops the cached metadata of a table that has changed, and throws 'sql-conflict'. */
  refuseAltered(table: TableMetadata): never
}

export const columnIndexOf = ({ names }: LiteralRows, name: string): number =>
  names.findIndex((each) => each.toLowerCase() === quoted(name.toLowerCase()))

export const subsetOf = (input: LiteralRows, indexes: readonly number[]): LiteralRows => ({
  ...input,
  rows: indexes.map((at) => input.rows[at] as Literals),
})
