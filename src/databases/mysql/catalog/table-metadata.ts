/**
 * What the verbs must know of a table, looked up once per table and kept.
 *
 * - Its engine: what a transaction does to a MyISAM, Aria or MEMORY table cannot
 *   be undone, so the first write to one is refused.
 * - The type, character set and collation of each column (`databases/mysql/methods/columns.ts`).
 * - The unique keys: an upsert under a key that is not unique would only insert.
 * - What finds a row that was just written (`databases/mysql/methods/returning.ts`).
 *
 * Another program may change the table at any time, and the server would take a
 * statement that was made for the old one: '00123' as a number becomes 123. So the
 * definition is kept, too, and compared in each transaction (`metadata-check.ts`).
 */
import type { Row } from '../../contract.ts'
import { dropOldest } from '../../../std/collections/drop-oldest.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { rowsOf } from '../../../connections/mysql/results.ts'
import { splitTableName } from '../../sql/validation.ts'
import { tableChangedError } from '../../sql/table-schema.ts'
import { Charsets } from '../methods/charsets.ts'
import { type Column, isLossyFloat, kindOf } from '../methods/columns.ts'
import type { Quote } from '../methods/values.ts'
import type { RunOptions, Connection } from '../../../connections/mysql/connection.ts'

export interface TableMetadata {
  readonly name: string
  /** Null: a view, whose tables are not looked at. */
  readonly engine: string | null
  /** By name in lower case. */
  readonly columns: ReadonlyMap<string, Column>
  /** The names of the columns of `select *` that are printed short. */
  readonly floatColumns: readonly string[]
  /** Each a list of column names in lower case, sorted. */
  readonly uniqueKeys: readonly string[]
  /** With those of expressions and prefixes, which `uniqueKeys` lacks. */
  readonly uniqueIndexCount: number
  /** The columns of the primary key, in lower case. */
  readonly primaryKey: readonly string[]
  /** The AUTO_INCREMENT column, in lower case. */
  readonly autoIncrement: string | null
  /** The defaults that are expressions, by the name of their column in lower case. */
  readonly defaults: ReadonlyMap<string, string>
  /** The table as the server describes it; null: a view, or an account that may not see it. */
  readonly definition: string | null
}

/** Tables kept per participant; past it the first looked up goes. */
const tablesMax = 1_000

export class TableMetadataCache {
  readonly #database: string
  readonly #quote: Quote
  readonly #charsets: Charsets
  readonly #tables = new Map<string, TableMetadata>()

  constructor(database: string, quote: Quote) {
    this.#database = database
    this.#quote = quote
    this.#charsets = new Charsets(quote)
  }

  /** Looked up when one of `columns` is not known: it may have been added since. */
  async get(name: string, columns: readonly string[], connection: Connection, options: RunOptions): Promise<TableMetadata> {
    const cached = this.#tables.get(name)
    if (cached !== undefined && columns.every((column) => cached.columns.has(column.toLowerCase()))) return cached
    const [schema, tableName] = splitTableName(name)
    const where = `table_schema = ${schema === null ? 'database()' : this.#quote(schema)} and table_name = ${this.#quote(tableName)}`
    const query = async (text: string) => rowsOf((await connection.run(text, { ...options, shape: `looking up the table ${name}` }))[0])
    // First: what changes after it is noticed behind the first statement.
    const definition = await query(definitionQuery(name)).then(definitionOf, nullIfInaccessible)
    const [table] = await query(`select engine as engine from information_schema.tables where ${where}`)
    if (table === undefined && definition === null)
      throw new HeadraceError('sql-failed', `MySQL '${this.#database}' has no table '${name}'.`)
    const columnRows = await query(
      `select column_name as name, data_type as type, coalesce(numeric_scale, datetime_precision) as places, character_set_name as charset, collation_name as collation, extra as extra, column_type as whole_type, column_default as otherwise from information_schema.columns where ${where}`,
    )
    const keys = await query(
      `select index_name as name, column_name as col, sub_part as part from information_schema.statistics where ${where} and non_unique = 0`,
    )
    // In a transaction, MariaDB's information_schema omits a table that is being altered.
    if (table === undefined || columnRows.length === 0 || (keys.length === 0 && /^ *(PRIMARY|UNIQUE) KEY/m.test(definition ?? '')))
      throw tableChangedError(name)
    const described = new Map<string, Column>()
    for (const row of columnRows) described.set(String(row['name']).toLowerCase(), await this.#describeColumn(row, query))
    const parts = keys as unknown as KeyPart[]
    const autoIncrementRow = columnRows.find((row) => /auto_increment/i.test(String(row['extra'])))
    const found: TableMetadata = {
      name,
      engine: table['engine'] === null ? null : String(table['engine']),
      columns: described,
      floatColumns: columnRows
        .filter((row) => isLossyFloat(described.get(String(row['name']).toLowerCase())) && !/invisible/i.test(String(row['extra'])))
        .map((row) => String(row['name'])),
      uniqueKeys: uniqueKeys(parts),
      uniqueIndexCount: new Set(parts.map((part) => part.name)).size,
      primaryKey: parts.filter((part) => part.name === 'PRIMARY').map(({ col }) => String(col).toLowerCase()),
      autoIncrement: autoIncrementRow === undefined ? null : String(autoIncrementRow['name']).toLowerCase(),
      defaults: new Map(columnRows.flatMap(defaultOf)),
      definition,
    }
    this.#tables.set(name, found)
    dropOldest(this.#tables, tablesMax)
    return found
  }

  /** For writing: throws 'statement-refused' when no transaction could undo it. */
  async getWritable(name: string, columns: readonly string[], connection: Connection, options: RunOptions): Promise<TableMetadata> {
    const table = await this.get(name, columns, connection, options)
    if (table.engine !== null && table.engine.toLowerCase() !== 'innodb') {
      // The next write looks whether the advice was taken.
      this.invalidate(name)
      throw new HeadraceError(
        'statement-refused',
        `The table '${name}' of MySQL '${this.#database}' has the engine ${table.engine}, whose changes no transaction can undo. Run: alter table ${name} engine=InnoDB.`,
        { details: { database: this.#database, table: name, engine: table.engine } },
      )
    }
    return table
  }

  /** Its types or keys may have changed since they were looked up. */
  invalidate(name: string): void {
    this.#tables.delete(name)
  }

  /** Forgets what may have changed. */
  clear(): void {
    this.#tables.clear()
  }

  columnOf(table: TableMetadata, name: string): Column {
    const column = table.columns.get(name.toLowerCase())
    if (column === undefined)
      throw new HeadraceError('sql-failed', `The table '${table.name}' of MySQL '${this.#database}' has no column '${name}'.`)
    return column
  }

  async #describeColumn(row: Row, query: (text: string) => Promise<Row[]>): Promise<Column> {
    const type = String(row['type']).toLowerCase()
    const charset = row['charset'] === null ? null : String(row['charset'])
    return {
      name: String(row['name']),
      kind: kindOf(type),
      type,
      scale: row['places'] === null ? null : Number(row['places']),
      isUnsigned: /\bunsigned\b/.test(String(row['whole_type'])),
      charset,
      collation: row['collation'] === null ? null : String(row['collation']),
      canEncode: charset === null ? null : await this.#charsets.canEncodeFor(charset, query),
    }
  }
}

/** MySQL marks an expression, and escapes its quotes once more. MariaDB quotes what is none. */
function defaultOf({ name, extra, otherwise: defaultValue }: Row): [name: string, expression: string][] {
  const text = defaultValue instanceof Uint8Array ? Buffer.from(defaultValue).toString() : String(defaultValue)
  if (/default_generated/i.test(String(extra))) return [[String(name).toLowerCase(), text.replace(/\\(['\\])/g, '$1')]]
  return /^\w+\(.*\)$/.test(text) ? [[String(name).toLowerCase(), text]] : []
}

/** A name that the server has given, or a plain one. */
export const quoted = (name: string): string => `\`${name.replaceAll('`', '``')}\``

export const definitionQuery = (name: string): string => `show create table ${quoted(name).replace('.', '`.`')}`

/** Without the next value of a counter, which each insert changes. It stands behind the columns; their comments may speak of one. Names are quoted in one way, whatever the SQL mode of the session. */
export function definitionOf([row]: readonly Row[]): string | null {
  const text = row?.['Create Table']
  return typeof text === 'string' ? text.replace(/^(\)[^']*?) AUTO_INCREMENT=\d+/m, '$1').replaceAll('"', '`') : null
}

/** Some accounts may write to a table and not see it. That it is missing is said by what is asked next. */
export function nullIfInaccessible(error: unknown): null {
  if (HeadraceError.is(error) && (error.code === 'engine-refused' || error.code === 'sql-failed')) return null
  throw error
}

interface KeyPart {
  readonly name: string
  /** Null: an expression. */
  readonly col: string | null
  /** Not null: only the first characters count. */
  readonly part: number | null
}

function uniqueKeys(parts: readonly KeyPart[]): string[] {
  const byName = new Map<string, KeyPart[]>()
  for (const part of parts) byName.set(part.name, [...(byName.get(part.name) ?? []), part])
  return [...byName.values()].flatMap((key) =>
    key.every(({ col, part }) => col !== null && part === null) ? [keySignatureOf(key.map(({ col }) => col as string))] : [],
  )
}

/** Columns as one text, whatever their order and case. */
export const keySignatureOf = (columns: readonly string[]): string =>
  columns
    .map((column) => column.toLowerCase())
    .sort()
    .join(',')
