/**
 * The tables of one transaction, and whether they are still as they are
 * remembered (`catalog.ts`).
 *
 * The first statement on a table asks for its definition, in the same call. It
 * asks behind the statement: that keeps others from changing the table until the
 * transaction ends, so once is enough. When the table is another one by now, the
 * statement was made for the old one, and its transaction must be undone.
 */
import { HeadraceError } from '../../std/errors.ts'
import { type Catalog, definitionOf, definitionQuery, type Table } from './catalog.ts'
import type { Connection, RunOptions } from '../../connections/mysql-connection.ts'
import { type Result, rowsOf } from '../../connections/mysql-results.ts'

export interface CheckedTablesOptions {
  readonly name: string
  readonly catalog: Catalog
  readonly packetBytesMax: number
  /** Whether several statements may go in one call. */
  readonly several: boolean
}

export class CheckedTables {
  readonly #its: CheckedTablesOptions
  readonly #checked = new Set<Table>()

  constructor(its: CheckedTablesOptions) {
    this.#its = its
  }

  /** The transaction may have let go of tables, and others may have changed them. */
  recheck(): void {
    this.#checked.clear()
  }

  /** Runs one statement on a table. Throws 'sql-conflict' when the table was changed. */
  async send(table: Table, text: string, connection: Connection, options: RunOptions): Promise<Result | undefined> {
    const { name, catalog, packetBytesMax, several } = this.#its
    const query = table.definition === null || this.#checked.has(table) ? null : definitionQuery(table.name)
    const whole = query !== null && several ? `${text}; ${query}` : text
    if (Buffer.byteLength(whole) >= packetBytesMax)
      throw new HeadraceError(
        'sql-failed',
        `A row for MySQL '${name}' is larger than its max_allowed_packet of ${packetBytesMax} bytes: raise that, or keep large values elsewhere. In ${JSON.stringify(options.shape)}.`,
      )
    const [result, behind] = await connection.run(whole, options)
    if (query === null) return result
    const seen = several ? behind : (await connection.run(query, { ...options, shape: query }))[0]
    if (definitionOf(rowsOf(seen)) !== table.definition) {
      catalog.forget(table.name)
      throw new HeadraceError('sql-conflict', `The table '${table.name}' of MySQL '${name}' was changed. Try again.`, {
        details: { database: name, table: table.name },
      })
    }
    this.#checked.add(table)
    return result
  }
}
