/**
 * Reads the definitions of the tables that an app declares with `table()` from SQLite. Check constraints and collations
 * are parsed from the CREATE TABLE text, because SQLite reports them nowhere else.
 */
import { isDate } from 'node:util/types'
import type { ReadDatabase, Row } from '../../contract.ts'
import { runQuery, columnSchemasOf, readsLastId, tableChangedError } from '../../sql/table-schema.ts'
import { nextIds } from '../../sql/id-reservation.ts'
import { clockColumn, clockIn, guardedByChecks } from '../../sql/time-defaults.ts'
import { clockSql, timeDefaultsOf } from './time-defaults.ts'
import { codePointRank, doubleRank, integerRank } from '../../sql/ranks.ts'
import * as types from '../../sql/value-types.ts'
import type { NonNull, Rank, TableCatalog, TableSchema, ValueType } from '../../table-contract.ts'
import { asciiLowerCase, quoteIdentifier } from '../../../std/text/sql-names.ts'

export const tableCatalog: TableCatalog = {
  async describe(database, name) {
    const [version, [file], columns, objects, indexes, parents, cascading, deferred] = await Promise.all([
      versionOf(database),
      database.sql`select encoding from pragma_encoding`,
      database.sql`select * from pragma_table_xinfo(${name}) where hidden <> 1`,
      database.sql`select type, sql from sqlite_master where tbl_name = ${name} collate nocase and sql is not null`,
      database.sql`select list.partial, list.origin, json_group_array(json_array(part.name, lower(part.coll))) as parts
        from pragma_index_list(${name}) list, pragma_index_xinfo(list.name) part where list."unique" and part.key group by list.name`,
      database.sql`select lower("table") as parent, json_group_array("from") as own, json_group_array("to") as theirs
        from pragma_foreign_key_list(${name}) group by id`,
      database.sql`select part.name, on_delete not in ('NO ACTION', 'RESTRICT') as deletes,
          on_update not in ('NO ACTION', 'RESTRICT') as updates
        from sqlite_master, pragma_foreign_key_list(sqlite_master.name) link, pragma_table_xinfo(${name}) part
        where sqlite_master.type = 'table' and link."table" = ${name} collate nocase
          and coalesce(link."to" = part.name collate nocase, part.pk > 0) and (deletes or updates)`,
      database.sql`select distinct ${name} collate nocase in (t.name, link."table") as is_own
        from sqlite_master as t, pragma_foreign_key_list(t.name) link where type = 'table' and sql like '%initially%deferred%'`,
    ])
    if (columns.length === 0) return null
    const sqlOf = (type: string): string[] => objects.filter((each) => each['type'] === type).map(({ sql }) => String(sql))
    const [create = ''] = sqlOf('table')
    const definitions = definitionsIn(create)
    const collations = new Map(columns.map((column, index) => [column['name'], collationIn(definitions[index]?.outer ?? '')]))
    const primary = columns.filter(({ pk }) => pk !== 0).sort((a, b) => Number(a['pk']) - Number(b['pk']))
    const primaryKey = primary.map((column) => String(column['name']))
    const isRowid = primary.length === 1 && /^integer$/i.test(String(primary[0]?.['type']))
    const unique = indexes.map(({ partial, parts }) => ({ partial, parts: parseList<[string | null, string]>(parts) }))
    // Ignore a unique index with another collation than its column, because the two disagree about which values are equal.
    const keys = unique.filter(
      ({ partial, parts }) => !partial && parts.every(([column, collation]) => collations.get(column) === collation),
    )
    const foreignKeys = parents.map(({ parent, own: childColumns, theirs: parentColumns }) => ({
      parent: String(parent),
      columns: parseList<string>(childColumns),
      parentColumns: parseList(parentColumns).includes(null) ? null : parseList<string>(parentColumns),
    }))
    const indexBodies = (sql: string): string => sql.slice(sql.indexOf('('))
    const columnMetadata = columns.map((column) => {
      const isRowidColumn = isRowid && column['pk'] !== 0
      return {
        name: String(column['name']),
        type: valueTypeOf(String(column['type']), collations.get(column['name']), file?.['encoding'] === 'UTF-8'),
        isNotNull: column['notnull'] === 1 || column['pk'] !== 0,
        defaultSql: isRowidColumn ? 'rowid' : (column['dflt_value'] as string | null),
        isComputed: column['hidden'] !== 0,
      }
    })
    const checks = [
      ...expressionsIn(create),
      ...sqlOf('index')
        .map(indexBodies)
        .filter((body) => !plainColumnList.test(body)),
    ]
    const relations = [
      ...primaryKey,
      ...unique.flatMap(({ parts }) => parts.map(([column]) => column ?? '')),
      ...sqlOf('index')
        .filter((sql) => /^create\s+unique/i.test(sql))
        .map(indexBodies),
      ...foreignKeys.flatMap((key) => key.columns),
    ]
    const rewritesWrites = resolvesConflicts(definitions) || sqlOf('trigger').some((sql) => raiseIgnore.test(sql))
    return {
      name,
      identity: asciiLowerCase(name),
      version,
      columns: columnSchemasOf(columnMetadata, checks, relations),
      primaryKey,
      uniqueKeys: [...(isRowid ? [primaryKey] : []), ...keys.map(({ parts }) => parts.map(([column]) => String(column)))],
      foreignKeys,
      sideEffects: sideEffectsOf(objects, create, definitions),
      cascades: cascadesOf(cascading),
      deferred:
        deferred.length > 0 && sqlOf('trigger').length > 0 ? 'triggers' : deferred.some(({ is_own }) => is_own === 1) ? 'keys' : null,
      timeDefaults: guardedByChecks(
        columnMetadata.flatMap((each) => timeDefaultsOf(each.name, each.defaultSql)),
        expressionsIn(create),
        sqlOf('trigger').length > 0,
      ),
      sequences: null,
      readsLastId: readsLastId(columnMetadata, checks),
      rewritesWrites,
      isView: !isPlainTable(create),
      needsFallback: rewritesWrites || !isPlainTable(create),
      needsOrder: sqlOf('trigger').length > 0,
      autoIncrement: isRowid && !indexes.some(({ origin }) => origin === 'pk') ? primaryKey[0] : undefined,
    }
  },

  async indexesOf(database, name) {
    const [[table], rows] = await Promise.all([
      database.sql`select sql from sqlite_master where type = 'table' and name = ${name} collate nocase`,
      database.sql`select list."unique", json_group_array(coalesce(part.name, '')) as columns
        from pragma_index_list(${name}) list, pragma_index_info(list.name) part group by list.name
        union all select 1, json_group_array(name) from pragma_table_info(${name}) where pk having count(*) = 1`,
    ])
    if (!isPlainTable(String(table?.['sql']))) return null
    const indexes = rows.map(({ columns, unique }) => ({ columns: parseList<string>(columns), isUnique: unique === 1 }))
    return { indexes, table: quoteIdentifier(name), sqlOf: quoteIdentifier }
  },

  async verify(database, tables) {
    const [row] = await runQuery(database, `select schema_version${clockColumn(tables, clockSql)} from pragma_schema_version`)
    const changed = tables.find(({ version }) => version !== String(row?.['schema_version']))
    if (changed !== undefined) throw tableChangedError(changed.name)
    return clockIn(row)
  },

  nextIds,
}

/** Matches the body of an index without expressions and without a WHERE clause. */
const plainColumnList = /^\((?:[\w\s,\u0080-\uffff]|"[^"]*"|`[^`]*`|\[[^\]]*\])*\)\s*$/

const versionOf = async (database: ReadDatabase): Promise<string> =>
  String((await database.sql`select schema_version from pragma_schema_version`)[0]?.['schema_version'])

const parseList = <T>(json: unknown): T[] => JSON.parse(String(json)) as T[]

const spaceOrComments = String.raw`(?:\s|--[^\n]*\n|/\*(?:(?!\*/)[\s\S])*\*/)*`
const raiseIgnore = new RegExp(String.raw`\braise${spaceOrComments}\(${spaceOrComments}ignore`, 'i')

const isPlainTable = (create: string): boolean => /^create\s+table/i.test(create)

const resolvesConflicts = (definitions: readonly Definition[]): boolean => definitions.some(({ outer }) => /\bon\s+conflict\b/i.test(outer))

function cascadesOf(referenced: readonly Row[]): TableSchema['cascades'] {
  if (referenced.length === 0) return null
  const onUpdateOf = referenced.filter((column) => column['updates'] === 1).map((column) => String(column['name']))
  return { onDelete: referenced.some((column) => column['deletes'] === 1), onUpdateOf }
}

function sideEffectsOf(objects: readonly Row[], create: string, definitions: readonly Definition[]): string | null {
  if (objects.some(({ type }) => type === 'trigger')) return 'has triggers'
  if (!isPlainTable(create)) return 'is a view or a virtual table'
  return resolvesConflicts(definitions) ? 'has an ON CONFLICT clause' : null
}

/**
 * The text of one column definition or table constraint in CREATE TABLE. `full` omits SQL comments. `outer` also omits
 * string literals and everything in parentheses.
 */
interface Definition {
  full: string
  outer: string
}

const tokens = /'[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]|--[^\n]*|\/\*.*?\*\/|[\w$\u0080-\uffff]+|./gs

function definitionsIn(create: string): Definition[] {
  const definitions: Definition[] = []
  let depth = 0
  for (const [token] of create.matchAll(tokens)) {
    if (token === ')' && --depth === 0) break
    const last = definitions.at(-1)
    if ((token === '(' && depth++ === 0) || (token === ',' && depth === 1)) definitions.push({ full: '', outer: '' })
    else if (last !== undefined) {
      const text = /^(--|\/\*)/.test(token) ? ' ' : token
      last.full += text
      // Keep a single-quoted token that follows COLLATE, because a collation name may use any kind of quotes.
      if (depth === 1) last.outer += token.startsWith("'") && !/collate\s*$/i.test(last.outer) ? ' ' : text
    }
  }
  return definitions
}

/** Returns true if a CREATE TABLE statement has the keyword AUTOINCREMENT, and not merely a name or a string like it. */
export const hasAutoincrement = (create: string): boolean => create.match(tokens)?.some((token) => /^autoincrement$/i.test(token)) === true

/** Returns the text of the checks and generated columns in a CREATE TABLE statement. */
export const expressionsIn = (create: string): string[] =>
  definitionsIn(create).flatMap(({ full }) => /\b(?:check|as)\s*\(.*/is.exec(full) ?? [])

const collationIn = (definition: string): string => /.*\bcollate\b\W*(\w+)/is.exec(definition)?.[1]?.toLowerCase() ?? 'binary'

const lengthMax = 1_000_000
const folds = new Map<unknown, (stored: string) => string>([
  ['binary', (stored) => stored],
  ['nocase', (stored) => stored.replace(/[A-Z]/g, (letter) => letter.toLowerCase())],
])

/** SQLite converts a larger integer to a double. */
const int64Rank = (value: NonNull): Rank | null => (Math.abs(Number(value)) < 2 ** 63 ? integerRank(value) : null)

/** Follows SQLite's affinity rules: https://www.sqlite.org/datatype3.html#determination_of_column_affinity */
function valueTypeOf(type: string, collation: string | undefined, isUtf8: boolean): ValueType {
  const textRank = collation === 'binary' && isUtf8 ? codePointRank : () => null
  // A column with numeric affinity also holds doubles, and text that is no number, such as a date. Text is sorted after numbers.
  const rank = (value: NonNull): Rank | null =>
    typeof value === 'string' && /^(\d{4}-|\w{8}-\w{4}-|[^\s\d.+-])/.test(value) ? textRank(value) : (doubleRank(value) ?? int64Rank(value))
  const withSqliteConversion = (stored: ValueType): ValueType =>
    types.withConversion(stored, (value) => (isDate(value) ? value.toISOString() : types.booleanAsNumber(value)))
  const integerType = withSqliteConversion({ ...types.signedInteger(64), rank })
  if (/int/i.test(type)) return integerType
  const textType = types.text(lengthMax, folds.get(collation) ?? (() => null))
  if (/char|clob|text/i.test(type)) return withSqliteConversion({ ...textType, rank: textRank })
  if (/blob|binary|^$|^any$/i.test(type)) return types.bytes(1, lengthMax)
  if (/real|floa|doub/i.test(type)) return types.double
  if (/date|time|json|[gu]uid/i.test(type)) return withSqliteConversion({ ...textOrInteger(textType), rank })
  if (!/dec|num|money/i.test(type)) return integerType
  // Do not predict sums for decimal columns. SQLite stores a fractional decimal as a double, so every addition is rounded.
  return {
    store: (value) => (typeof value === 'number' && !Number.isInteger(value) ? types.double : integerType).store(value),
    // With more decimal places, SQLite's parser may get the last bit wrong.
    coerce: (value) => (typeof value === 'string' && /^-?\d{1,9}\.\d{1,3}$/.test(value) ? Number(value) : value),
    fold: integerType.fold,
    rank,
  }
}

/** The type of a column with numeric affinity that is meant for text, such as DATETIME. It keeps a text that is no number. */
function textOrInteger(text: ValueType): ValueType {
  const integer = types.signedInteger(64)
  const typeOf = (value: NonNull): ValueType => (typeof value === 'string' && /[^\s\d.e+-]|\d-/i.test(value) ? text : integer)
  const { amount, sum } = integer.arithmetic as NonNullable<ValueType['arithmetic']>
  return {
    store: (value) => typeOf(value).store(value),
    fold: (stored) => typeOf(stored).fold(stored),
    // No column stores NaN, so a sum with a text is unknown.
    arithmetic: { amount, sum: (a, b) => (typeof a === 'string' ? Number.NaN : sum(a, b)) },
  }
}
