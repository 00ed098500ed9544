/**
 * Describes the tables that an app declares with `table()`, mostly from SHOW CREATE TABLE (`definition.ts`). The foreign
 * keys that reference a table stay unknown. A search would open every table of the server, and still miss the tables
 * that the account may not see.
 */
import { isStorable } from '../../../std/text/storable-text.ts'
import type { Row } from '../../contract.ts'
import { splitTableName } from '../../sql/validate-sql-input.ts'
import { runQuery, columnSchemasOf, readsLastId, tableChangedError } from '../../sql/table-schema.ts'
import { nextIds } from '../../sql/id-reservation.ts'
import { clockColumn, clockIn, guardedByChecks } from '../../sql/time-defaults.ts'
import { selectAndCheckMarks } from '../system-tables/id-marks.ts'
import { clockSql, timeDefaultsOf } from './time-defaults.ts'
import { bytesRank, codePointRank } from '../../sql/ranks.ts'
import { printedJson, verbatimJson } from '../../sql/json-types.ts'
import * as types from '../../sql/value-types.ts'
import { type ForeignKey, type NonNull, type TableCatalog, unknown, type ValueType } from '../../table-contract.ts'
import { linesOf, namesIn, periodColumnsOf, primaryKeyOf, uniqueIndexesOf, uniqueKeysOf } from './definition.ts'
import { seesTriggersSql } from '../../../connections/mysql/trigger-privilege.ts'
import { awaitAllPrepared } from './prepared-writers.ts'
import { viewOrRoutineQuery } from './stored-programs.ts'
import { type TableCondition, triggerExistsSql } from './triggers.ts'
import { definitionOf, definitionQuery, keySignatureOf, quoted, quotedTable } from './table-metadata-cache.ts'
import { binaryCollation, caseOnlyCollation, asciiCompatibleCharset, sortedLengthMax } from '../methods/columns.ts'

/** The meaning of a backslash depends on the SQL mode, so a name with one is written in hex. */
const nameLiteral = (name: string): string =>
  name.includes('\\') ? `_utf8mb4 x'${Buffer.from(name).toString('hex')}'` : `'${name.replaceAll("'", "''")}'`

function schemaSql(name: string): string {
  const [schema] = splitTableName(name)
  return schema === null ? 'database()' : nameLiteral(schema)
}

const tableCondition = (name: string, schemaColumn = 'table_schema', tableColumn = 'table_name'): string =>
  `${schemaColumn} = ${schemaSql(name)} and ${tableColumn} = ${nameLiteral(splitTableName(name)[1])}`

/** The expression yields 'yes', 'no' or 'unknown'. */
function triggersSql(name: string): string {
  const isTable: TableCondition = (...columns) => tableCondition(name, ...columns)
  return `case when ${triggerExistsSql(isTable)} then 'yes' when ${seesTriggersSql(schemaSql(name), tableCondition(name))} then 'no' else 'unknown' end`
}

const tableQuery = (name: string): string =>
  `select table_schema as schema_name, table_name as name, ${triggersSql(name)} as has_triggers, table_type as kind, version() as server
from information_schema.tables where ${tableCondition(name)}`

/**
 * In a transaction, MariaDB's information_schema omits a table that is being altered. A query that only lists names
 * opens no table, and so omits none.
 */
const listedQuery = (name: string): string =>
  `select table_name from information_schema.tables where ${tableCondition(name, 'table_schema', 'cast(table_name as binary)')}`

const columnsQuery = (name: string): string => `select column_name as name, column_type as type, is_nullable as nullable, extra as extra,
  character_maximum_length as length, character_set_name as charset, collation_name as collation, privileges as privileges
from information_schema.columns where ${tableCondition(name)} order by ordinal_position`

const versionOf = (definition: string | null, triggers: unknown): string => `${textOf(triggers)} ${definition}`

/**
 * The sessions of one pool may differ in whether they see triggers. So a description that allows for triggers stays valid
 * in a session that cannot see them, and a description by such a session stays valid in all others.
 */
function isCurrent(version: string, definition: string | null, triggers: unknown): boolean {
  const valid = textOf(triggers) === 'unknown' ? ['unknown', 'yes'] : ['unknown', triggers]
  return valid.some((each) => version === versionOf(definition, each))
}

export const tableCatalog: TableCatalog = {
  hidesChildTables: true,
  missesReplacedRows: ({ primaryKey }, key) => keySignatureOf(key) !== keySignatureOf(primaryKey),

  readMayWrite: async (database, name) => (await runQuery(database, viewOrRoutineQuery(name.split('.').map(nameLiteral)))).length > 0,

  awaitPrepared: async (database, tables) => (tables === null ? awaitAllPrepared(database) : undefined),

  async describe(database, name) {
    const [table] = await runQuery(database, tableQuery(name))
    if (table === undefined && (await runQuery(database, listedQuery(name))).length === 0) return null
    // Read the definition first, so that `verify` detects an ALTER TABLE during the following queries.
    const definition = definitionOf(await runQuery(database, definitionQuery(name)))
    const columns = await runQuery(database, columnsQuery(name))
    if (table === undefined || columns.length === 0) throw tableChangedError(name)
    const lines = linesOf(definition)
    const foreignKeyLines = lines.filter((line) => /^CONSTRAINT (`[^`]*`)+ FOREIGN KEY/.test(line))
    const schemaName = textOf(table['schema_name'])
    const identity = `${schemaName}.${textOf(table['name'])}`
    const foreignKeys = foreignKeyLines.map((line) => foreignKeyOf(line, schemaName))
    const isMariadb = /mariadb/i.test(textOf(table['server']))
    const columnMetadata = columns.map((column) => {
      const extra = textOf(column['extra'])
      const line = lines.find((each) => each.startsWith(`${quoted(String(column['name']))} `))
      const type = valueTypeOf(column, isMariadb)
      return {
        name: String(column['name']),
        type: jsonCheck.test(line ?? '') ? verbatimJson(type) : type,
        isNotNull: column['nullable'] === 'NO',
        defaultSql: line === undefined || /auto_increment/i.test(extra) ? 'unknown' : defaultIn(line),
        isComputed: /(virtual|stored) generated|persistent|on update/i.test(extra),
      }
    })
    const checks = lines.flatMap((line) => /\b(?:CHECK|AS) \(.*|KEY .*\(.*\(.*/.exec(line.replace(jsonCheck, '$1')) ?? [])
    const relations = [...uniqueIndexesOf(lines), ...foreignKeys.flatMap((key) => key.columns)]
    const indexes = lines.flatMap((line) => /^(?:PRIMARY |UNIQUE )?KEY [^(]*(\(.*)/.exec(line)?.[1] ?? [])
    const indexed = columnSchemasOf(columnMetadata, checks, indexes)
    const isIndexed = (column: unknown): boolean => indexed.get(String(column))?.isRelated === true
    const indexesEveryUpdate = columns.some((column) => /on update/i.test(textOf(column['extra'])) && isIndexed(column['name']))
    const schemas = columnSchemasOf(columnMetadata, checks, relations)
    for (const [column, schema] of schemas) schemas.set(column, { ...schema, isIndexed: indexesEveryUpdate || isIndexed(column) })
    // Remove invisible columns only now, because an index on a generated one also covers its source columns.
    for (const column of columns) if (/invisible/i.test(textOf(column['extra']))) schemas.delete(String(column['name']))
    const notInsertable = columns.filter((column) => !textOf(column['privileges']).includes('insert'))
    const needsPlainDefault = [...periodColumnsOf(definition), ...notInsertable.map((column) => String(column['name']))]
    const timeDefaults = columnMetadata.flatMap((each, index) =>
      timeDefaultsOf(each.name, textOf(columns[index]?.['type']), each.defaultSql),
    )
    return {
      name,
      identity,
      version: versionOf(definition, table['has_triggers']),
      columns: schemas,
      primaryKey: primaryKeyOf(lines),
      uniqueKeys: uniqueKeysOf(lines),
      foreignKeys,
      sideEffects: sideEffectsOf(table),
      cascades: null,
      timeDefaults: guardedByChecks(
        timeDefaults.some(({ column }) => needsPlainDefault.includes(column)) ? [] : timeDefaults,
        checks,
        ['yes', 'unknown'].includes(textOf(table['has_triggers'])),
        (column) => columnMetadata.some((each) => each.name === column && /\bsysdate\(/i.test(each.defaultSql ?? '')),
      ),
      isView: textOf(table['kind']) === 'VIEW',
      needsFallback: textOf(table['kind']) === 'VIEW',
      needsOrder: textOf(table['has_triggers']) !== 'no',
      marksChanges: columns.some((column) => /on update/i.test(textOf(column['extra']))),
      sequences: null,
      readsLastId: readsLastId(columnMetadata, checks),
      autoIncrement: columnMetadata.find((_, index) => /auto_increment/i.test(textOf(columns[index]?.['extra'])))?.name,
    }
  },

  async indexesOf(database, name) {
    const lines = linesOf(definitionOf(await runQuery(database, definitionQuery(name))))
    if (!lines[0]?.startsWith('CREATE TABLE')) return null
    const indexes = lines.flatMap((line) => {
      const [, unique, parts] = /^(PRIMARY |UNIQUE )?KEY (?:`[^`]*`)* ?\((.*)/.exec(line) ?? []
      if (parts === undefined) return []
      // InnoDB ends every index with the primary key.
      const columns = [...new Set([...namesIn(parts), ...(unique === undefined ? primaryKeyOf(lines) : [])])]
      return { columns, isUnique: unique !== undefined, descending: columns.filter((column) => parts.includes(`${quoted(column)} DESC`)) }
    })
    // TEXT and BLOB can be indexed only by a prefix.
    const isLong = (column: string): boolean =>
      lines.some((line) => /^(`[^`]*`)+ \w*(text|blob)\b/.test(line) && namesIn(line)[0] === column)
    return { indexes, table: quotedTable(name), sqlOf: (column) => quoted(column) + (isLong(column) ? '(100)' : '') }
  },

  async verify(database, tables) {
    const [[triggers], ...definitions] = await Promise.all([
      selectAndCheckMarks(
        database,
        `select ${tables.map(({ name }, index) => `${triggersSql(name)} as t${index}`).join(', ')}${clockColumn(tables, clockSql)}`,
      ),
      ...tables.map(({ name }) => runQuery(database, definitionQuery(name))),
    ])
    const changed = tables.find(
      ({ version }, index) => !isCurrent(version, definitionOf(definitions[index] ?? []), triggers?.[`t${index}`]),
    )
    if (changed !== undefined) throw tableChangedError(changed.name)
    return clockIn(triggers)
  },

  nextIds,

  async lowestIdFrom(database, { name }, column, id) {
    const [table, key] = [quotedTable(name), quoted(column)]
    const [row] = await runQuery(
      database,
      `select ${key} as id from ${table} where ${key} >= ${id} order by ${key} limit 1 lock in share mode`,
    )
    return row === undefined ? null : BigInt(row['id'] as bigint)
  },
}

/** MySQL 8 returns some columns of information_schema as bytes. */
const textOf = (value: unknown): string => (value instanceof Uint8Array ? Buffer.from(value).toString() : String(value))

/** Matches a column whose only check is the one that makes it JSON on MariaDB. The value type makes that check. */
const jsonCheck = /^((`[^`]+`) longtext .*) CHECK \(json_valid\(\2\)\)$/

function defaultIn(line: string): string | null {
  const [, found = null] =
    /^(?:`[^`]*`)+(?:[^']|'(?:[^'\\]|\\.)*')*? DEFAULT (.*?)(?: COMMENT '(?:[^'\\]|\\.|'')*')?(?: CHECK \(.*)?$/.exec(line) ?? []
  // The server prints only six digits of a FLOAT.
  if (/^(`[^`]*`)+ float\b/.test(line) && /^'?-?[\d.]*[1-9]/.test(found ?? '')) return 'unknown'
  // The server prints definitions in utf8mb3, and replaces every other character, such as an emoji.
  if (found === null || /[?\ufffd]/.test(found)) return found && 'unknown'
  // The default of a JSON or TEXT column is an expression on MySQL.
  if (/^\(?json_(array|object)\(\)\)?$/.test(found)) return found.includes('array') ? "'[]'" : "'{}'"
  return /^\(_utf8mb4('[ -&(-[\]-~]*')\)$/.exec(found)?.[1] ?? found
}

function foreignKeyOf(line: string, schemaName: string): ForeignKey {
  const [, columns, parent, parentColumns] = /FOREIGN KEY \((.*?`)\) REFERENCES (.*?`) \((.*?`)\)/.exec(line) ?? []
  const path = [schemaName, ...namesIn(parent)].slice(-2)
  const key = { parent: path.at(-1)?.toLowerCase() ?? '', columns: namesIn(columns), parentColumns: namesIn(parentColumns) }
  const [onDelete, onUpdate] = [/ ON DELETE (CASCADE|SET)/.test(line), / ON UPDATE (CASCADE|SET)/.test(line)]
  return { ...key, actions: { parentIdentity: path.join('.'), onDelete, onUpdate } }
}

function sideEffectsOf({ has_triggers, kind }: Row): string | null {
  if (textOf(has_triggers) === 'yes') return 'has triggers'
  if (textOf(kind) !== 'BASE TABLE') return 'is a view or a system-versioned table'
  return textOf(has_triggers) === 'unknown' ? 'may have triggers, which an account without the TRIGGER privilege cannot see' : null
}

const integerBits: Readonly<Record<string, number>> = { tinyint: 8, smallint: 16, mediumint: 24, int: 32, bigint: 64 }
const datetimeMsMax = Date.UTC(10_000, 0, 1)

const isSortedWhole = (value: NonNull): boolean => (value as string | Uint8Array).length <= sortedLengthMax
const sortedBytesRank = (value: NonNull) => (isSortedWhole(value) ? bytesRank(value) : null)

/** MySQL's JSON parser may get the last bit of a longer number wrong. */
const jsonDigitsMax = 15

function valueTypeOf(column: Row, isMariadb: boolean): ValueType {
  const [, name = '', details = '', flags = ''] = /^(\w+)(?:\((.*)\))?(.*)$/s.exec(textOf(column['type'])) ?? []
  const [first = 0, second = 0] = details.split(',').map(Number)
  const length = Number(column['length'])
  const bits = integerBits[name]
  if (bits !== undefined) {
    const max = 2n ** BigInt(flags.includes('unsigned') ? bits : bits - 1) - 1n
    // An AUTO_INCREMENT column replaces 0 with its next value.
    const min = /auto_increment/i.test(textOf(column['extra'])) ? 1n : flags.includes('unsigned') ? 0n : -max - 1n
    return types.withConversion(types.integer(min, max), types.booleanAsNumber)
  }
  if (flags !== '') return types.opaque
  if (name.endsWith('blob')) return { ...types.bytes(0, Math.min(length, 1_000_000)), rank: sortedBytesRank }
  if (/^(var)?char$/.test(name)) return textTypeOf(column, length)
  // The TEXT types report their length in bytes, and a character takes up to four bytes.
  if (name.endsWith('text')) return textTypeOf(column, Math.min(length / 4, 1_000_000))
  const input = { round: isMariadb ? Math.floor : Math.round, textOf: (isoText: string) => isoText.slice(0, -1).replace('T', ' ') }
  switch (name) {
    case 'decimal':
      return second === 0 ? types.integer(1n - 10n ** BigInt(first), 10n ** BigInt(first) - 1n) : types.decimal(first, second)
    case 'double':
      return details === '' ? types.double : types.opaque
    case 'float':
      return details === '' ? types.float : types.opaque
    case 'json':
      return printedJson(undefined, jsonDigitsMax)
    case 'binary':
    case 'varbinary':
      return {
        ...types.withConversion(types.bytes(name === 'binary' ? length : 0, length), textAsBytes),
        rank: sortedBytesRank,
      }
    case 'uuid':
      return mariadbUuid
    case 'enum':
      return /^('[\w -]+',?)+$/.test(details) ? types.oneOf(details.replaceAll("'", '').split(',')) : types.opaque
    case 'date':
      return types.date
    case 'datetime':
      return types.timestamp(first, input, datetimeMsMax)
    case 'timestamp':
      return types.timestamp(first, input)
    default:
      return types.opaque
  }
}

const textAsBytes = (value: NonNull): NonNull => (typeof value === 'string' && isStorable(value) ? new TextEncoder().encode(value) : value)

/** MariaDB refuses some uuids whose version is 8 or higher. */
const mariadbUuid: ValueType = {
  store: (value) => (typeof value === 'string' && /^.{14}[0-7]/.test(value) ? types.uuid.store(value) : unknown),
  fold: types.uuid.fold,
}

function textTypeOf(column: Row, lengthMax: number): ValueType {
  const [charset, collation] = [textOf(column['charset']), textOf(column['collation'])]
  if (!asciiCompatibleCharset.test(charset)) return types.opaque
  const { store, fold } = types.text(lengthMax, (stored) => {
    if (binaryCollation.test(collation)) return stored
    if (!caseOnlyCollation.test(collation) || !/^[ -~]*$/.test(stored)) return null
    return collation.endsWith('_ci') ? stored.toLowerCase() : stored
  })
  // CHAR strips trailing spaces, and most collations ignore them. Character sets other than utf8mb4 may also lack some
  // characters. The stored value of such a string cannot be predicted.
  const isUncertain = charset === 'utf8mb4' ? / $/ : charset.startsWith('utf8') ? / $|[\ud800-\udfff]/ : / $|[^ -~]/
  // Padding with spaces sorts 'a' after 'a\n', so strings with characters below the space have no rank.
  const rank = (value: NonNull) =>
    typeof value === 'string' && isSortedWhole(value) && !isUncertain.test(value) && !/[^ -\uffff]/.test(value)
      ? codePointRank(value)
      : null
  return {
    store: (value) => (typeof value === 'string' && isUncertain.test(value) ? unknown : store(value)),
    fold,
    ...(binaryCollation.test(collation) && { rank }),
  }
}
