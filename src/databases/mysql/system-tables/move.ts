/**
 * Moves Headrace's tables to another database on the same server, atomically, with one RENAME TABLE. The table comment
 * that records their location (`location.ts`) is written first, and is valid in both the old and the new database. If a
 * node is still running during the move, it finds its tables missing and writes nothing.
 */
import { errno, errnoOf } from '../../../connections/mysql/errors.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { layoutColumn, layoutsIn, layoutOf, tableNamesOf } from './table-name-layouts.ts'
import { ownerSessionsQuery } from '../orphaned-sessions.ts'
import { type QueryFunction, findTableLocations, locationError, quoted, qualifyTable, withNote } from './location.ts'
import { parseXaRecover } from '../prepared-branches.ts'

const namesMax = 10

const databaseDeniedErrno = 1044

/** CREATE DATABASE IF NOT EXISTS requires the CREATE privilege even if the database exists. */
export async function createDatabaseIfMissing(query: QueryFunction, name: string, location: string): Promise<void> {
  if ((await query(`select 1 from information_schema.schemata where schema_name = '${location}'`)).length > 0) return
  try {
    await query(`create database if not exists ${quoted(location)}`)
  } catch (error) {
    if (errnoOf(error) !== databaseDeniedErrno) throw error
    throw new HeadraceError(
      'engine-refused',
      `The account of MySQL '${name}' may not create the database ${location}. Migrate with an account that has this privilege, or run: grant all on ${quoted(location)}.* to the account.`,
    )
  }
}

/** Evaluates an SQL expression, and runs the resulting string as a statement. */
export const runDynamicSql = async (query: QueryFunction, text: string): Promise<unknown> =>
  query(String((await query(`select ${text} as text`))[0]?.['text']))

/**
 * `to` must be the handle's `location`. Returns messages that describe what was done, and none if the tables are
 * already there or do not exist. Throws 'option-invalid' or 'tables-outdated' for a wrong location, and
 * 'engine-refused' while the tables are in use.
 */
export async function moveTables(query: QueryFunction, name: string, location: string | null, to: string): Promise<string[]> {
  const locations = await findTableLocations(query, location)
  if (to !== locations.location)
    throw new HeadraceError(
      'option-invalid',
      `MySQL '${name}' would not find Headrace's tables in ${to}, so they were not moved. First set headraceSchema: '${to}' for this database, or use --only to skip the database.`,
    )
  const [from] = locations.otherLocations
  if (locations.servedDatabase !== null || locations.otherLocations.length > 1) {
    const refusal = locationError(name, locations)
    if (refusal !== null) throw refusal
  }
  if (from === undefined) return []
  const layout = layoutOf((await query(`select ${layoutColumn(from)}`))[0], layoutsIn(from))
  const refuse = (what: string, names: readonly string[], remedy: string): void => {
    if (names.length === 0) return
    const examples = names.slice(0, namesMax).join(', ')
    throw new HeadraceError('engine-refused', `Headrace's tables in MySQL '${name}' were not moved: ${what} (${examples}). ${remedy}`)
  }
  // Use READ UNCOMMITTED to see the marker rows of prepared branches, which are not committed yet.
  await query('set session transaction isolation level read uncommitted')
  refuse('nodes use them', await findRunningOwners(query, layout.epochs), 'Stop the nodes first.')
  refuse(
    'branches are prepared',
    await findPreparedGids(query, layout.branches),
    'Let a node finish them, or resolve them by hand: headrace tx ls.',
  )
  if (location !== null) await createDatabaseIfMissing(query, name, location)
  const notedLocations = [from, to].filter((each) => each !== locations.database)
  await runDynamicSql(query, withNote(`alter table ${qualifyTable(from, 'headrace_meta')}`, notedLocations))
  const renames = tableNamesOf(layout).map((table) => `${qualifyTable(from, table)} to ${qualifyTable(to, table)}`)
  await query(`rename table ${renames.join(', ')}`)
  return [`Moved the tables of Headrace from ${from} to ${to}.`]
}

/** Returns the deployment names of the apps whose owner has a MySQL session that is visible to this account. */
async function findRunningOwners(query: QueryFunction, epochs: string): Promise<string[]> {
  const rows = await query(`select distinct cast(deployment as char) as deployment from ${epochs}`)
  const running: string[] = []
  for (const deployment of new Set(rows.map((row) => String(row['deployment']).replace(/\/[^/]*$/, ''))))
    if ((await query(ownerSessionsQuery(deployment))).length > 0) running.push(deployment)
  return running
}

/** The server lists the branches of all its databases, so only those with a marker in this database count. */
async function findPreparedGids(query: QueryFunction, branches: string): Promise<string[]> {
  const listed = await query('xa recover').catch((error: unknown) => {
    // The account may not list prepared branches. That is safe, because on MySQL, RENAME TABLE waits for any prepared branch.
    if (errnoOf(error) === errno.xaFailed) return []
    throw error
  })
  const plain = parseXaRecover(listed).filter(({ gid, participant }) => /^[\w-]+$/.test(gid + participant))
  if (plain.length === 0) return []
  const keys = plain.map(({ gid, participant }) => `('${gid}', '${participant}')`).join(', ')
  return (await query(`select cast(gid as char) as gid from ${branches} where (gid, participant) in (${keys})`)).map((row) =>
    String(row['gid']),
  )
}
