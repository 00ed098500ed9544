/**
 * Chooses the home database for an app that does not specify a home. An app with existing data keeps the home that
 * holds the data. Only an app without data gets the default from its definition.
 *
 * Apps may share a data directory, so a `home.sqlite` in that directory may belong to another app. It is known to
 * belong to this app in two cases:
 *
 * - One of the app's SQLite files has a row that records which home it uses.
 * - A *claim*, which assigns this home to the app, is stored in `home.sqlite` or on a database server.
 */
import { existsSync } from 'node:fs'
import { HeadraceError } from '../std/errors/errors.ts'
import { serversBelongTo } from './servers/database-ownership.ts'
import type { HomeOptions } from './contract.ts'
import { filesOf, homeFileOf, homeServerOf, isOnServer } from './file-locations.ts'
import { checkIntegrity } from './sqlite/integrity-check.ts'
import { fileHasAppRows, type HomeSummary, isLostSeparateHome, readHomeSummary } from './sqlite/read-only-home.ts'
import { isBeingReplaced } from './sqlite/backup/atomic-replace.ts'
import { claimGidOf } from '../databases/sql/ownership-claim-key.ts'

/**
 * Returns the name of the home database, or null if home is a separate file (see `HomeOptions.home`). Changes no data.
 * Throws 'data-diverged', 'tables-vanished', or 'engine-unavailable' after `databaseWaitMs`.
 */
export async function chooseHome(options: HomeOptions): Promise<string | null> {
  const files = filesOf(options).map((file) => ({ ...file, summary: readHomeSummary(file.path) }))
  const existingHome = files.find(({ path, summary }) => summary?.isHome === true || isBeingReplaced(path))
  if (existingHome !== undefined) return existingHome.name
  const file = homeFileOf({ ...options, home: null })
  const { path } = file
  const atDefaultPath = files.find((each) => each.path === path)
  if (atDefaultPath !== undefined) return atDefaultPath.name
  if (files.some(({ summary }) => summary !== null) || isBeingReplaced(path)) return null
  const own = readHomeSummary(path, true)
  // The file's home has moved to PostgreSQL. If the app has no home there, opening the file reports the remedy.
  if (own?.move != null) return options.home ?? existingServerHome(options)
  // An unreadable file may be this app's home. Run the startup integrity check, which reports what is wrong with the file.
  if (own === null && existsSync(path)) checkIntegrity(file, true).reader?.close()
  if (own?.isHome === true && (await isOurs(own, options))) return null
  const chosen = options.home ?? (await existingServerHome(options))
  if (chosen !== null && own?.isHome !== true && isLostSeparateHome(path) && files.some((each) => fileHasAppRows(each.path)))
    throw new HeadraceError(
      'tables-vanished',
      `${path} has lost Headrace's tables. If it was this app's home, a resent command would be applied twice, so restore a backup. If it belongs to another app, or to accept the loss, specify '${chosen}' as home.`,
      { details: { path } },
    )
  if (own?.isHome !== true) return chosen
  // Nothing proves that the file belongs to this app. Use it anyway if the app has no other default home and the file
  // lists one of the app's database names. This covers an app that was renamed or moved to new servers.
  if (chosen !== null || options.databases.some(({ name }) => own.databases.includes(name))) return chosen
  throw new HeadraceError(
    'data-diverged',
    `${path} is the home of another app (its databases: ${own.databases.join(', ') || 'no others'}). Give this app a data directory of its own${files.length === 0 ? '' : ', or specify one of its files as home'}. Nothing was changed.`,
    { details: { path } },
  )
}

/** Returns the name of the PostgreSQL database that was the app's home before the app got a further database, or null. */
async function existingServerHome(options: HomeOptions): Promise<string | null> {
  const candidates = options.databases.filter(isOnServer).filter(({ engine }) => engine === 'postgres')
  if (candidates.length === 0 || filesOf(options).length > 0) return null
  return (await import('./postgres/find-home.ts')).findPostgresHome(candidates, options)
}

async function isOurs({ identity, isUsed, databases, claims }: HomeSummary, options: HomeOptions): Promise<boolean> {
  // If the file lists no other databases, only a claim shows which app it belongs to. A stored home may have none.
  const isClaimed =
    claims.includes(claimGidOf(options.app)) || (databases.length === 0 && (claims.length === 0 || options.databases.length === 0))
  if (isClaimed && homeServerOf(options) === undefined) return true
  // A new or released database on a server has no claim, so the claim in the home file decides in that case.
  return (await serversBelongTo(identity, options)) ?? (claims.includes(claimGidOf(options.app)) && isUsed)
}
