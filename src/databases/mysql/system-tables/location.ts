/**
 * Determines which database on the server contains Headrace's tables: the user's database, or the database that
 * `headraceSchema` names.
 *
 * In the second case, the table comment of `headrace_meta` (the *location note*) names both the user's database and the
 * location of the tables. A copy of the tables in another database has the same comment, but the comment is ignored
 * there because the location does not match.
 *
 * Invariants:
 * - A user database has only one set of Headrace's tables. With a second set, markers and epochs would prove nothing.
 * - A set of tables serves only one user database. A copy of that database on the same server never uses the tables of
 *   the original.
 *
 * An account sees only the tables on which it has a privilege.
 *
 * A `location` of null means the user's database.
 */
import { sqlLiteral } from '../../../connections/migration-steps.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { isOwnSchemaName } from '../../../std/text/sql-names.ts'

export type QueryFunction = (text: string) => Promise<readonly Readonly<Record<string, unknown>>[]>

export function checkDatabaseName(what: string, name: unknown): asserts name is string {
  if (isOwnSchemaName(name) && name.length <= 64) return
  throw new HeadraceError('option-invalid', `${what} must name a database: up to 64 letters, digits, underscores, hyphens and spaces.`)
}

export const quoted = (name: string): string => `\`${name.replaceAll('`', '``')}\``

export const qualifyTable = (location: string | null, table: string): string => (location === null ? table : `${quoted(location)}.${table}`)

export const databaseNameSql = (location: string | null): string => (location === null ? 'database()' : sqlLiteral(location))

const noteStart = 'headrace: in '
const noteMiddle = ' for the database '
const notePrefix = (locations: readonly string[]): string => noteStart + locations.map(quoted).join(' or ') + noteMiddle

/** Returns an SQL expression that builds `statement` with a location note, which is valid in each of `locations`. */
export const withNote = (statement: string, locations: readonly string[]): string =>
  `concat(${sqlLiteral(`${statement} comment = `)}, quote(concat(${sqlLiteral(notePrefix(locations))}, database())))`

/** Makes names compare as the server compares database names, regardless of collations. */
const comparable = (name: string): string => `if(@@lower_case_table_names, cast(lower(${name}) as binary), cast(${name} as binary))`
const sameNameSql = (a: string, b: string): string => `(${comparable(a)} = ${comparable(b)})`

const notedLocations = `substring_index(table_comment, '${noteMiddle}', 1)`
const servedDatabase = `if(table_comment like '${noteStart}%' and locate(${comparable("concat('`', table_schema, '`')")}, ${comparable(notedLocations)}) > 0,
  substring(table_comment, char_length(${notedLocations}) + ${noteMiddle.length + 1}), table_schema)`

const isOursSql = sameNameSql(servedDatabase, 'database()')
const isInSql = (location: string | null): string => sameNameSql('table_schema', databaseNameSql(location))
const metaTablesSql = "information_schema.tables where table_name = 'headrace_meta'"

/** True in SQL if the user's database has Headrace's tables elsewhere, or those in `location` belong to another database. */
export const isMisplacedSql = (location: string | null): string =>
  `exists (select 1 from ${metaTablesSql} and ${isOursSql} <> ${isInSql(location)})`

export interface TableLocations {
  /** The name of the user's database. */
  readonly database: string
  readonly location: string
  /** The user database that the tables in `location` belong to, or null if `location` contains none of Headrace's tables. */
  readonly servedDatabase: string | null
  readonly isForeign: boolean
  /** The databases other than `location` that also contain a set of Headrace's tables belonging to the user's database. */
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

/** Returns null if Headrace's tables can be used or created in the configured location. */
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

/** Throws 'tables-outdated' or 'tables-missing' unless `location` contains Headrace's tables for the user's database. */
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
