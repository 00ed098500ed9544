/**
 * Stores the high-water marks of `nextId` (`sql/id-reservation.ts`) for one branch.
 *
 * A mark is a row in the table of epochs, whose numbers also only rise. So marks need no table and no
 * privilege of their own. The name of a mark has no slash, so it never equals the name of an epoch.
 *
 * The branch locks the row at its first reservation, and writes the row once, at its end. A rollback to a savepoint
 * keeps the lock on an existing row, but would remove a row that the branch had inserted. So a missing row is inserted
 * outside of the branch.
 *
 * An insert without ids locks the mark too. If the table had no mark at the last look, the insert is sent at once, and
 * the segment's last query checks that there is still none. A mark that is created after this check sees the insert's
 * ids in the table's counter.
 */
import { type Result, rowsOf } from '../../../connections/mysql/results.ts'
import { digestOf } from '../../../std/hash.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { ReadDatabase, Row } from '../../contract.ts'
import type { MethodCall, SqlCall } from '../../sql/method-call.ts'
import { autoIncrementOf, type IdColumn, type IdRequest, type InsertCall, markAfter, withIdsAfter } from '../../sql/id-reservation.ts'
import { splitTableName } from '../../sql/validate-sql-input.ts'
import { definitionQuery, quoted, quotedTable } from '../catalog/table-metadata-cache.ts'
import type { Quote } from '../methods/values.ts'
import type { Layout } from './table-name-layouts.ts'

export interface IdMarksHost {
  readonly layout: Layout
  readonly quote: Quote
  /** Whether each mark existed at the last look. All branches share this map. */
  readonly hasMark: Map<string, boolean>
  /** Runs a statement in autocommit mode, on another connection than the branch's. */
  runOutside(text: string): Promise<unknown>
}

type RunInBranch = (statements: readonly string[]) => Promise<Result[]>

/** Runs a SELECT without FROM, to which the branch adds its check of the marks. */
export const selectAndCheckMarks = (database: ReadDatabase, sql: string): Promise<Row[]> =>
  database.sql(Object.assign([sql], { raw: [sql], isCatalogQuery: true, checksMarks: true }))

export const checksMarks = (call: MethodCall): call is SqlCall & { parts: { checksMarks: true } } =>
  call.method === 'sql' && 'checksMarks' in call.parts

export interface GeneratedIds extends IdColumn {
  isGenerated(id: unknown): boolean
}

/** Returns undefined unless the call is a write of `tables` that leaves an id to AUTO_INCREMENT. */
export function generatedIdsOf(call: MethodCall, sqlMode: ReadonlySet<string>): GeneratedIds | undefined {
  const ids = autoIncrementOf(call)
  if (ids === undefined) return undefined
  const isGenerated = (id: unknown): boolean => (id ?? null) === null || (Number(id) === 0 && !sqlMode.has('NO_AUTO_VALUE_ON_ZERO'))
  return (call as InsertCall).rows.some((row) => isGenerated(row[ids.column])) ? { ...ids, isGenerated } : undefined
}

/**
 * Returns the statement to run after `numbered`, the result of `skipReserved` for the call. Only a generated id sets
 * LAST_INSERT_ID(), which a trigger or the handler's SQL may read. An upsert may have inserted none of its rows.
 */
export function lastInsertIdSql(call: InsertCall, numbered: InsertCall, { table, column, isGenerated }: GeneratedIds): string {
  const supplied = numbered.rows.filter((_, index) => isGenerated(call.rows[index]?.[column])).map((row) => row[column])
  const id = quoted(column)
  return `select last_insert_id(coalesce(min(${id}), last_insert_id())) from ${quotedTable(table.name)} where ${id} between ${supplied[0]} and ${supplied.at(-1)}`
}

export class IdMarks {
  readonly #host: IdMarksHost
  /** The marks that the branch has raised, keyed by the SQL for their name. */
  readonly #raised = new Map<string, bigint>()
  /** The table of each mark that an insert has assumed to be missing since the last check. */
  readonly #assumedMissing = new Map<string, string>()

  constructor(host: IdMarksHost) {
    this.#host = host
  }

  /** Returns the last of the reserved ids. */
  async reserve(request: IdRequest, run: RunInBranch): Promise<bigint> {
    const { epochs, partitionColumn } = this.#host.layout
    const name = this.#nameSql(request)
    let used = await this.#lock(name, request, run)
    if (used.mark === undefined) {
      this.#assumedMissing.delete(name)
      await this.#host.runOutside(
        `insert into ${epochs} (deployment, ${partitionColumn}, epoch) values (${name}, 0, 0) on duplicate key update epoch = epoch`,
      )
      used = await this.#lock(name, request, run)
    }
    const mark = markAfter([used.mark, used.highestId], request.count)
    this.#raised.set(name, mark)
    return mark
  }

  mayExist(ids: IdColumn): boolean {
    return this.#host.hasMark.get(this.#nameSql(ids)) !== false
  }

  assumeMissing(ids: IdColumn): void {
    this.#assumedMissing.set(this.#nameSql(ids), ids.table.name)
  }

  /** Returns the call with ids for its new rows, if AUTO_INCREMENT would give them reserved ids. */
  async skipReserved(call: InsertCall, ids: GeneratedIds, run: RunInBranch): Promise<InsertCall> {
    const used = this.mayExist(ids) ? await this.#lock(this.#nameSql(ids), ids, run) : undefined
    if (used?.mark === undefined) this.assumeMissing(ids)
    else if (used.mark > used.highestId) return withIdsAfter(used.mark, call, ids.column, ids.isGenerated)
    return call
  }

  /** Returns the statement for a call of `selectAndCheckMarks`. */
  checkSql(call: SqlCall): string {
    const columns = [...this.#assumedMissing.keys()].map(
      (name, at) => `, exists (select 1 from ${this.#host.layout.epochs} where ${this.#rowSql(name)}) as m${at}`,
    )
    return [...call.parts, ...columns].join('')
  }

  /** Takes the rows of `checkSql`. Throws 'sql-conflict' if a mark exists that an insert has assumed to be missing. */
  check(rows: Row[]): Row[] {
    const assumed = [...this.#assumedMissing]
    this.#assumedMissing.clear()
    const found = assumed.filter((_, at) => Number(rows[0]?.[`m${at}`]) === 1)
    for (const [name] of found) this.#host.hasMark.set(name, true)
    if (found[0] === undefined) return rows
    const [, table] = found[0]
    throw new HeadraceError('sql-conflict', `The table '${table}' has got its first id from nextId(). Try again.`, { details: { table } })
  }

  /** Locks the mark if it exists. `highestId` is the id after which AUTO_INCREMENT continues. */
  async #lock(name: string, { table, column }: IdColumn, run: RunInBranch): Promise<{ mark: bigint | undefined; highestId: bigint }> {
    const results = await run([
      `select epoch from ${this.#host.layout.epochs} where ${this.#rowSql(name)} for update`,
      `select max(${quoted(column)}) as id from ${quotedTable(table.name)}`,
      definitionQuery(table.name),
    ])
    const [stored, highest, definition] = results.map((result) => rowsOf(result)[0])
    this.#host.hasMark.set(name, stored !== undefined)
    const counter = /^\)[^']*? AUTO_INCREMENT=(\d+)/m.exec(String(definition?.['Create Table']))?.[1] ?? '1'
    return {
      mark: stored === undefined ? undefined : markAfter([this.#raised.get(name), stored['epoch']], 0),
      highestId: markAfter([highest?.['id'], BigInt(counter) - 1n], 0),
    }
  }

  /** Returns the statements that store the raised marks. */
  updates(): string[] {
    return [...this.#raised].map(([name, mark]) => `update ${this.#host.layout.epochs} set epoch = ${mark} where ${this.#rowSql(name)}`)
  }

  #rowSql(name: string): string {
    return `deployment = ${name} and ${this.#host.layout.partitionColumn} = 0`
  }

  /** The name leaves out the user's own database, so that the mark still applies in a copy of that database. */
  #nameSql({ table: { identity }, column }: IdColumn): string {
    const [database, table] = splitTableName(identity)
    const nameOf = (path: string): string => `'next-id:${digestOf(`${path}.${column.toLowerCase()}`)}'`
    return `if(database() = ${this.#host.quote(database ?? '')}, ${nameOf(table)}, ${nameOf(identity)})`
  }
}
