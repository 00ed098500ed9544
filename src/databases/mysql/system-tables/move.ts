/**
 * Moves Headrace's tables to another database of the server (`location.ts`), by one RENAME TABLE: all or none.
 * The note is written before, and is true in both places. A node that runs all the same finds its
 * tables missing, and writes nothing.
 */
import { errno, errnoOf } from '../../../connections/mysql/errors.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { layoutColumn, layoutsIn, layoutOf, tablesOf } from './layout.ts'
import { sessionsOf } from '../orphaned-sessions.ts'
import { type Ask, findSets, placeRefusal, quoted, tableIn, withNote } from './location.ts'
import { preparedOn } from '../prepared-branches.ts'

/** Names that a refusal lists. */
const namesMax = 10

/** The error of the server for an account that may not. */
const databaseDenied = 1044

/** Only when it is missing: the statement needs the right to create it even when it exists. */
export async function makeDatabase(ask: Ask, name: string, place: string): Promise<void> {
  if ((await ask(`select 1 from information_schema.schemata where schema_name = '${place}'`)).length > 0) return
  try {
    await ask(`create database if not exists ${quoted(place)}`)
  } catch (error) {
    if (errnoOf(error) !== databaseDenied) throw error
    throw new HeadraceError(
      'engine-refused',
      `The account of MySQL '${name}' may not create the database ${place}. Migrate with an account that has this privilege, or run: grant all on ${quoted(place)}.* to the account.`,
    )
  }
}

/** Runs the statement that an expression in SQL gives. */
export const runText = async (ask: Ask, text: string): Promise<unknown> => ask(String((await ask(`select ${text} as text`))[0]?.['text']))

/**
 * Only to the `place` in which the handle looks for them. Gives what was done: nothing when they are there, or nowhere.
 * Throws 'option-invalid', 'tables-outdated', and 'engine-refused' while they are in use.
 */
export async function moveTables(ask: Ask, name: string, place: string | null, to: string): Promise<string[]> {
  const sets = await findSets(ask, place)
  if (to !== sets.place)
    throw new HeadraceError(
      'option-invalid',
      `MySQL '${name}' would not find Headrace's tables in ${to}, so they were not moved. First set headraceSchema: '${to}' for this database, or use --only to skip the database.`,
    )
  const [from] = sets.elsewhere
  if (sets.served !== null || sets.elsewhere.length > 1) {
    const refusal = placeRefusal(name, sets)
    if (refusal !== null) throw refusal
  }
  if (from === undefined) return []
  const layout = layoutOf((await ask(`select ${layoutColumn(from)}`))[0], layoutsIn(from))
  const refuse = (what: string, names: readonly string[], remedy: string): void => {
    if (names.length === 0) return
    const some = names.slice(0, namesMax).join(', ')
    throw new HeadraceError('engine-refused', `Headrace's tables in MySQL '${name}' were not moved: ${what} (${some}). ${remedy}`)
  }
  // What a prepared branch has written is not committed.
  await ask('set session transaction isolation level read uncommitted')
  refuse('nodes use them', await runningOwners(ask, layout.epochs), 'Stop the nodes first.')
  refuse(
    'branches are prepared',
    await preparedIn(ask, layout.branches),
    'Let a node finish them, or resolve them by hand: headrace tx ls.',
  )
  if (place !== null) await makeDatabase(ask, name, place)
  const places = [from, to].filter((each) => each !== sets.database)
  await runText(ask, withNote(`alter table ${tableIn(from, 'headrace_meta')}`, places))
  const renames = tablesOf(layout).map((table) => `${tableIn(from, table)} to ${tableIn(to, table)}`)
  await ask(`rename table ${renames.join(', ')}`)
  return [`Moved the tables of Headrace from ${from} to ${to}.`]
}

/** The deployments whose owner has a session that this account can see. */
async function runningOwners(ask: Ask, epochs: string): Promise<string[]> {
  const rows = await ask(`select distinct cast(deployment as char) as deployment from ${epochs}`)
  const running: string[] = []
  for (const deployment of new Set(rows.map((row) => String(row['deployment']).replace(/\/[^/]*$/, ''))))
    if ((await ask(sessionsOf(deployment))).length > 0) running.push(deployment)
  return running
}

/** The server lists the branches of all its databases: ours are those with a marker here. */
async function preparedIn(ask: Ask, branches: string): Promise<string[]> {
  const listed = await ask('xa recover').catch((error: unknown) => {
    // MySQL, for an account that may not list them. There RENAME TABLE waits for a prepared branch.
    if (errnoOf(error) === errno.xaFailed) return []
    throw error
  })
  const plain = preparedOn(listed).filter(({ gid, participant }) => /^[\w-]+$/.test(gid + participant))
  if (plain.length === 0) return []
  const keys = plain.map(({ gid, participant }) => `('${gid}', '${participant}')`).join(', ')
  return (await ask(`select cast(gid as char) as gid from ${branches} where (gid, participant) in (${keys})`)).map((row) =>
    String(row['gid']),
  )
}
