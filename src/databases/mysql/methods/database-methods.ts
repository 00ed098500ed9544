/**
 * Implements the bulk database methods, such as `insertMany`, on one MySQL or MariaDB connection. A set of rows is sent
 * as one statement, or as a few statements if it is too large for one.
 */
import type { Row, InternalSelectOptions, SqlValue } from '../../contract.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import {
  isRead,
  type InternalInsertOptions,
  type SqlCall,
  type InternalUpsertOptions,
  type MethodCall,
  type SelectionsCall,
  type TableCall,
} from '../../sql/method-call.ts'
import { ormOptionsFor } from '../../sql/orm-statements.ts'
import { positionsOf } from '../../sql/returning.ts'
import { isCatalogQuery } from '../../sql/table-schema.ts'
import { changedColumns, nonKeyColumns, columnsOf, type IdentifierQuoter, unlockedViewError } from '../../sql/validate-sql-input.ts'
import { keySignatureOf, quoted, quotedTable, type TableMetadata } from '../catalog/table-metadata-cache.ts'
import { MetadataCheck, type MetadataCheckOptions, type SendOptions } from '../catalog/metadata-check.ts'
import { locksRowsOf } from '../catalog/view-locks.ts'
import type { RunOptions, Connection } from '../../../connections/mysql/connection.ts'
import { exemptFromSafeUpdates } from '../../../connections/mysql/safe-updates.ts'
import { errno } from '../../../connections/mysql/errors.ts'
import type { Literals } from './updates.ts'
import { update } from './update-steps.ts'
import { areDistinct, type Column, keyConstant, keyLiteral, valueLiteral } from './columns.ts'
import { restoreFloatPrecision, hasLossyFloats, lossyFloatsOf } from './floats.ts'
import { shortestFloat } from '../../sql/value-types.ts'
import { lockingReadsMax, rowChangedError } from './concurrent-rows.ts'
import { runSelections } from './selections.ts'
import { columnsIn } from '../../sql/selection-clauses.ts'
import { storedKeyText } from './existing-rows.ts'
import { insert, insertIgnoringDuplicates, valuesOf } from './inserts.ts'
import { columnIndexOf, type LiteralRows, type StatementSender } from './statement-sender.ts'
import { type Upsert, upsert } from './upserts.ts'
import { insertReturning, readByKey, type ReturningContext } from './returning.ts'
import { runForOrm } from './orm-statements.ts'
import { forgetNumbers, refuseEarlierNumbers, refuseLastResults } from './last-results.ts'
import { statementOf } from './raw-sql.ts'
import { changedRows, queryAllColumns, type Result, rowsOf } from '../../../connections/mysql/results.ts'
import { variablesOf } from './session-variables.ts'
import { refuseEarlierVariables } from './user-variables.ts'
import type { Quote } from './values.ts'

/** Also limits an IN list, because MariaDB rewrites a list of more than 1,000 values into a join. */
const rowsPerStatementMax = 900
/** The server's packet limit may lower this size. */
const statementCharactersMax = 4 * 1024 ** 2
/** The part of a packet for the text around the rows. The rest is divided by three, because a character may take three bytes. */
const headBytesMax = 64 * 1024

export interface DatabaseMethodsOptions extends MetadataCheckOptions {
  readonly names: IdentifierQuoter
  readonly quote: Quote
  readonly mariadb: boolean
  /** Called before sending a statement that may write. */
  onWrite(): void
  /** Called with SQL that names the tables and views of a call. */
  onUse?(words: string): void
  /** In a query, the user variables that its earlier reads have assigned. */
  readonly earlierVariables?: Set<string> | undefined
}

/** An extra column that detects duplicate rows. It is removed before the rows are returned. */
const storedKeyColumn = 'headrace: key'

const needsResponse = new Error('The call needs a response from the server.')

export const isInterrupted = (error: unknown): boolean =>
  HeadraceError.is(error) && (error.code === 'engine-timeout' || error.code === 'wait-aborted')

/** Runs database methods on one connection, either for one transaction or for a single read. */
export class DatabaseMethods {
  readonly #options: DatabaseMethodsOptions
  readonly #metadataCheck: MetadataCheck

  constructor(options: DatabaseMethodsOptions) {
    this.#options = options
    this.#metadataCheck = new MetadataCheck(options)
  }

  /** Returns the rows of a read, or the count of a write. Calls share user variables if they have the same `scope`. */
  async run(call: MethodCall, connection: Connection, options: SendOptions, scope: object = this): Promise<Row[] | number> {
    const result = await this.#runInScope(call, connection, options, scope)
    await variablesOf(connection).confirmRead(connection, options)
    return result
  }

  async #runInScope(call: MethodCall, connection: Connection, options: RunOptions, scope: object): Promise<Row[] | number> {
    const variables = variablesOf(connection)
    if (variables.lastScope !== scope || variables.needsReset(scope)) await variables.switchTo(scope, connection, options)
    const executionWith = (given: RunOptions) => new MethodExecution(this.#options, this.#metadataCheck, connection, given)
    if (call.method === 'sql') return executionWith(options).sql(call, scope)
    this.#options.onUse?.(quotedTable(call.table))
    const effects = variables.effectsOf(call)
    const isPlainRead = isRead(call) && !effects.mayAssign
    try {
      const result = await this.#run(
        call,
        executionWith(isPlainRead ? options : await variables.enter(effects, scope, connection, options)),
      )
      // The read of a table runs no program, and fails if the table has been replaced by a view.
      if (isPlainRead && !this.#options.catalog.isBaseTable(call.table)) variables.record(effects, scope)
      return result
    } catch (error) {
      if (isPlainRead) variables.record(effects, scope)
      // The statement may have failed because the table was altered and its cached metadata is stale.
      const mayBeStaleMetadata = HeadraceError.is(error) && error.code === 'sql-failed' && error.details?.['errno'] !== errno.duplicateKey
      if (mayBeStaleMetadata) this.#options.catalog.invalidate(call.table)
      throw error
    }
  }

  /** Returns the statements of a write without sending them. Returns null if the call fails, or needs a response from the server. */
  async statementsOf(call: TableCall, connection: Connection, options: RunOptions): Promise<string[] | null> {
    const statements: string[] = []
    const collect: MetadataCheck['send'] = async (table, texts) => {
      if (!this.#metadataCheck.isChecked(table) || /^(select|set|savepoint) /.test(texts[0] ?? '')) throw needsResponse
      statements.push(...texts)
      return []
    }
    try {
      await this.#run(call, new MethodExecution(this.#options, this.#metadataCheck, connection, options, collect))
      return statements
    } catch (error) {
      if (isInterrupted(error)) throw error
      return null
    }
  }

  /** Call this when the transaction may have released its table locks, because other sessions may then alter the tables. */
  invalidateChecks(): void {
    this.#metadataCheck.invalidate()
  }

  async #run(call: TableCall, execution: MethodExecution): Promise<Row[] | number> {
    switch (call.method) {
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
      case 'selectEach':
        return execution.selectEach(call)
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
          call.isBuffered,
        )
      case 'deleteKeys':
        return execution.delete(
          call.table,
          Object.keys(call.rows[0] ?? {}),
          call.rows.map((row) => Object.values(row)),
          call.isBuffered,
        )
    }
  }
}

class MethodExecution implements StatementSender {
  readonly #options: DatabaseMethodsOptions
  readonly #metadataCheck: MetadataCheck
  readonly #connection: Connection
  readonly #run: RunOptions
  readonly #send: MetadataCheck['send']

  constructor(
    options: DatabaseMethodsOptions,
    metadataCheck: MetadataCheck,
    connection: Connection,
    run: RunOptions,
    send = metadataCheck.send.bind(metadataCheck),
  ) {
    this.#options = options
    this.#metadataCheck = metadataCheck
    this.#connection = connection
    this.#run = run
    this.#send = send
  }

  get name(): string {
    return this.#options.name
  }

  get isTraced(): boolean {
    return this.#connection.state.isTraced !== false || this.#run.isTraced === true
  }

  get mariadb(): boolean {
    return this.#options.mariadb
  }

  async sql({ parts, values, orm: anyOrm }: SqlCall, scope: object): Promise<Row[]> {
    const orm = anyOrm === undefined ? undefined : ormOptionsFor('mysql', anyOrm, this.#options.name)
    if (orm?.savepoint !== undefined) {
      await this.#connection.run(parts.join(''), this.#run)
      if (orm.savepoint !== 'rollback') return []
      this.#metadataCheck.invalidate()
      forgetNumbers(scope)
      return []
    }
    const definition = isCatalogQuery(parts) ? this.#metadataCheck.lockedDefinitions.get(parts.join('')) : undefined
    if (definition !== undefined) return definition
    const statement = statementOf(parts, values, this.#options.name, this.#options.quote, this.#connection.state.sqlMode)
    if (statement.changedTable !== null) await this.#options.catalog.getWritable(statement.changedTable, [], this.#connection, this.#run)
    if (!statement.isPlainRead) this.#options.onWrite()
    let options: RunOptions = { ...this.#run, shape: statement.shape }
    const { earlierVariables } = this.#options
    if (earlierVariables !== undefined) refuseEarlierVariables(statement.words, earlierVariables, this.name)
    if (isCatalogQuery(parts)) options = { ...options, isTraced: false }
    else {
      if (this.#connection.state.readOnly) refuseLastResults(statement.words, this.name)
      if (this.mariadb) refuseEarlierNumbers(statement.words, scope, this.name, this.#connection.state.sqlMode)
      this.#options.onUse?.(statement.words)
      options = await variablesOf(this.#connection).enterSql(statement.words, scope, this.#connection, options)
    }
    if (orm !== undefined) {
      await runForOrm(this.#connection, statement, orm, options)
      return []
    }
    const rows = rowsOf((await this.#connection.run(statement.text, { ...options, send: queryAllColumns }))[0])
    if (hasLossyFloats(rows) && statement.isRepeatable()) await restoreFloatPrecision(rows, this.#connection, statement.text, options)
    return rows
  }

  async #refuseUnlockedView(name: string): Promise<void> {
    const options = { ...this.#run, shape: `looking up the view ${name}` }
    const query = async (text: string): Promise<Row[]> => rowsOf((await this.#connection.run(text, options))[0])
    if (!(await locksRowsOf(name, query, this.#options.quote))) throw unlockedViewError(name, this.name)
  }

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
    if (options.lock === true && table.engine === null) await this.#refuseUnlockedView(name)
    const columns = keyColumns.map((each) => catalog.columnOf(table, each))
    const literals = this.#keyLiterals(columns, keys)
    const lists = this.chunks(constantsOf(columns, literals).map((constant) => [constant])).map((chunk) => chunk.join(', '))
    // The same row can match two of the IN lists, if the lists contain different keys that the server treats as equal.
    const mayRepeat = lists.length > 1 && !areDistinct(columns, literals)
    const floats = lossyFloatsOf(table, options.columns)
    // Select each FLOAT again as a double under the same name. The row object gets the later value.
    const doubles = floats.map((float) => `, ${quoted(float)} + 0e0 as ${quoted(float)}`).join('')
    const storedKey = mayRepeat ? `, ${storedKeyText(columns)} as ${quoted(storedKeyColumn)}` : ''
    const rows: Row[] = []
    const foundBy = new Map<SqlValue | undefined, string>()
    const limit = options.limit === undefined ? '' : ` limit ${Math.trunc(options.limit)}`
    // A scan that has waited for a lock continues from its position in the index. It misses a replacement with a lower primary key.
    const isLocking = options.lock === true || options.waitsForWriters === true
    const rowKey = isLocking && options.rowKey !== undefined ? keySignatureOf(options.rowKey) : null
    const mayMissRows = (count: number): boolean =>
      rowKey !== null &&
      rowKey !== keySignatureOf(table.primaryKey) &&
      count !== options.limit &&
      (count < keys.length || rowKey !== keySignatureOf(keyColumns))
    const sharedLock = options.waitsForWriters === true ? ' lock in share mode' : ''
    for (const list of lists) {
      const [source, lock] = [`${storedKey} ${from} (${list})`, options.lock === true ? ' for update' : sharedLock]
      // A view would run a column's function again for the double. A limit makes the server compute the subquery's rows first.
      const text =
        table.engine === null && doubles !== ''
          ? `select *${doubles} from (select ${wanted}${source}${limit || ` limit ${Number.MAX_SAFE_INTEGER}`}${lock}) as found`
          : `select ${wanted}${doubles}${source}${limit}${lock}`
      const read = async (): Promise<Row[]> => rowsOf((await this.send(table, [text], `select ${wanted} ${from}`))[0])
      let found = await read()
      for (let reads = 1; mayMissRows(found.length); reads++) {
        const [counted] = await this.send(table, [`select count(*) as visible ${from} (${list})`], `select count(*) ${from}`)
        if (Number(rowsOf(counted)[0]?.['visible']) <= found.length) break
        if (reads === lockingReadsMax) throw rowChangedError(this.name, name)
        found = await read()
      }
      for (const row of found as Record<string, SqlValue>[]) {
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

  async selectEach(call: SelectionsCall): Promise<Row[]> {
    const { names, catalog } = this.#options
    // Refuse an invalid name before it is looked up.
    names.table(call.table)
    const table = await catalog.get(call.table, columnsIn(call.selections[0]), this.#connection, this.#run)
    if (call.options.lock === true && table.engine === null) await this.#refuseUnlockedView(call.table)
    return runSelections(call, table, this, this.#options)
  }

  /** If `isOrdered` is true, the rows are deleted in the order of the keys, because one row's cascade may free another row. */
  async delete(name: string, keyColumns: readonly string[], keys: readonly (readonly SqlValue[])[], isOrdered = false): Promise<number> {
    const { names, catalog } = this.#options
    const keyIn = `${keyColumns.length === 1 ? names.columns(keyColumns) : `(${names.columns(keyColumns)})`} in`
    const head = `delete from ${names.table(name)} where ${keyIn}`
    const table = await catalog.getWritable(name, keyColumns, this.#connection, this.#run)
    const columns = keyColumns.map((each) => catalog.columnOf(table, each))
    this.#options.onWrite()
    let changed = 0
    const constants = constantsOf(columns, this.#keyLiterals(columns, keys))
    for (const chunk of this.chunks(constants.map((constant) => (isOrdered ? [constant, `${keyIn} (${constant})`] : [constant])))) {
      const order = isOrdered && chunk.length > 1 ? ` order by field(1, ${chunk.map(([, matches]) => matches).join(', ')})` : ''
      changed += changedRows((await this.send(table, [`${head} (${chunk.map(([constant]) => constant).join(', ')})${order}`], head))[0])
    }
    return changed
  }

  async insertMany(name: string, rows: readonly Row[], { onConflict, returning }: InternalInsertOptions): Promise<Row[] | number> {
    const input = withoutGenerated(await this.#toLiteralRows(name, rows, [], returning), [])
    const ignoresDuplicates = onConflict === 'ignore'
    this.#options.onWrite()
    if (returning === undefined) return ignoresDuplicates ? insertIgnoringDuplicates(this, input) : insert(this, input)
    return insertReturning(this.#returningContext(input.table, returning), input, positionsOf(rows), ignoresDuplicates)
  }

  async upsertMany(name: string, key: readonly string[], rows: readonly Row[], options: InternalUpsertOptions): Promise<Row[] | number> {
    const { catalog } = this.#options
    const { add = [], returning } = options
    const others = nonKeyColumns(key, Object.keys(rows[0] ?? {}), this.#options.name)
    const input = withoutGenerated(await this.#toLiteralRows(name, rows, [], returning), [...key, ...add])
    const { table } = input
    if (!table.uniqueKeys.includes(keySignatureOf(key)) && table.engine !== null) {
      throw new HeadraceError(
        'sql-failed',
        `The columns ${key.join(', ')} are not a unique key of the table '${name}' of MySQL '${this.#options.name}', so an upsert on these columns would insert every row again.`,
      )
    }
    const plan: Upsert = {
      key: [...new Set(key)].map((each) => catalog.columnOf(table, each)),
      changed: changedColumns(key, others, options, (each) => table.primaryKey.includes(each.toLowerCase()))
        .filter((each) => columnIndexOf(input, each) >= 0)
        .map((each) => ({ column: catalog.columnOf(table, each), isAdded: add.includes(each) })),
    }
    this.#options.onWrite()
    if (returning === undefined) return upsert(this, input, plan)

    // A key that contains null matches no existing row. Such a row is always new, so it is inserted and read back as in `insertMany`.
    const partition = (hasNull: boolean): [LiteralRows, number[]] => {
      const positions = positionsOf(rows).filter((position) => key.some((each) => rows[position - 1]?.[each] === null) === hasNull)
      return [{ ...input, rows: positions.map((position) => input.rows[position - 1] as Literals) }, positions]
    }
    const [[keyed, keyedPositions], [keyless, keylessPositions]] = [partition(false), partition(true)]
    const context = this.#returningContext(table, returning)
    await upsert(this, keyed, plan)
    const found = await readByKey(context, keyed, key, keyedPositions)
    return keylessPositions.length === 0 ? found : [...found, ...(await insertReturning(context, keyless, keylessPositions, false))]
  }

  #returningContext(table: TableMetadata, columns: readonly string[]): ReturningContext {
    const { quote, catalog } = this.#options
    return { quote, sender: this, wanted: new Map(columns.map((each) => [each, catalog.columnOf(table, each)])) }
  }

  /** Implements `updateMany` and `addMany`. A table row that two input rows match counts twice. */
  async change(mode: 'set' | 'add', name: string, keyColumns: readonly string[], inputRows: readonly Row[]): Promise<number> {
    const { catalog, mariadb } = this.#options
    const others = nonKeyColumns(keyColumns, Object.keys(inputRows[0] ?? {}), this.#options.name)
    const distinct = [...new Set(keyColumns)]
    const given = await this.#toLiteralRows(name, inputRows, distinct)
    if (others.length === 0) return 0
    const writable = mode === 'set' ? withoutGenerated(given, distinct) : given
    // If the call would change only generated columns, let the server refuse it.
    const input = writable.names.length > distinct.length ? writable : given
    const { table, target, names, rows } = input
    const key = distinct.map((each) => catalog.columnOf(table, each))
    const changed = others
      .filter((each) => input === given || columnIndexOf(input, each) >= 0)
      .map((each) => ({ column: catalog.columnOf(table, each), isAdded: mode === 'add' }))
    this.#options.onWrite()
    return update(this, table, { target, names, mariadb, key, changed }, rows)
  }

  /** All rows have the same columns, and the `keyColumns` come first. */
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

  /** Removes duplicates, and keys that contain null, because null matches nothing. */
  #keyLiterals(columns: readonly Column[], keys: readonly (readonly SqlValue[])[]): Literals[] {
    const distinct = new Map<string, Literals>()
    for (const key of keys) {
      const literals = columns.map((column, position) => keyLiteral(column, key[position], this.#options.quote))
      // Include a key even if the cached type cannot hold it. Only running a statement detects that the column was altered.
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
    const connection = this.#connection
    return this.#send(
      table,
      texts.map((text) => exemptFromSafeUpdates(text, connection.state)),
      connection,
      { ...this.#run, shape },
    )
  }

  refuseAltered(table: TableMetadata): never {
    return this.#metadataCheck.refuseAltered(table)
  }
}

function constantsOf(columns: readonly Column[], keys: readonly Literals[]): string[] {
  // Leave out null keys if possible, because MySQL matches no TIME value in a list that contains a null.
  const possible = keys.filter((key) => !key.includes('null'))
  return (possible.length > 0 ? possible : keys).map((key) => {
    const constants = columns.map((column, position) => keyConstant(column, key[position] as string))
    return columns.length > 1 ? valuesOf([constants]) : (constants[0] as string)
  })
}

/** A row that was read contains its generated columns, and the server would refuse to write it back. Those in `kept` remain. */
function withoutGenerated(input: LiteralRows, kept: readonly string[]): LiteralRows {
  const removed = new Set<number>()
  for (const { name, isGenerated } of input.table.columns.values()) if (isGenerated) removed.add(columnIndexOf(input, name))
  if (removed.size === 0) return input
  for (const name of kept) removed.delete(columnIndexOf(input, name))
  const isWritten = (_: string, index: number): boolean => !removed.has(index)
  return { ...input, names: input.names.filter(isWritten), rows: input.rows.map((row) => row.filter(isWritten)) }
}
