/**
 * What the verbs must know of a table, looked up once per table and kept.
 *
 * - Its engine: what a transaction does to a MyISAM, Aria or MEMORY table cannot
 *   be undone, so the first write to one is refused.
 * - The type of each column: MySQL compares a text with a number as numbers, and
 *   `'abc' = 0` is true there, so values are written in the type of their column.
 * - The collation of text columns: rows that a statement brings along must be
 *   compared in it, or the index is of no use, or the comparison an error.
 * - The unique keys: an upsert under a key that is not unique would only insert.
 *
 * Another program may change the table at any time, and the server would take a
 * statement that was made for the old one: '00123' as a number becomes 123. So the
 * definition is kept, too, and compared in each transaction (`checked-tables.ts`).
 */
import type { Row, SqlValue } from '../contract.ts'
import { isDate } from '../../std/date.ts'
import { HeadraceError } from '../../std/errors.ts'
import { rowsOf } from '../../connections/mysql-results.ts'
import { checkText, dateText, literal, type Quote } from './values.ts'
import type { RunOptions, Connection } from '../../connections/mysql-connection.ts'

type Kind = 'text' | 'number' | 'bytes' | 'moment' | 'other'

export interface Column {
  readonly kind: Kind
  readonly charset: string | null
  readonly collation: string | null
}

export interface Table {
  readonly name: string
  /** Null: a view, whose tables are not looked at. */
  readonly engine: string | null
  /** By name in lower case. */
  readonly columns: ReadonlyMap<string, Column>
  /** Each a list of column names in lower case, sorted. */
  readonly uniqueKeys: readonly string[]
  /** The table as the server describes it; null: a view, or an account that may not see it. */
  readonly definition: string | null
}

/** Tables kept per participant; past it the first looked up goes. */
const tablesMax = 1_000

const kinds: Readonly<Record<string, Kind>> = {
  ...Object.fromEntries(
    ['char', 'varchar', 'tinytext', 'text', 'mediumtext', 'longtext', 'enum', 'set', 'json', 'uuid', 'inet4', 'inet6'].map((type) => [
      type,
      'text',
    ]),
  ),
  ...Object.fromEntries(
    ['tinyint', 'smallint', 'mediumint', 'int', 'bigint', 'decimal', 'float', 'double', 'year'].map((type) => [type, 'number']),
  ),
  ...Object.fromEntries(['binary', 'varbinary', 'tinyblob', 'blob', 'mediumblob', 'longblob'].map((type) => [type, 'bytes'])),
  ...Object.fromEntries(['date', 'datetime', 'timestamp'].map((type) => [type, 'moment'])),
}

export class Catalog {
  readonly #database: string
  readonly #quote: Quote
  readonly #known = new Map<string, Table>()

  constructor(database: string, quote: Quote) {
    this.#database = database
    this.#quote = quote
  }

  /** Looked up when one of `columns` is not known: it may have been added since. */
  async get(name: string, columns: readonly string[], connection: Connection, options: RunOptions): Promise<Table> {
    const known = this.#known.get(name)
    if (known !== undefined && columns.every((column) => known.columns.has(column.toLowerCase()))) return known
    const where = `table_schema = database() and table_name = ${this.#quote(name)}`
    const ask = async (text: string) => rowsOf((await connection.run(text, { ...options, shape: `looking up the table ${name}` }))[0])
    // First: what changes after it is noticed behind the first statement.
    const definition = await ask(definitionQuery(name)).then(definitionOf, unseen)
    const [table] = await ask(`select engine as engine from information_schema.tables where ${where}`)
    if (table === undefined) throw new HeadraceError('sql-failed', `MySQL '${this.#database}' has no table '${name}'.`)
    const columnRows = await ask(
      `select column_name as name, data_type as type, character_set_name as charset, collation_name as collation from information_schema.columns where ${where}`,
    )
    const keys = await ask(
      `select index_name as name, column_name as col, sub_part as part from information_schema.statistics where ${where} and non_unique = 0`,
    )
    const found: Table = {
      name,
      engine: table['engine'] === null ? null : String(table['engine']),
      columns: new Map(columnRows.map((column) => [String(column['name']).toLowerCase(), columnOf(column)])),
      uniqueKeys: uniqueKeys(keys as unknown as KeyPart[]),
      definition,
    }
    this.#known.set(name, found)
    if (this.#known.size > tablesMax) this.#known.delete(this.#known.keys().next().value as string)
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

  /** A value in the type of its column. */
  literal(column: Column, value: SqlValue | undefined, where: string): string {
    switch (column.kind) {
      case 'text':
        if (typeof value === 'number' || typeof value === 'bigint' || typeof value === 'boolean')
          return `'${literal(value, where, this.#quote)}'`
        if (isDate(value)) {
          dateText(value, where)
          return this.#quote(value.toISOString())
        }
        break
      case 'number':
        if (typeof value === 'string') {
          const text = checkText(value, where).trim()
          if (/^-?\d+(\.\d+)?$/.test(text)) return text
          throw new HeadraceError('sql-failed', `The text for '${where}' is no number, and its column takes numbers.`)
        }
        if (isDate(value) || value instanceof Uint8Array)
          throw new HeadraceError(
            'sql-failed',
            `The value for '${where}' is ${isDate(value) ? 'a date' : 'bytes'}, and its column takes numbers.`,
          )
        break
      case 'bytes':
        if (typeof value === 'string') return literal(Buffer.from(checkText(value, where)), where, this.#quote)
        break
      case 'moment':
        if (typeof value === 'number' || typeof value === 'bigint' || typeof value === 'boolean')
          throw new HeadraceError('sql-failed', `The value for '${where}' is a number, and its column takes dates: give a Date or a text.`)
        break
      default:
    }
    return literal(value, where, this.#quote)
  }
}

/** `name`: a plain one. */
export const definitionQuery = (name: string): string => `show create table \`${name}\``

/** Without the next value of a counter, which each insert changes. It stands behind the columns; their comments may speak of one. */
export function definitionOf([row]: readonly Row[]): string | null {
  const text = row?.['Create Table']
  return typeof text === 'string' ? text.replace(/^(\)[^']*?) AUTO_INCREMENT=\d+/m, '$1') : null
}

/** Some accounts may write to a table and not see it. That it is missing is said by what is asked next. */
function unseen(error: unknown): null {
  if (HeadraceError.is(error) && (error.code === 'engine-refused' || error.code === 'sql-failed')) return null
  throw error
}

function columnOf(row: Readonly<Record<string, unknown>>): Column {
  return {
    kind: kinds[String(row['type']).toLowerCase()] ?? 'other',
    charset: row['charset'] === null ? null : String(row['charset']),
    collation: row['collation'] === null ? null : String(row['collation']),
  }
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
