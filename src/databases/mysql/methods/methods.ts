/**
 * The bulk verbs on one connection of MySQL or MariaDB: one statement for a set
 * of rows, or a few when the rows are more than one statement should take.
 */
import type { Row, InternalSelectOptions, SqlValue } from '../../contract.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { InternalInsertOptions, SqlCall, InternalUpsertOptions, MethodCall } from '../../sql/method-calls.ts'
import { positionsOf } from '../../sql/returning.ts'
import { changedColumns, nonKeyColumns, columnsOf, type IdentifierQuoter } from '../../sql/validation.ts'
import { keySignatureOf, quoted, type TableMetadata } from '../catalog/table-metadata.ts'
import { MetadataCheck, type MetadataCheckOptions } from '../catalog/metadata-check.ts'
import type { RunOptions, Connection } from '../../../connections/mysql/connection.ts'
import { errno } from '../../../connections/mysql/errors.ts'
import { type Change, changeShape, changeStatements, type Literals } from './updates.ts'
import { areDistinct, type Column, keyConstant, isLossyFloat, keyLiteral, valueLiteral } from './columns.ts'
import { restoreFloatPrecision, hasLossyFloats, shortestFloat } from './floats.ts'
import { type Assignments, insert, insertIgnoringDuplicates, type StatementSender, type LiteralRows, upsert } from './inserts.ts'
import { insertReturning, readByKey, type ReturningContext } from './returning.ts'
import { statementOf } from './raw-sql.ts'
import { changedRows, matchedRows, type Result, rowsOf } from '../../../connections/mysql/results.ts'
import type { Quote } from './values.ts'

/** Rows, and values of an IN list, that one statement takes. Above 1,000, MariaDB turns a list into a join of its own. */
const rowsPerStatementMax = 900
/** Characters of rows that one statement takes, unless the server takes less. */
const statementCharactersMax = 4 * 1024 ** 2
/** Kept free of the server's longest packet for the words of the statement; a character may take three bytes. */
const headBytesMax = 64 * 1024

export interface DatabaseMethodsOptions extends MetadataCheckOptions {
  readonly names: IdentifierQuoter
  readonly quote: Quote
  readonly mariadb: boolean
  /** Called before a statement that may change something is sent. */
  onWrite(): void
}

/** A column that is selected to tell rows apart, and not handed on. */
const storedKeyColumn = 'headrace_key'

/** On one connection: in one transaction, or for one read. */
export class DatabaseMethods {
  readonly #options: DatabaseMethodsOptions
  readonly #metadataCheck: MetadataCheck

  constructor(options: DatabaseMethodsOptions) {
    this.#options = options
    this.#metadataCheck = new MetadataCheck(options)
  }

  /** Rows for reads, the number of rows changed for writes. */
  async run(call: MethodCall, connection: Connection, options: RunOptions): Promise<Row[] | number> {
    try {
      return await this.#run(call, connection, options)
    } catch (error) {
      // It may have failed by what was known of a table that has changed since.
      const mayBeStaleMetadata = HeadraceError.is(error) && error.code === 'sql-failed' && error.details?.['errno'] !== errno.duplicateKey
      if (mayBeStaleMetadata && call.method !== 'sql') this.#options.catalog.invalidate(call.table)
      throw error
    }
  }

  /** The transaction may have let go of tables, and others may have changed them. */
  invalidateChecks(): void {
    this.#metadataCheck.invalidate()
  }

  async #run(call: MethodCall, connection: Connection, options: RunOptions): Promise<Row[] | number> {
    const execution = new MethodExecution(this.#options, this.#metadataCheck, connection, options)
    switch (call.method) {
      case 'sql':
        return execution.sql(call)
      case 'selectIn':
        return execution.select(
          call.table,
          [call.column],
          call.values.map((value) => [value]),
          call.options,
        )
      case 'selectKeys':
        return execution.select(
          call.table,
          Object.keys(call.rows[0] ?? {}),
          call.rows.map((row) => Object.values(row)),
          call.options,
        )
      case 'insertMany':
        return execution.insertMany(call.table, call.rows, call.options)
      case 'updateMany':
        return execution.change('set', call.table, call.key, call.rows)
      case 'addMany':
        return execution.change('add', call.table, call.key, call.rows)
      case 'upsertMany':
        return execution.upsertMany(call.table, call.key, call.rows, call.options)
      case 'deleteIn':
        return execution.delete(
          call.table,
          [call.column],
          call.values.map((value) => [value]),
        )
      case 'deleteKeys':
        return execution.delete(
          call.table,
          Object.keys(call.rows[0] ?? {}),
          call.rows.map((row) => Object.values(row)),
        )
    }
  }
}

/** One call of a verb. */
class MethodExecution implements StatementSender {
  readonly #options: DatabaseMethodsOptions
  readonly #metadataCheck: MetadataCheck
  readonly #connection: Connection
  readonly #run: RunOptions

  constructor(options: DatabaseMethodsOptions, metadataCheck: MetadataCheck, connection: Connection, run: RunOptions) {
    this.#options = options
    this.#metadataCheck = metadataCheck
    this.#connection = connection
    this.#run = run
  }

  get countsFoundRows(): boolean {
    return this.#connection.foundRows
  }

  async sql({ parts, values }: SqlCall): Promise<Row[]> {
    const statement = statementOf(parts, values, this.#options.name, this.#options.quote, this.#connection.state.sqlMode)
    if (statement.changedTable !== null) await this.#options.catalog.getWritable(statement.changedTable, [], this.#connection, this.#run)
    if (!statement.isPlainRead) this.#options.onWrite()
    const options = { ...this.#run, shape: statement.shape }
    const rows = rowsOf((await this.#connection.run(statement.text, options))[0])
    if (hasLossyFloats(rows) && statement.isRepeatable()) await restoreFloatPrecision(rows, this.#connection, statement.text, options)
    return rows
  }

  /** The rows that have one of the keys in the columns `keyColumns`. */
  async select(
    name: string,
    keyColumns: readonly string[],
    keys: readonly (readonly SqlValue[])[],
    options: InternalSelectOptions,
  ): Promise<Row[]> {
    const { names, catalog } = this.#options
    const wanted = options.columns === undefined ? '*' : names.columns(options.columns)
    const from = `from ${names.table(name)} where (${names.columns(keyColumns)}) in`
    const table = await catalog.get(name, keyColumns, this.#connection, this.#run)
    const columns = keyColumns.map((each) => catalog.columnOf(table, each))
    const literals = this.#keyLiterals(columns, keys)
    const lists = inListsOf(columns, literals)
    // Two lists find the same row when a key of each is one key to the server.
    const mayRepeat = lists.length > 1 && !areDistinct(columns, literals)
    const floats = lossyFloatsOf(table, options.columns)
    // Of two columns of one name, a row has the later.
    const extraColumns = floats.map((float) => `, ${quoted(float)} + 0e0 as ${quoted(float)}`)
    if (mayRepeat) extraColumns.push(`, concat_ws(',', ${columns.map(storedText).join(', ')}) as ${storedKeyColumn}`)
    const rows: Row[] = []
    const foundBy = new Map<SqlValue | undefined, string>()
    const limit = options.limit === undefined ? '' : ` limit ${Math.trunc(options.limit)}`
    for (const list of lists) {
      const text = `select ${wanted}${extraColumns.join('')} ${from} (${list})${limit}${options.lock === true ? ' for update' : ''}`
      const [result] = await this.send(table, [text], `select ${wanted} ${from}`)
      for (const row of rowsOf(result) as Record<string, SqlValue>[]) {
        for (const float of floats) if (typeof row[float] === 'number') row[float] = shortestFloat(row[float])
        if (mayRepeat) {
          const { [storedKeyColumn]: key, ...userColumns } = row
          if (!foundBy.has(key)) foundBy.set(key, list)
          if (foundBy.get(key) === list) rows.push(userColumns)
        } else rows.push(row)
      }
    }
    return rows
  }

  async delete(name: string, keyColumns: readonly string[], keys: readonly (readonly SqlValue[])[]): Promise<number> {
    const { names, catalog } = this.#options
    const head = `delete from ${names.table(name)} where ${keyColumns.length === 1 ? names.columns(keyColumns) : `(${names.columns(keyColumns)})`} in`
    const table = await catalog.getWritable(name, keyColumns, this.#connection, this.#run)
    const columns = keyColumns.map((each) => catalog.columnOf(table, each))
    this.#options.onWrite()
    let changed = 0
    for (const list of inListsOf(columns, this.#keyLiterals(columns, keys)))
      changed += changedRows((await this.send(table, [`${head} (${list})`], head))[0])
    return changed
  }

  async insertMany(name: string, rows: readonly Row[], { onConflict, returning }: InternalInsertOptions): Promise<Row[] | number> {
    const input = await this.#toLiteralRows(name, rows, [], returning)
    const ignoresDuplicates = onConflict === 'ignore'
    this.#options.onWrite()
    if (returning === undefined) return ignoresDuplicates ? insertIgnoringDuplicates(this, input) : insert(this, input)
    return insertReturning(this.#returningContext(input.table, returning), input, positionsOf(rows), ignoresDuplicates)
  }

  async upsertMany(name: string, key: readonly string[], rows: readonly Row[], options: InternalUpsertOptions): Promise<Row[] | number> {
    const { names } = this.#options
    const { add, returning } = options
    const others = nonKeyColumns(key, Object.keys(rows[0] ?? {}), this.#options.name)
    const input = await this.#toLiteralRows(name, rows, [], returning)
    const { table, target } = input
    if (!table.uniqueKeys.includes(keySignatureOf(key)) && table.engine !== null) {
      throw new HeadraceError(
        'sql-failed',
        `The columns ${key.join(', ')} are not a unique key of the table '${name}' of MySQL '${this.#options.name}', so an upsert on these columns would insert every row again.`,
      )
    }
    const changed = changedColumns(key, others, options, (each) => table.primaryKey.includes(each.toLowerCase()))
    const changes: Assignments = (newValueOf) =>
      changed.map((each) => {
        const column = names.column(each)
        return `${column} = ${add?.includes(each) ? `${target}.${column} + ` : ''}${newValueOf(column)}`
      })
    const keyColumns = new Map(key.map((each) => [quoted(each), this.#options.catalog.columnOf(table, each)]))
    this.#options.onWrite()
    if (returning === undefined) return upsert(this, input, keyColumns, changes)

    // A key with a null finds no row, so its row is a new one, and is returned as those of an insert are.
    const partition = (hasNull: boolean): [LiteralRows, number[]] => {
      const positions = positionsOf(rows).filter((position) => key.some((each) => rows[position - 1]?.[each] === null) === hasNull)
      return [{ ...input, rows: positions.map((position) => input.rows[position - 1] as Literals) }, positions]
    }
    const [[keyed, keyedPositions], [keyless, keylessPositions]] = [partition(false), partition(true)]
    const context = this.#returningContext(table, returning)
    await upsert(this, keyed, keyColumns, changes)
    const found = await readByKey(context, keyed, key, keyedPositions)
    return keylessPositions.length === 0 ? found : [...found, ...(await insertReturning(context, keyless, keylessPositions, false))]
  }

  #returningContext(table: TableMetadata, columns: readonly string[]): ReturningContext {
    const { name, mariadb, quote, catalog } = this.#options
    return { name, mariadb, quote, sender: this, wanted: new Map(columns.map((each) => [each, catalog.columnOf(table, each)])) }
  }

  /** Answers, for each row, how many rows of the table it finds, in all. */
  async change(mode: Change['mode'], name: string, keyColumns: readonly string[], inputRows: readonly Row[]): Promise<number> {
    const { catalog, mariadb } = this.#options
    const others = nonKeyColumns(keyColumns, Object.keys(inputRows[0] ?? {}), this.#options.name)
    const distinct = [...new Set(keyColumns)]
    const { table, target, names, rows } = await this.#toLiteralRows(name, inputRows, distinct)
    if (others.length === 0) return 0
    const change: Change = { mode, target, names, mariadb, key: distinct.map((each) => catalog.columnOf(table, each)) }
    this.#options.onWrite()
    let found = 0
    for (const chunk of this.chunks(rows)) {
      const [updated, counted] = await this.send(table, changeStatements(change, chunk), changeShape(change))
      found += this.#countMatches(table, matchedRows(updated), rowsOf(counted)[0])
    }
    return found
  }

  /** The count comes after the update: it sees all rows that were `matched`, and those that others have inserted since. */
  #countMatches(table: TableMetadata, matched: number, count: Row | undefined): number {
    const repeatCount = Number(count?.['again'] ?? 0)
    if (repeatCount === 0) return matched
    const reached = Number(count?.['reached'])
    // Many rows of a view may be one row that is matched.
    if (reached === matched || table.engine === null) return reached + repeatCount
    const { name } = this.#options
    throw new HeadraceError(
      'sql-conflict',
      `A row was inserted into the table '${table.name}' of MySQL '${name}' while its key was being updated. Try again.`,
      {
        details: { database: name, table: table.name },
      },
    )
  }

  /** The table, and the rows as literals. They all have the same columns: those that rows are looked for `keyColumns` come first. */
  async #toLiteralRows(
    name: string,
    rows: readonly Row[],
    keyColumns: readonly string[],
    returning?: readonly string[],
  ): Promise<LiteralRows> {
    const { names, catalog, quote } = this.#options
    const target = names.table(name)
    const all = [...keyColumns, ...columnsOf(rows, name, this.#options.name).filter((each) => !keyColumns.includes(each))]
    const quotedNames = all.map((each) => names.column(each))
    const table = await catalog.getWritable(name, returning === undefined ? all : [...all, ...returning], this.#connection, this.#run)
    const columns = all.map((each) => catalog.columnOf(table, each))
    const literalsOf = (row: Row): Literals =>
      all.map((each, position) => (position < keyColumns.length ? keyLiteral : valueLiteral)(columns[position] as Column, row[each], quote))
    return { table, target, names: quotedNames, rows: rows.map(literalsOf) }
  }

  /** As literals: each spelling once, and none with a null, which is equal to nothing. */
  #keyLiterals(columns: readonly Column[], keys: readonly (readonly SqlValue[])[]): Literals[] {
    const distinct = new Map<string, Literals>()
    for (const key of keys) {
      const literals = columns.map((column, position) => keyLiteral(column, key[position], this.#options.quote))
      // One that the column cannot hold stays: the column may have changed, and only a statement finds that out.
      if (!key.includes(null)) distinct.set(literals.join(), literals)
    }
    return [...distinct.values()]
  }

  chunks(rows: readonly Literals[]): Literals[][] {
    const charactersMax = Math.min(statementCharactersMax, Math.floor((this.#connection.state.packetBytesMax - headBytesMax) / 3))
    const chunks: Literals[][] = []
    let chunk: Literals[] = []
    let characters = 0
    for (const row of rows) {
      const length = row.reduce((sum, value) => sum + value.length + 2, 4)
      if (chunk.length > 0 && (chunk.length >= rowsPerStatementMax || characters + length > charactersMax)) {
        chunks.push(chunk)
        chunk = []
        characters = 0
      }
      chunk.push(row)
      characters += length
    }
    if (chunk.length > 0) chunks.push(chunk)
    return chunks
  }

  send(table: TableMetadata, texts: readonly string[], shape: string): Promise<Result[]> {
    return this.#metadataCheck.send(table, texts, this.#connection, { ...this.#run, shape })
  }
}

/** Keys as lists for IN, of which each fits into a statement. */
function inListsOf(columns: readonly Column[], keys: readonly Literals[]): string[] {
  // MySQL finds no time in a list that has a null.
  const possible = keys.filter((key) => !key.includes('null'))
  const texts = (possible.length > 0 ? possible : keys).map((key) => {
    const text = columns.map((column, position) => keyConstant(column, key[position] as string)).join(', ')
    return columns.length > 1 ? `(${text})` : text
  })
  const lists: string[] = []
  for (let at = 0; at < texts.length; at += rowsPerStatementMax) lists.push(texts.slice(at, at + rowsPerStatementMax).join(', '))
  return lists
}

/** Those of the wanted columns that are printed short. Of a double the server prints all digits. */
function lossyFloatsOf({ columns, floatColumns }: TableMetadata, wanted: readonly string[] | undefined): readonly string[] {
  return wanted === undefined ? floatColumns : wanted.filter((name) => isLossyFloat(columns.get(name.toLowerCase())))
}

/** What a row has in a column, as a text that differs for values that differ. */
const storedText = ({ name, kind }: Column): string => `hex(cast(${quoted(name)}${kind === 'float' ? ' + 0e0' : ''} as binary))`
