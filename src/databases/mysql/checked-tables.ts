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

  /** Runs statements on a table, in one call where that is possible. Throws 'sql-conflict' when the table was changed. */
  async send(table: Table, texts: readonly string[], connection: Connection, options: RunOptions): Promise<Result[]> {
    const { name, catalog, packetBytesMax, several } = this.#its
    const isChecked = table.definition === null || this.#checked.has(table)
    const all = isChecked ? texts : [...texts, definitionQuery(table.name)]
    const fits = (text: string): boolean => Buffer.byteLength(text) < packetBytesMax
    const whole = all.join('; ')
    const results: Result[] = []
    if (several && fits(whole)) results.push(...(await connection.run(whole, options)))
    else if (all.every(fits)) for (const text of all) results.push(...(await connection.run(text, options)))
    else
      throw new HeadraceError(
        'sql-failed',
        `A row for MySQL '${name}' is larger than its max_allowed_packet of ${packetBytesMax} bytes: raise that, or keep large values elsewhere. In ${JSON.stringify(options.shape)}.`,
      )
    if (isChecked) return results
    if (definitionOf(rowsOf(results.pop())) !== table.definition) {
      catalog.forget(table.name)
      throw new HeadraceError('sql-conflict', `The table '${table.name}' of MySQL '${name}' was changed. Try again.`, {
        details: { database: name, table: table.name },
      })
    }
    this.#checked.add(table)
    return results
  }
}
