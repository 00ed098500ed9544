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
import { schemaAndTable } from '../../sql/validation.ts'
import { tableChanged } from '../../sql/table-schema.ts'
import { Charsets } from '../methods/charsets.ts'
import { type Column, isPrintedShort, kindOf } from '../methods/columns.ts'
import type { Quote } from '../methods/values.ts'
import type { RunOptions, Connection } from '../../../connections/mysql/connection.ts'

export interface Table {
  readonly name: string
  /** Null: a view, whose tables are not looked at. */
  readonly engine: string | null
  /** By name in lower case. */
  readonly columns: ReadonlyMap<string, Column>
  /** The names of the columns of `select *` that are printed short. */
  readonly floats: readonly string[]
  /** Each a list of column names in lower case, sorted. */
  readonly uniqueKeys: readonly string[]
  /** With those of expressions and prefixes, which `uniqueKeys` lacks. */
  readonly uniqueIndexes: number
  /** The columns of the primary key, in lower case. */
  readonly primary: readonly string[]
  /** The AUTO_INCREMENT column, in lower case. */
  readonly counter: string | null
  /** The defaults that are expressions, by the name of their column in lower case. */
  readonly defaults: ReadonlyMap<string, string>
  /** The table as the server describes it; null: a view, or an account that may not see it. */
  readonly definition: string | null
}

/** Tables kept per participant; past it the first looked up goes. */
const tablesMax = 1_000

export class Catalog {
  readonly #database: string
  readonly #quote: Quote
  readonly #charsets: Charsets
  readonly #known = new Map<string, Table>()

  constructor(database: string, quote: Quote) {
    this.#database = database
    this.#quote = quote
    this.#charsets = new Charsets(quote)
  }

  /** Looked up when one of `columns` is not known: it may have been added since. */
  async get(name: string, columns: readonly string[], connection: Connection, options: RunOptions): Promise<Table> {
    const known = this.#known.get(name)
    if (known !== undefined && columns.every((column) => known.columns.has(column.toLowerCase()))) return known
    const [schema, own] = schemaAndTable(name)
    const where = `table_schema = ${schema === null ? 'database()' : this.#quote(schema)} and table_name = ${this.#quote(own)}`
    const ask = async (text: string) => rowsOf((await connection.run(text, { ...options, shape: `looking up the table ${name}` }))[0])
    // First: what changes after it is noticed behind the first statement.
    const definition = await ask(definitionQuery(name)).then(definitionOf, unseen)
    const [table] = await ask(`select engine as engine from information_schema.tables where ${where}`)
    if (table === undefined && definition === null)
      throw new HeadraceError('sql-failed', `MySQL '${this.#database}' has no table '${name}'.`)
    const columnRows = await ask(
      `select column_name as name, data_type as type, coalesce(numeric_scale, datetime_precision) as places, character_set_name as charset, collation_name as collation, extra as extra, column_type as whole_type, column_default as otherwise from information_schema.columns where ${where}`,
    )
    const keys = await ask(
      `select index_name as name, column_name as col, sub_part as part from information_schema.statistics where ${where} and non_unique = 0`,
    )
    // In a transaction, MariaDB's information_schema omits a table that is being altered.
    if (table === undefined || columnRows.length === 0 || (keys.length === 0 && /^ *(PRIMARY|UNIQUE) KEY/m.test(definition ?? '')))
      throw tableChanged(name)
    const described = new Map<string, Column>()
    for (const row of columnRows) described.set(String(row['name']).toLowerCase(), await this.#column(row, ask))
    const parts = keys as unknown as KeyPart[]
    const counter = columnRows.find((row) => /auto_increment/i.test(String(row['extra'])))
    const found: Table = {
      name,
      engine: table['engine'] === null ? null : String(table['engine']),
      columns: described,
      floats: columnRows
        .filter((row) => isPrintedShort(described.get(String(row['name']).toLowerCase())) && !/invisible/i.test(String(row['extra'])))
        .map((row) => String(row['name'])),
      uniqueKeys: uniqueKeys(parts),
      uniqueIndexes: new Set(parts.map((part) => part.name)).size,
      primary: parts.filter((part) => part.name === 'PRIMARY').map(({ col }) => String(col).toLowerCase()),
      counter: counter === undefined ? null : String(counter['name']).toLowerCase(),
      defaults: new Map(columnRows.flatMap(defaultOf)),
      definition,
    }
    this.#known.set(name, found)
    dropOldest(this.#known, tablesMax)
    return found
  }

  /** For writing: throws 'statement-refused' when no transaction could undo it. */
  async writable(name: string, columns: readonly string[], connection: Connection, options: RunOptions): Promise<Table> {
    const table = await this.get(name, columns, connection, options)
    if (table.engine !== null && table.engine.toLowerCase() !== 'innodb') {
      // The next write looks whether the advice was taken.
      this.forget(name)
      throw new HeadraceError(
        'statement-refused',
        `The table '${name}' of MySQL '${this.#database}' has the engine ${table.engine}, whose changes no transaction can undo. Run: alter table ${name} engine=InnoDB.`,
        { details: { database: this.#database, table: name, engine: table.engine } },
      )
    }
    return table
  }

  /** Its types or keys may have changed since they were looked up. */
  forget(name: string): void {
    this.#known.delete(name)
  }

  /** Forgets what may have changed. */
  clear(): void {
    this.#known.clear()
  }

  columnOf(table: Table, name: string): Column {
    const column = table.columns.get(name.toLowerCase())
    if (column === undefined)
      throw new HeadraceError('sql-failed', `The table '${table.name}' of MySQL '${this.#database}' has no column '${name}'.`)
    return column
  }

  async #column(row: Row, ask: (text: string) => Promise<Row[]>): Promise<Column> {
    const type = String(row['type']).toLowerCase()
    const charset = row['charset'] === null ? null : String(row['charset'])
    return {
      name: String(row['name']),
      kind: kindOf(type),
      type,
      places: row['places'] === null ? null : Number(row['places']),
      isUnsigned: /\bunsigned\b/.test(String(row['whole_type'])),
      charset,
      collation: row['collation'] === null ? null : String(row['collation']),
      holds: charset === null ? null : await this.#charsets.holds(charset, ask),
    }
  }
}

/** MySQL marks an expression, and escapes its quotes once more. MariaDB quotes what is none. */
function defaultOf({ name, extra, otherwise }: Row): [name: string, expression: string][] {
  const text = otherwise instanceof Uint8Array ? Buffer.from(otherwise).toString() : String(otherwise)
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
export function unseen(error: unknown): null {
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
    key.every(({ col, part }) => col !== null && part === null) ? [keyOf(key.map(({ col }) => col as string))] : [],
  )
}

/** Columns as one text, whatever their order and case. */
export const keyOf = (columns: readonly string[]): string =>
  columns
    .map((column) => column.toLowerCase())
    .sort()
    .join(',')
