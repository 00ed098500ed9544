/** Describes a statement that a database method sends, and how its result becomes the method's return value. */
import type { Row } from '../../contract.ts'
import type { HeadraceError } from '../../../std/errors/errors.ts'
import { recordStringTypes } from '../../../std/string-columns.ts'
import { assertAllReturned, positionsOf } from '../../sql/returning.ts'
import { stringTypes } from './values.ts'

export interface StatementResult {
  readonly rows: Row[]
  readonly rowCount: number | null
  readonly fields?: readonly { readonly name: string; readonly dataTypeID: number }[]
}

export interface Statement {
  readonly text: string
  readonly values: readonly (string | Buffer | null)[]
  /**
   * Additional parameter lists, for a call whose rows cannot share one statement (`repeated-keys.ts`). The statement
   * runs once with each list, in order, and finally with `values`.
   */
  readonly earlierValues?: readonly Statement['values'][]
  /** True if the statement is correct only while the table's cached constraints and generated columns are current. */
  readonly needsChecksum?: boolean
  /** True if the statement is correct only while the table's cached primary key is current. */
  readonly needsPrimaryKey?: boolean
  /** See `PipelineStatement`. */
  readonly rows: boolean | 'text'
  readonly inOriginalZone?: boolean | undefined
  read(result: StatementResult): Row[] | number
  /** Translates a server error into the error that the database method rejects with. Returns null to keep the server's error. */
  mapError?(error: unknown): HeadraceError | null
  /** Returns true if it has handled the error, which is then not a vote to abort. */
  recover?(error: unknown): boolean
}

export function readRows({ rows, fields = [] }: StatementResult): Row[] {
  recordStringTypes(rows, fields, ({ dataTypeID }) => stringTypes[dataTypeID])
  return rows
}

export const readCount = ({ rowCount }: StatementResult): number => rowCount ?? 0

export const readAllReturned =
  (inputRows: readonly Row[], table: string) =>
  ({ rows }: StatementResult): Row[] => {
    assertAllReturned(rows, positionsOf(inputRows), table)
    return rows
  }
