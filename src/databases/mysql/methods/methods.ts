/**
 * The bulk verbs on one connection of MySQL or MariaDB: one statement for a set
 * of rows, or a few when the rows are more than one statement should take.
 */
import type { Row, Selecting, SqlValue } from '../../contract.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Inserting, SqlVerb, Upserting, Verb } from '../../sql/method-calls.ts'
import { placesOf } from '../../sql/returning.ts'
import { changedColumns, columnsBeside, columnsOf, type Names } from '../../sql/validation.ts'
import { keyOf, quoted, type Table } from '../catalog/table-metadata.ts'
import { CheckedTables, type CheckedTablesOptions } from '../catalog/metadata-check.ts'
import type { RunOptions, Connection } from '../../../connections/mysql/connection.ts'
import { errno } from '../../../connections/mysql/errors.ts'
import { type Change, changeShape, changeStatements, type Literals } from './updates.ts'
import { areDistinct, type Column, constant, isPrintedShort, keyFor, valueFor } from './columns.ts'
import { addDigits, lackDigits, shortestFloat } from './floats.ts'
import { type Assignments, insert, insertNew, type Sender, type Shaped, upsert } from './inserts.ts'
import { insertReturning, readByKey, type ReturningContext } from './returning.ts'
import { statementOf } from './raw-sql.ts'
import { changedBy, matchedBy, type Result, rowsOf } from '../../../connections/mysql/results.ts'
import type { Quote } from './values.ts'

/** Rows, and values of an IN list, that one statement takes. Above 1,000, MariaDB turns a list into a join of its own. */
const rowsPerStatementMax = 900
/** Characters of rows that one statement takes, unless the server takes less. */
const statementCharactersMax = 4 * 1024 ** 2
/** Kept free of the server's longest packet for the words of the statement; a character may take three bytes. */
const headBytesMax = 64 * 1024

export interface VerbsOptions extends CheckedTablesOptions {
  readonly names: Names
  readonly quote: Quote
  readonly mariadb: boolean
  /** Called before a statement that may change something is sent. */
  onWrite(): void
}

/** A column that is selected to tell rows apart, and not handed on. */
const storedKey = 'headrace_key'

/** On one connection: in one transaction, or for one read. */
export class Verbs {
  readonly #options: VerbsOptions
  readonly #tables: CheckedTables

  constructor(options: VerbsOptions) {
    this.#options = options
    this.#tables = new CheckedTables(options)
  }

  /** Rows for reads, the number of rows changed for writes. */
  async run(verb: Verb, connection: Connection, options: RunOptions): Promise<Row[] | number> {
    try {
      return await this.#run(verb, connection, options)
    } catch (error) {
      // It may have failed by what was known of a table that has changed since.
      const isOfTable = HeadraceError.is(error) && error.code === 'sql-failed' && error.details?.['errno'] !== errno.duplicateKey
      if (isOfTable && verb.verb !== 'sql') this.#options.catalog.forget(verb.table)
      throw error
    }
  }

  /** The transaction may have let go of tables, and others may have changed them. */
  recheck(): void {
    this.#tables.recheck()
  }

  async #run(verb: Verb, connection: Connection, options: RunOptions): Promise<Row[] | number> {
    const running = new Running(this.#options, this.#tables, connection, options)
    switch (verb.verb) {
      case 'sql':
        return running.sql(verb)
      case 'selectIn':
        return running.select(
          verb.table,
          [verb.column],
          verb.values.map((value) => [value]),
          verb.options,
        )
      case 'selectKeys':
        return running.select(
          verb.table,
          Object.keys(verb.rows[0] ?? {}),
          verb.rows.map((row) => Object.values(row)),
          verb.options,
        )
      case 'insertMany':
        return running.insertMany(verb.table, verb.rows, verb.options)
      case 'updateMany':
        return running.change('set', verb.table, verb.key, verb.rows)
      case 'addMany':
        return running.change('add', verb.table, verb.key, verb.rows)
      case 'upsertMany':
        return running.upsertMany(verb.table, verb.key, verb.rows, verb.options)
      case 'deleteIn':
        return running.delete(
          verb.table,
          [verb.column],
          verb.values.map((value) => [value]),
        )
      case 'deleteKeys':
        return running.delete(
          verb.table,
          Object.keys(verb.rows[0] ?? {}),
          verb.rows.map((row) => Object.values(row)),
        )
    }
  }
}

/** One call of a verb. */
class Running implements Sender {
  readonly #its: VerbsOptions
  readonly #tables: CheckedTables
  readonly #connection: Connection
  readonly #run: RunOptions

  constructor(its: VerbsOptions, tables: CheckedTables, connection: Connection, run: RunOptions) {
    this.#its = its
    this.#tables = tables
    this.#connection = connection
    this.#run = run
  }

  get foundRows(): boolean {
    return this.#connection.foundRows
  }

  async sql({ parts, values }: SqlVerb): Promise<Row[]> {
    const statement = statementOf(parts, values, this.#its.name, this.#its.quote, this.#connection.state.sqlMode)
    if (statement.changes !== null) await this.#its.catalog.writable(statement.changes, [], this.#connection, this.#run)
    if (!statement.plainRead) this.#its.onWrite()
    const options = { ...this.#run, shape: statement.shape }
    const rows = rowsOf((await this.#connection.run(statement.text, options))[0])
    if (lackDigits(rows) && statement.isRepeatable()) await addDigits(rows, this.#connection, statement.text, options)
    return rows
  }

  /** The rows that have one of the keys in the columns `by`. */
  async select(name: string, by: readonly string[], keys: readonly (readonly SqlValue[])[], options: Selecting): Promise<Row[]> {
    const { names, catalog } = this.#its
    const wanted = options.columns === undefined ? '*' : names.columns(options.columns)
    const from = `from ${names.table(name)} where (${names.columns(by)}) in`
    const table = await catalog.get(name, by, this.#connection, this.#run)
    const columns = by.map((each) => catalog.columnOf(table, each))
    const literals = this.#keys(columns, keys)
    const lists = listsOf(columns, literals)
    // Two lists find the same row when a key of each is one key to the server.
    const mayRepeat = lists.length > 1 && !areDistinct(columns, literals)
    const floats = floatsOf(table, options.columns)
    // Of two columns of one name, a row has the later.
    const more = floats.map((float) => `, ${quoted(float)} + 0e0 as ${quoted(float)}`)
    if (mayRepeat) more.push(`, concat_ws(',', ${columns.map(storedText).join(', ')}) as ${storedKey}`)
    const rows: Row[] = []
    const foundBy = new Map<SqlValue | undefined, string>()
    const limit = options.limit === undefined ? '' : ` limit ${Math.trunc(options.limit)}`
    for (const list of lists) {
      const text = `select ${wanted}${more.join('')} ${from} (${list})${limit}${options.lock === true ? ' for update' : ''}`
      const [result] = await this.send(table, [text], `select ${wanted} ${from}`)
      for (const row of rowsOf(result) as Record<string, SqlValue>[]) {
        for (const float of floats) if (typeof row[float] === 'number') row[float] = shortestFloat(row[float])
        if (mayRepeat) {
          const { [storedKey]: key, ...own } = row
          if (!foundBy.has(key)) foundBy.set(key, list)
          if (foundBy.get(key) === list) rows.push(own)
        } else rows.push(row)
      }
    }
    return rows
  }

  async delete(name: string, by: readonly string[], keys: readonly (readonly SqlValue[])[]): Promise<number> {
    const { names, catalog } = this.#its
    const head = `delete from ${names.table(name)} where ${by.length === 1 ? names.columns(by) : `(${names.columns(by)})`} in`
    const table = await catalog.writable(name, by, this.#connection, this.#run)
    const columns = by.map((each) => catalog.columnOf(table, each))
    this.#its.onWrite()
    let changed = 0
    for (const list of listsOf(columns, this.#keys(columns, keys)))
      changed += changedBy((await this.send(table, [`${head} (${list})`], head))[0])
    return changed
  }

  async insertMany(name: string, rows: readonly Row[], { onConflict, returning }: Inserting): Promise<Row[] | number> {
    const shaped = await this.#shape(name, rows, [], returning)
    const ignores = onConflict === 'ignore'
    this.#its.onWrite()
    if (returning === undefined) return ignores ? insertNew(this, shaped) : insert(this, shaped)
    return insertReturning(this.#returning(shaped.table, returning), shaped, placesOf(rows), ignores)
  }

  async upsertMany(name: string, key: readonly string[], rows: readonly Row[], options: Upserting): Promise<Row[] | number> {
    const { names } = this.#its
    const { add, returning } = options
    const others = columnsBeside(key, Object.keys(rows[0] ?? {}), this.#its.name)
    const shaped = await this.#shape(name, rows, [], returning)
    const { table, target } = shaped
    if (!table.uniqueKeys.includes(keyOf(key)) && table.engine !== null) {
      throw new HeadraceError(
        'sql-failed',
        `The columns ${key.join(', ')} are not a unique key of the table '${name}' of MySQL '${this.#its.name}', so an upsert on these columns would insert every row again.`,
      )
    }
    const changed = changedColumns(key, others, options, (each) => table.primary.includes(each.toLowerCase()))
    const changes: Assignments = (given) =>
      changed.map((each) => {
        const column = names.column(each)
        return `${column} = ${add?.includes(each) ? `${target}.${column} + ` : ''}${given(column)}`
      })
    const by = new Map(key.map((each) => [quoted(each), this.#its.catalog.columnOf(table, each)]))
    this.#its.onWrite()
    if (returning === undefined) return upsert(this, shaped, by, changes)

    // A key with a null finds no row, so its row is a new one, and is returned as those of an insert are.
    const part = (hasNull: boolean): [Shaped, number[]] => {
      const places = placesOf(rows).filter((place) => key.some((each) => rows[place - 1]?.[each] === null) === hasNull)
      return [{ ...shaped, rows: places.map((place) => shaped.rows[place - 1] as Literals) }, places]
    }
    const [[keyed, keyedPlaces], [keyless, keylessPlaces]] = [part(false), part(true)]
    const its = this.#returning(table, returning)
    await upsert(this, keyed, by, changes)
    const found = await readByKey(its, keyed, key, keyedPlaces)
    return keylessPlaces.length === 0 ? found : [...found, ...(await insertReturning(its, keyless, keylessPlaces, false))]
  }

  #returning(table: Table, columns: readonly string[]): ReturningContext {
    const { name, mariadb, quote, catalog } = this.#its
    return { name, mariadb, quote, sender: this, wanted: new Map(columns.map((each) => [each, catalog.columnOf(table, each)])) }
  }

  /** Answers, for each row, how many rows of the table it finds, in all. */
  async change(how: Change['how'], name: string, by: readonly string[], given: readonly Row[]): Promise<number> {
    const { catalog, mariadb } = this.#its
    const others = columnsBeside(by, Object.keys(given[0] ?? {}), this.#its.name)
    const once = [...new Set(by)]
    const { table, target, names, rows } = await this.#shape(name, given, once)
    if (others.length === 0) return 0
    const change: Change = { how, target, names, mariadb, key: once.map((each) => catalog.columnOf(table, each)) }
    this.#its.onWrite()
    let found = 0
    for (const chunk of this.chunks(rows)) {
      const [updated, counted] = await this.send(table, changeStatements(change, chunk), changeShape(change))
      found += this.#found(table, matchedBy(updated), rowsOf(counted)[0])
    }
    return found
  }

  /** The count comes after the update: it sees all rows that were `matched`, and those that others have inserted since. */
  #found(table: Table, matched: number, count: Row | undefined): number {
    const again = Number(count?.['again'] ?? 0)
    if (again === 0) return matched
    const reached = Number(count?.['reached'])
    // Many rows of a view may be one row that is matched.
    if (reached === matched || table.engine === null) return reached + again
    const { name } = this.#its
    throw new HeadraceError(
      'sql-conflict',
      `A row was inserted into the table '${table.name}' of MySQL '${name}' while its key was being updated. Try again.`,
      {
        details: { database: name, table: table.name },
      },
    )
  }

  /** The table, and the rows as literals. They all have the same columns: those that rows are looked for `by` come first. */
  async #shape(name: string, rows: readonly Row[], by: readonly string[], returning?: readonly string[]): Promise<Shaped> {
    const { names, catalog, quote } = this.#its
    const target = names.table(name)
    const all = [...by, ...columnsOf(rows, name, this.#its.name).filter((each) => !by.includes(each))]
    const quotedNames = all.map((each) => names.column(each))
    const table = await catalog.writable(name, returning === undefined ? all : [...all, ...returning], this.#connection, this.#run)
    const columns = all.map((each) => catalog.columnOf(table, each))
    const literalsOf = (row: Row): Literals =>
      all.map((each, place) => (place < by.length ? keyFor : valueFor)(columns[place] as Column, row[each], quote))
    return { table, target, names: quotedNames, rows: rows.map(literalsOf) }
  }

  /** As literals: each spelling once, and none with a null, which is equal to nothing. */
  #keys(columns: readonly Column[], keys: readonly (readonly SqlValue[])[]): Literals[] {
    const once = new Map<string, Literals>()
    for (const key of keys) {
      const literals = columns.map((column, place) => keyFor(column, key[place], this.#its.quote))
      // One that the column cannot hold stays: the column may have changed, and only a statement finds that out.
      if (!key.includes(null)) once.set(literals.join(), literals)
    }
    return [...once.values()]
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

  send(table: Table, texts: readonly string[], shape: string): Promise<Result[]> {
    return this.#tables.send(table, texts, this.#connection, { ...this.#run, shape })
  }
}

/** Keys as lists for IN, of which each fits into a statement. */
function listsOf(columns: readonly Column[], keys: readonly Literals[]): string[] {
  // MySQL finds no time in a list that has a null.
  const possible = keys.filter((key) => !key.includes('null'))
  const texts = (possible.length > 0 ? possible : keys).map((key) => {
    const text = columns.map((column, place) => constant(column, key[place] as string)).join(', ')
    return columns.length > 1 ? `(${text})` : text
  })
  const lists: string[] = []
  for (let at = 0; at < texts.length; at += rowsPerStatementMax) lists.push(texts.slice(at, at + rowsPerStatementMax).join(', '))
  return lists
}

/** Those of the wanted columns that are printed short. Of a double the server prints all digits. */
function floatsOf({ columns, floats }: Table, wanted: readonly string[] | undefined): readonly string[] {
  return wanted === undefined ? floats : wanted.filter((name) => isPrintedShort(columns.get(name.toLowerCase())))
}

/** What a row has in a column, as a text that differs for values that differ. */
const storedText = ({ name, kind }: Column): string => `hex(cast(${quoted(name)}${kind === 'float' ? ' + 0e0' : ''} as binary))`
