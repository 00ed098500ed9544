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
import { sqlText } from '../../../connections/migration-steps.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'

export type Ask = (text: string) => Promise<readonly Readonly<Record<string, unknown>>[]>

/** Throws 'option-invalid'. */
export function checkDatabaseName(what: string, name: unknown): asserts name is string {
  if (typeof name === 'string' && /^[\w-]{1,64}$/.test(name)) return
  throw new HeadraceError('option-invalid', `${what} must name a database: up to 64 letters, digits, underscores and hyphens.`)
}

export const quoted = (name: string): string => `\`${name.replaceAll('`', '``')}\``

/** Here and below, a `place` of null is the user's database. */
export const tableIn = (place: string | null, table: string): string => (place === null ? table : `${quoted(place)}.${table}`)

/** Its name, as an expression in SQL. */
export const placeText = (place: string | null): string => (place === null ? 'database()' : sqlText(place))

const noteStart = 'headrace: in '
const noteMiddle = ' for the database '
const notePrefix = (places: readonly string[]): string => noteStart + places.map(quoted).join(' or ') + noteMiddle

/** A statement as an expression in SQL: `statement` with the comment that names the user's database, and holds in `places`. */
export const withNote = (statement: string, places: readonly string[]): string =>
  `concat(${sqlText(`${statement} comment = `)}, quote(concat(${sqlText(notePrefix(places))}, database())))`

/** As the server compares names of databases, whatever the collations are. */
const comparable = (name: string): string => `if(@@lower_case_table_names, cast(lower(${name}) as binary), cast(${name} as binary))`
const isSame = (a: string, b: string): string => `(${comparable(a)} = ${comparable(b)})`

const notedPlaces = `substring_index(table_comment, '${noteMiddle}', 1)`
const servedDatabase = `if(table_comment like '${noteStart}%' and locate(${comparable("concat('`', table_schema, '`')")}, ${comparable(notedPlaces)}) > 0,
  substring(table_comment, char_length(${notedPlaces}) + ${noteMiddle.length + 1}), table_schema)`

const isOurs = isSame(servedDatabase, 'database()')
const isIn = (place: string | null): string => isSame('table_schema', placeText(place))
const allSets = "information_schema.tables where table_name = 'headrace_meta'"

/** A condition in SQL: tables in `place` would be a second set, or those of another database. */
export const isMisplaced = (place: string | null): string => `exists (select 1 from ${allSets} and ${isOurs} <> ${isIn(place)})`

export interface Sets {
  /** The user's database. */
  readonly database: string
  readonly place: string
  /** The database whose tables are in the place; null when none are. */
  readonly served: string | null
  readonly isForeign: boolean
  /** Other databases that have tables for the user's. */
  readonly elsewhere: readonly string[]
}

export async function findSets(ask: Ask, place: string | null): Promise<Sets> {
  const database = String((await ask('select database() as name'))[0]?.['name'])
  const rows = await ask(
    `select table_schema as place, ${servedDatabase} as served, ${isOurs} as is_ours, ${isIn(place)} as is_there
    from ${allSets} and (${isOurs} or ${isIn(place)})`,
  )
  const there = rows.find((row) => Number(row['is_there']) === 1)
  return {
    database,
    place: place ?? database,
    served: there === undefined ? null : String(there['served']),
    isForeign: there !== undefined && Number(there['is_ours']) !== 1,
    elsewhere: rows.filter((row) => row !== there).map((row) => String(row['place'])),
  }
}

/** Why the place cannot be used, nor tables be made there; null when it can. */
export function placeRefusal(name: string, { database, place, served, isForeign, elsewhere }: Sets): HeadraceError | null {
  const refusal = (message: string) => new HeadraceError('tables-outdated', `MySQL '${name}' ${message}`, { details: { database: name } })
  const [other] = elsewhere
  if (isForeign)
    return refusal(
      `cannot use Headrace's tables in ${place}: they ${served === place ? 'are a copy, or belong to that database itself' : `belong to the database ${served}`}. Give ${database} a headraceSchema of its own. If the tables do belong to ${database}, after a rename or as a copy made for it, run: alter table ${tableIn(place, 'headrace_meta')} comment = ${sqlText(notePrefix([place]) + database)};`,
    )
  if (other === undefined) return null
  if (served !== null || elsewhere.length > 1)
    return refusal(
      `has Headrace's tables twice, in ${[...(served === null ? [] : [place]), ...elsewhere].join(' and ')}. An older Headrace may have recreated them after a move. Drop the headrace_ tables that no node has used.`,
    )
  const option = other === database ? 'Leave headraceSchema out' : `Set headraceSchema to '${other}'`
  return refusal(`has Headrace's tables in ${other}, not in ${place}. ${option}, or move them: headrace migrate --schema ${place}.`)
}

export const rightsIn = (place: string): string => `grant select, insert, update, delete on ${quoted(place)}.* to the account`

/** Throws 'tables-outdated' and 'tables-missing' unless the tables of the user's database are in `place`. */
export async function mustBeIn(ask: Ask, name: string, place: string): Promise<void> {
  const sets = await findSets(ask, place)
  const refusal = placeRefusal(name, sets)
  if (refusal !== null) throw refusal
  if (sets.served === null)
    throw new HeadraceError(
      'tables-missing',
      `MySQL '${name}' cannot find Headrace's tables in ${place}. Run headrace migrate, and ${rightsIn(place)}.`,
      { details: { database: name } },
    )
}
