/**
 * Loads and caches the metadata that the database methods need for each table:
 *
 * - The storage engine. Changes to a MyISAM, Aria or MEMORY table cannot be rolled back, so the first write to such a
 *   table is refused.
 * - The type, character set and collation of each column (`databases/mysql/methods/columns.ts`).
 * - The unique keys. An upsert on a key that is not unique would only ever insert.
 * - The columns by which a newly written row can be read back (`databases/mysql/methods/returning.ts`).
 * - The constraints, triggers and system versioning, which can observe each single update of a row.
 *
 * Another program may alter a table at any time, and the server would still accept a statement that was built for the
 * old definition. For example, '00123' sent as a number would be stored as 123. So the definition is cached too, and is
 * compared in each transaction (`metadata-check.ts`).
 */
import type { Row } from '../../contract.ts'
import { dropOldest } from '../../../std/collections/drop-oldest.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { rowsOf } from '../../../connections/mysql/results.ts'
import { splitTableName } from '../../sql/validate-sql-input.ts'
import { mentionedIn, tableChangedError } from '../../sql/table-schema.ts'
import { constraintsOf, linesOf, overlapKeyPattern, primaryKeyOf, type RowConstraint, rowEndOf, uniqueKeysOf } from './definition.ts'
import { seesTriggersSql } from '../../../connections/mysql/trigger-privilege.ts'
import { assignmentTargetsIn, beforeInsertTriggersQuery, type TableCondition, triggerExistsSql } from './triggers.ts'
import { Charsets } from '../methods/charsets.ts'
import { type Column, isLossyFloat, kindOf } from '../methods/columns.ts'
import type { Quote } from '../methods/values.ts'
import type { RunOptions, Connection } from '../../../connections/mysql/connection.ts'

export interface TableMetadata {
  readonly name: string
  /** The storage engine, or null for a view. The tables behind a view are not checked. */
  readonly engine: string | null
  /** The columns by lowercase name. */
  readonly columns: ReadonlyMap<string, Column>
  /** The FLOAT columns of `select *` whose values the server prints with only six digits. */
  readonly floatColumns: readonly string[]
  /** The unique keys. Each key is a sorted, comma-separated list of lowercase column names. */
  readonly uniqueKeys: readonly string[]
  /** Includes the indexes on expressions and prefixes that `uniqueKeys` omits. */
  readonly uniqueIndexCount: number
  /** The columns of the primary key, in lower case. */
  readonly primaryKey: readonly string[]
  /** The AUTO_INCREMENT column, in lower case. */
  readonly autoIncrement: string | null
  /** The column defaults that are expressions, by lowercase column name. */
  readonly defaults: ReadonlyMap<string, string>
  readonly constraints: readonly RowConstraint[]
  /**
   * Whether an update trigger or system versioning acts on each update, even if the update changes nothing. 'unknown'
   * for a view, and if the account may not see triggers.
   */
  readonly observesUpdates: boolean | 'unknown'
  /** An SQL condition that is true if the table has an update trigger now. Creating a trigger does not change `definition`. */
  readonly updateTriggerSql: string
  /** True if the table has an insert trigger, or if the account could not see one. */
  readonly mayHaveInsertTrigger: boolean
  /** Returns true if a BEFORE INSERT trigger that the account can see may change the column's value. */
  readonly triggerMaySet: (column: string) => boolean
  /** True if the table has a key WITHOUT OVERLAPS. MariaDB refuses ON DUPLICATE KEY UPDATE on such a table. */
  readonly hasOverlapKey: boolean
  /** The output of SHOW CREATE TABLE. Null for a view, or if the account may not read the definition. */
  readonly definition: string | null
}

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

  /** Reloads the metadata if one of `columns` is unknown, because that column may have been added since. */
  async get(name: string, columns: readonly string[], connection: Connection, options: RunOptions): Promise<TableMetadata> {
    const cached = this.#tables.get(name)
    if (cached !== undefined && columns.every((column) => cached.columns.has(column.toLowerCase()))) return cached
    const [schema, tableName] = splitTableName(name)
    const isTable: TableCondition = (schemaColumn, tableColumn) =>
      `${schemaColumn} = ${schema === null ? 'database()' : this.#quote(schema)} and ${tableColumn} = ${this.#quote(tableName)}`
    const where = isTable('table_schema', 'table_name')
    const updateTriggerSql = triggerExistsSql(isTable, 'UPDATE')
    const query = async (text: string) =>
      rowsOf((await connection.run(text, { ...options, isTraced: false, shape: `looking up the table ${name}` }))[0])
    // Read the definition first. It is compared after the first statement on the table, which then also detects any
    // change during the queries below.
    const definition = await query(definitionQuery(name)).then(definitionOf, nullIfInaccessible)
    const [table] = await query(
      `select engine as engine, table_type = 'SYSTEM VERSIONED' or ${updateTriggerSql} as observed, ${triggerExistsSql(isTable, 'INSERT')} as has_insert_trigger, ${seesTriggersSql('t.table_schema', where)} as sees_triggers from information_schema.tables t where ${where}`,
    )
    if (table === undefined && definition === null)
      throw new HeadraceError('sql-failed', `MySQL '${this.#database}' has no table '${name}'.`)
    const columnRows = await query(
      `select column_name as name, data_type as type, coalesce(numeric_scale, datetime_precision) as places, character_set_name as charset, collation_name as collation, extra as extra, is_nullable as nullable, column_type as whole_type, column_default as otherwise from information_schema.columns where ${where}`,
    )
    const keys = await query(
      `select index_name as name, column_name as col, sub_part as part from information_schema.statistics where ${where} and non_unique = 0`,
    )
    // In a transaction, MariaDB's information_schema omits a table that is being altered.
    if (table === undefined || columnRows.length === 0 || (keys.length === 0 && /^ *(PRIMARY|UNIQUE) KEY/m.test(definition ?? '')))
      throw tableChangedError(name)
    const hasInsertTrigger = Number(table['has_insert_trigger']) === 1
    const beforeInsert = hasInsertTrigger ? await query(beforeInsertTriggersQuery(isTable)) : []
    const described = new Map<string, Column>()
    for (const row of columnRows) described.set(String(row['name']).toLowerCase(), await this.#describeColumn(row, query))
    const parts = keys as unknown as KeyPart[]
    const autoIncrementRow = columnRows.find((row) => /auto_increment/i.test(String(row['extra'])))
    const lines = linesOf(definition)
    const hasOverlapKey = overlapKeyPattern.test(definition ?? '')
    // information_schema lists the columns of a period as if they were ordinary key columns.
    const hasPeriodInKeys = hasOverlapKey || rowEndOf(definition ?? '') !== undefined
    const primaryKey = hasPeriodInKeys ? primaryKeyOf(lines) : parts.filter((part) => part.name === 'PRIMARY').map(({ col }) => String(col))
    const seesTriggers = Number(table['sees_triggers']) === 1 && table['engine'] !== null
    const found: TableMetadata = {
      name,
      engine: table['engine'] === null ? null : String(table['engine']),
      columns: described,
      floatColumns: columnRows
        .filter((row) => isLossyFloat(described.get(String(row['name']).toLowerCase())) && !/invisible/i.test(String(row['extra'])))
        .map((row) => String(row['name'])),
      uniqueKeys: hasPeriodInKeys ? uniqueKeysOf(lines).map(keySignatureOf) : uniqueKeys(parts),
      uniqueIndexCount: new Set(parts.map((part) => part.name)).size,
      primaryKey: primaryKey.map((column) => column.toLowerCase()),
      autoIncrement: autoIncrementRow === undefined ? null : String(autoIncrementRow['name']).toLowerCase(),
      defaults: new Map(columnRows.flatMap(defaultOf)),
      constraints: constraintsOf(
        lines,
        [...described.keys()].filter((column) => described.get(column)?.isUnsigned),
      ),
      observesUpdates: Number(table['observed']) === 1 || (seesTriggers ? false : 'unknown'),
      updateTriggerSql,
      mayHaveInsertTrigger: hasInsertTrigger || !seesTriggers,
      triggerMaySet: mentionedIn(beforeInsert.flatMap(({ body }) => assignmentTargetsIn(String(body)))),
      hasOverlapKey,
      definition,
    }
    this.#tables.set(name, found)
    dropOldest(this.#tables, tablesMax)
    return found
  }

  /** Throws 'statement-refused' if the storage engine cannot roll back a write, or if a default assigns a user variable. */
  async getWritable(name: string, columns: readonly string[], connection: Connection, options: RunOptions): Promise<TableMetadata> {
    const table = await this.get(name, columns, connection, options)
    if (table.engine !== null && table.engine.toLowerCase() !== 'innodb') {
      // Drop the cached metadata, so that the next write notices if the user has converted the table to InnoDB.
      this.invalidate(name)
      throw new HeadraceError(
        'statement-refused',
        `The table '${name}' of MySQL '${this.#database}' has the engine ${table.engine}, whose changes no transaction can undo. Run: alter table ${name} engine=InnoDB.`,
        { details: { database: this.#database, table: name, engine: table.engine } },
      )
    }
    if (assignsVariable(table.definition ?? '')) {
      this.invalidate(name)
      throw new HeadraceError(
        'statement-refused',
        `A default of the table '${name}' of MySQL '${this.#database}' assigns a user variable, which would reach the rows of other commands. Assign it in a trigger.`,
        { details: { database: this.#database, table: name } },
      )
    }
    return table
  }

  /** Returns true if the table is known to be no view, and `metadata-check.ts` can verify that. */
  isBaseTable(name: string): boolean {
    return typeof this.#tables.get(name)?.definition === 'string'
  }

  invalidate(name: string): void {
    this.#tables.delete(name)
  }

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
      isNullable: row['nullable'] === 'YES',
      isGenerated: /(virtual|stored) generated|persistent/i.test(String(row['extra'])),
      charset,
      collation: row['collation'] === null ? null : String(row['collation']),
      canEncode: charset === null ? null : await this.#charsets.canEncodeFor(charset, query),
    }
  }
}

/**
 * Returns a column's default if it is an expression. MySQL flags an expression with DEFAULT_GENERATED, and escapes its
 * quotes a second time. MariaDB instead quotes the defaults that are not expressions.
 */
function defaultOf({ name, extra, otherwise: defaultValue }: Row): [name: string, expression: string][] {
  const text = defaultValue instanceof Uint8Array ? Buffer.from(defaultValue).toString() : String(defaultValue)
  if (/default_generated/i.test(String(extra))) return [[String(name).toLowerCase(), text.replace(/\\(['\\])/g, '$1')]]
  return /^\w+\(.*\)$/.test(text) ? [[String(name).toLowerCase(), text]] : []
}

export const quoted = (name: string): string => `\`${name.replaceAll('`', '``')}\``

const assignsVariable = (definition: string): boolean =>
  definition.includes(':=') && definition.replace(/`[^`]*`|'(?:[^'\\]|\\.)*'/gs, '').includes(':=')

/** Quotes the schema and the table of a name such as `shop.item` separately. */
export const quotedTable = (name: string): string => quoted(name).replace('.', '`.`')

export const definitionQuery = (name: string): string => `show create table ${quotedTable(name)}`

/**
 * Normalizes the output of SHOW CREATE TABLE. The next AUTO_INCREMENT value is removed, because every insert changes
 * it. It is matched only after the column list, because a column comment may contain the same text. Identifiers get
 * backticks, regardless of the session's SQL mode.
 */
export function definitionOf([row]: readonly Row[]): string | null {
  const text = row?.['Create Table']
  return typeof text === 'string' ? withBackticks(text.replace(/^(\)[^']*?) AUTO_INCREMENT=\d+/m, '$1')) : null
}

/** Matches a name in double quotes. Names in backticks and strings match too, to skip a double quote inside them. */
const ansiQuotedName = /`[^`]*`|'(?:[^'\\]|\\.)*'|"((?:[^"]|"")*)"/g

const withBackticks = (sql: string): string =>
  sql.includes('"') ? sql.replace(ansiQuotedName, (found, name) => (name === undefined ? found : quoted(name.replaceAll('""', '"')))) : sql

/** Some accounts may write to a table but not read its definition. If the table is missing, the next query reports that. */
export function nullIfInaccessible(error: unknown): null {
  if (HeadraceError.is(error) && (error.code === 'engine-refused' || error.code === 'sql-failed')) return null
  throw error
}

interface KeyPart {
  readonly name: string
  /** The name of the column, or null if this part of the index is an expression. */
  readonly col: string | null
  /** The prefix length if only the first characters of the column are indexed, and otherwise null. */
  readonly part: number | null
}

function uniqueKeys(parts: readonly KeyPart[]): string[] {
  const byName = new Map<string, KeyPart[]>()
  for (const part of parts) byName.set(part.name, [...(byName.get(part.name) ?? []), part])
  return [...byName.values()].flatMap((key) =>
    key.every(({ col, part }) => col !== null && part === null) ? [keySignatureOf(key.map(({ col }) => col as string))] : [],
  )
}

/** Returns one string for a set of columns, independent of their order and letter case. */
export const keySignatureOf = (columns: readonly string[]): string =>
  columns
    .map((column) => column.toLowerCase())
    .sort()
    .join(',')
