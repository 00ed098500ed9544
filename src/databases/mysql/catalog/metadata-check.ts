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
import { type TableMetadataCache, definitionOf, definitionQuery, type TableMetadata, nullIfInaccessible } from './table-metadata.ts'
import type { Connection, RunOptions } from '../../../connections/mysql/connection.ts'
import { type Result, rowsOf } from '../../../connections/mysql/results.ts'

export interface MetadataCheckOptions {
  readonly name: string
  readonly catalog: TableMetadataCache
  /** Whether several statements may go in one call. */
  readonly multiStatements: boolean
}

export class MetadataCheck {
  readonly #options: MetadataCheckOptions
  readonly #checked = new Set<TableMetadata>()

  constructor(options: MetadataCheckOptions) {
    this.#options = options
  }

  /** The transaction may have let go of tables, and others may have changed them. */
  invalidate(): void {
    this.#checked.clear()
  }

  /** Runs statements on a table, in one call where that is possible. Throws 'sql-conflict' when the table was changed. */
  async send(table: TableMetadata, texts: readonly string[], connection: Connection, options: RunOptions): Promise<Result[]> {
    const isChecked = table.definition === null || this.#checked.has(table)
    const all = isChecked ? texts : [...texts, definitionQuery(table.name)]
    const joinedSql = all.join('; ')
    const calls = this.#options.multiStatements && connection.fits(joinedSql) ? [joinedSql] : all
    const results: Result[] = []
    try {
      for (const text of calls) results.push(...(await connection.run(text, options)))
    } catch (error) {
      // It may have failed by a column, a type or a collation that the table has no more.
      if (!isChecked && HeadraceError.is(error) && error.code === 'sql-failed') {
        const definitionResult = await connection.run(definitionQuery(table.name), options).catch(nullIfInaccessible)
        if (definitionResult !== null) this.#assertUnchanged(table, definitionResult[0])
      }
      throw error
    }
    if (isChecked) return results
    this.#assertUnchanged(table, results.pop())
    this.#checked.add(table)
    return results
  }

  #assertUnchanged(table: TableMetadata, definitionResult: Result | undefined): void {
    if (definitionOf(rowsOf(definitionResult)) === table.definition) return
    const { name, catalog } = this.#options
    catalog.invalidate(table.name)
    throw new HeadraceError('sql-conflict', `The table '${table.name}' of MySQL '${name}' was changed. Try again.`, {
      details: { database: name, table: table.name },
    })
  }
}
