/**
 * The tables of one transaction, and whether they are still as they are
 * remembered (`table-metadata.ts`).
 *
 * The first statement on a table asks for its definition, in the same call. It
 * asks behind the statement: that keeps others from changing the table until the
 * transaction ends, so once is enough. When the table is another one by now, the
 * statement was made for the old one, and its transaction must be undone.
 */
import { HeadraceError } from '../../../std/errors/errors.ts'
import { type Catalog, definitionOf, definitionQuery, type Table, unseen } from './table-metadata.ts'
import type { Connection, RunOptions } from '../../../connections/mysql/connection.ts'
import { type Result, rowsOf } from '../../../connections/mysql/results.ts'

export interface CheckedTablesOptions {
  readonly name: string
  readonly catalog: Catalog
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
    const isChecked = table.definition === null || this.#checked.has(table)
    const all = isChecked ? texts : [...texts, definitionQuery(table.name)]
    const whole = all.join('; ')
    const calls = this.#its.several && connection.fits(whole) ? [whole] : all
    const results: Result[] = []
    try {
      for (const text of calls) results.push(...(await connection.run(text, options)))
    } catch (error) {
      // It may have failed by a column, a type or a collation that the table has no more.
      if (!isChecked && HeadraceError.is(error) && error.code === 'sql-failed') {
        const seen = await connection.run(definitionQuery(table.name), options).catch(unseen)
        if (seen !== null) this.#compare(table, seen[0])
      }
      throw error
    }
    if (isChecked) return results
    this.#compare(table, results.pop())
    this.#checked.add(table)
    return results
  }

  #compare(table: Table, seen: Result | undefined): void {
    if (definitionOf(rowsOf(seen)) === table.definition) return
    const { name, catalog } = this.#its
    catalog.forget(table.name)
    throw new HeadraceError('sql-conflict', `The table '${table.name}' of MySQL '${name}' was changed. Try again.`, {
      details: { database: name, table: table.name },
    })
  }
}
