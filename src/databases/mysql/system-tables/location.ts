/**
 * In which database of the server Headrace's tables are: in the user's, or in the one that
 * `headraceSchema` names. There the comment of `headrace_meta` names the user's database,
 * and the place of the tables: a copy elsewhere has the comment too, and there it says nothing.
 *
 * What must hold:
 * - A database of the user has one set of tables. With a second one, markers and epochs would prove nothing.
 * - A set serves one database of the user: a copy on the same server never takes that of the original.
 *
 * An account sees only the tables on which it has a right.
 */
import { sqlLiteral } from '../../../connections/migration-steps.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'

export type QueryFunction = (text: string) => Promise<readonly Readonly<Record<string, unknown>>[]>

/** Throws 'option-invalid'. */
export function checkDatabaseName(what: string, name: unknown): asserts name is string {
  if (typeof name === 'string' && /^[\w-]{1,64}$/.test(name)) return
  throw new HeadraceError('option-invalid', `${what} must name a database: up to 64 letters, digits, underscores and hyphens.`)
}

export const quoted = (name: string): string => `\`${name.replaceAll('`', '``')}\``

/** Here and below, a `location` of null is the user's database. */
export const qualifyTable = (location: string | null, table: string): string => (location === null ? table : `${quoted(location)}.${table}`)

/** Its name, as an expression in SQL. */
export const databaseNameSql = (location: string | null): string => (location === null ? 'database()' : sqlLiteral(location))

const noteStart = 'headrace: in '
const noteMiddle = ' for the database '
const notePrefix = (locations: readonly string[]): string => noteStart + locations.map(quoted).join(' or ') + noteMiddle

/** A statement as an expression in SQL: `statement` with the comment that names the user's database, and holds in `locations`. */
export const withNote = (statement: string, locations: readonly string[]): string =>
  `concat(${sqlLiteral(`${statement} comment = `)}, quote(concat(${sqlLiteral(notePrefix(locations))}, database())))`

/** As the server compares names of databases, whatever the collations are. */
const comparable = (name: string): string => `if(@@lower_case_table_names, cast(lower(${name}) as binary), cast(${name} as binary))`
const sameNameSql = (a: string, b: string): string => `(${comparable(a)} = ${comparable(b)})`

const notedLocations = `substring_index(table_comment, '${noteMiddle}', 1)`
const servedDatabase = `if(table_comment like '${noteStart}%' and locate(${comparable("concat('`', table_schema, '`')")}, ${comparable(notedLocations)}) > 0,
  substring(table_comment, char_length(${notedLocations}) + ${noteMiddle.length + 1}), table_schema)`

const isOursSql = sameNameSql(servedDatabase, 'database()')
const isInSql = (location: string | null): string => sameNameSql('table_schema', databaseNameSql(location))
const metaTablesSql = "information_schema.tables where table_name = 'headrace_meta'"

/** A condition in SQL: tables in `location` would be a second set, or those of another database. */
export const isMisplacedSql = (location: string | null): string =>
  `exists (select 1 from ${metaTablesSql} and ${isOursSql} <> ${isInSql(location)})`

export interface TableLocations {
  /** The user's database. */
  readonly database: string
  readonly location: string
  /** The database whose tables are in the place; null when none are. */
  readonly servedDatabase: string | null
  readonly isForeign: boolean
  /** Other databases that have tables for the user's. */
  readonly otherLocations: readonly string[]
}

export async function findTableLocations(query: QueryFunction, location: string | null): Promise<TableLocations> {
  const database = String((await query('select database() as name'))[0]?.['name'])
  const rows = await query(
    `select table_schema as place, ${servedDatabase} as served, ${isOursSql} as is_ours, ${isInSql(location)} as is_there
    from ${metaTablesSql} and (${isOursSql} or ${isInSql(location)})`,
  )
  const configuredRow = rows.find((row) => Number(row['is_there']) === 1)
  return {
    database,
    location: location ?? database,
    servedDatabase: configuredRow === undefined ? null : String(configuredRow['served']),
    isForeign: configuredRow !== undefined && Number(configuredRow['is_ours']) !== 1,
    otherLocations: rows.filter((row) => row !== configuredRow).map((row) => String(row['place'])),
  }
}

/** Why the place cannot be used, nor tables be made there; null when it can. */
export function locationError(
  name: string,
  { database, location, servedDatabase, isForeign, otherLocations }: TableLocations,
): HeadraceError | null {
  const refusal = (message: string) => new HeadraceError('tables-outdated', `MySQL '${name}' ${message}`, { details: { database: name } })
  const [other] = otherLocations
  if (isForeign)
    return refusal(
      `cannot use Headrace's tables in ${location}: they ${servedDatabase === location ? 'are a copy, or belong to that database itself' : `belong to the database ${servedDatabase}`}. Give ${database} a headraceSchema of its own. If the tables do belong to ${database}, after a rename or as a copy made for it, run: alter table ${qualifyTable(location, 'headrace_meta')} comment = ${sqlLiteral(notePrefix([location]) + database)};`,
    )
  if (other === undefined) return null
  if (servedDatabase !== null || otherLocations.length > 1)
    return refusal(
      `has Headrace's tables twice, in ${[...(servedDatabase === null ? [] : [location]), ...otherLocations].join(' and ')}. An older Headrace may have recreated them after a move. Drop the headrace_ tables that no node has used.`,
    )
  const option = other === database ? 'Leave headraceSchema out' : `Set headraceSchema to '${other}'`
  return refusal(`has Headrace's tables in ${other}, not in ${location}. ${option}, or move them: headrace migrate --schema ${location}.`)
}

export const grantRemedy = (location: string): string => `grant select, insert, update, delete on ${quoted(location)}.* to the account`

/** Throws 'tables-outdated' and 'tables-missing' unless the tables of the user's database are in `location`. */
export async function assertTablesIn(query: QueryFunction, name: string, location: string): Promise<void> {
  const locations = await findTableLocations(query, location)
  const refusal = locationError(name, locations)
  if (refusal !== null) throw refusal
  if (locations.servedDatabase === null)
    throw new HeadraceError(
      'tables-missing',
      `MySQL '${name}' cannot find Headrace's tables in ${location}. Run headrace migrate, and ${grantRemedy(location)}.`,
      { details: { database: name } },
    )
}
