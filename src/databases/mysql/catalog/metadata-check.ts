/**
 * Verifies that the tables that a transaction uses still match their cached metadata (`table-metadata-cache.ts`).
 *
 * The first statement on a table is followed by a query for the table's definition, in the same call. The statement
 * locks the table against ALTER TABLE until the transaction ends, so one check per transaction is enough. If the
 * definition has changed, the statement was built for the old table, and the transaction must be rolled back.
 */
import type { Row } from '../../contract.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { type TableMetadataCache, definitionOf, definitionQuery, type TableMetadata, nullIfInaccessible } from './table-metadata-cache.ts'
import type { Connection, RunOptions } from '../../../connections/mysql/connection.ts'
import { type Result, rowsOf } from '../../../connections/mysql/results.ts'

export interface MetadataCheckOptions {
  readonly name: string
  readonly catalog: TableMetadataCache
  readonly multiStatements: boolean
}

/** A query that must follow a call's last statement. That is not known in advance, so each round trip ends with the query. */
export interface TrailingQuery {
  sql(): string
  /** Undefined unless the latest round trip has included the query. */
  result?: Result | undefined
}

export interface SendOptions extends RunOptions {
  readonly trailing?: TrailingQuery | undefined
}

export class MetadataCheck {
  readonly #options: MetadataCheckOptions
  readonly #checked = new Set<TableMetadata>()
  /** The rows that each `definitionQuery` of a check has returned. The table's lock keeps them current. */
  readonly lockedDefinitions = new Map<string, Row[]>()

  constructor(options: MetadataCheckOptions) {
    this.#options = options
  }

  /** Call this when the transaction may have released its table locks, because other sessions may then alter the tables. */
  invalidate(): void {
    this.#checked.clear()
    this.lockedDefinitions.clear()
  }

  isChecked(table: TableMetadata): boolean {
    return table.definition === null || this.#checked.has(table)
  }

  /** Runs statements on a table, in one call if possible. Throws 'sql-conflict' if the table has been altered. */
  async send(table: TableMetadata, texts: readonly string[], connection: Connection, options: SendOptions): Promise<Result[]> {
    const isChecked = this.isChecked(table)
    const { trailing } = options
    if (trailing !== undefined) trailing.result = undefined
    // In the optimizer trace, a read of information_schema looks like a hidden program.
    const isTrailed = trailing !== undefined && connection.state.isTraced === false && options.isTraced !== true
    const all = [...texts, ...(isChecked ? [] : [definitionQuery(table.name)]), ...(isTrailed ? [trailing.sql()] : [])]
    const joinedSql = all.join('; ')
    const calls = this.#options.multiStatements && connection.fits(joinedSql) ? [joinedSql] : all
    const results: Result[] = []
    try {
      for (const text of calls) results.push(...(await connection.run(text, options)))
    } catch (error) {
      // The statement may have failed because it used a column, type or collation that the table no longer has.
      if (!isChecked && HeadraceError.is(error) && error.code === 'sql-failed') {
        const definitionResult = await connection.run(definitionQuery(table.name), options).catch(nullIfInaccessible)
        if (definitionResult !== null) this.#assertUnchanged(table, definitionResult[0])
      }
      throw error
    }
    if (isTrailed) trailing.result = results.pop()
    if (isChecked) return results
    const definition = results.pop()
    this.#assertUnchanged(table, definition)
    this.#checked.add(table)
    this.lockedDefinitions.set(definitionQuery(table.name), rowsOf(definition))
    return results
  }

  #assertUnchanged(table: TableMetadata, definitionResult: Result | undefined): void {
    if (definitionOf(rowsOf(definitionResult)) !== table.definition) this.refuseAltered(table)
  }

  refuseAltered(table: TableMetadata): never {
    const { name, catalog } = this.#options
    catalog.invalidate(table.name)
    throw new HeadraceError('sql-conflict', `The table '${table.name}' of MySQL '${name}' was changed. Try again.`, {
      details: { database: name, table: table.name },
    })
  }
}
