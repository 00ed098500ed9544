/**
 * Which database is the home of an app that names none: the one that its data
 * has. Only an app without data gets the default of its definition.
 *
 * Apps may share a data directory, so a `home.sqlite` there need not be ours. What
 * proves it is the mark of one of our files, or our claim, in it or on a server.
 */
import { existsSync } from 'node:fs'
import { HeadraceError } from '../std/errors/errors.ts'
import { serversBelongTo } from './servers/claims.ts'
import type { HomeOptions } from './contract.ts'
import { filesOf, homeFileOf, homeServerOf } from './file-locations.ts'
import { checkIntegrity } from './sqlite/integrity-check.ts'
import { type HomeSummary, readHomeSummary } from './sqlite/inspect.ts'
import { isBeingReplaced } from './sqlite/backup/atomic-replace.ts'
import { claimGidOf } from '../databases/sql/database-claim.ts'

/** Answers as `HomeOptions.home`. Changes nothing. Throws 'data-diverged', and 'engine-unavailable' after `databaseWaitMs`. */
export async function chooseHome(options: HomeOptions): Promise<string | null> {
  const files = filesOf(options).map((file) => ({ ...file, summary: readHomeSummary(file.path) }))
  const existingHome = files.find(({ path, summary }) => summary?.isHome === true || isBeingReplaced(path))
  if (existingHome !== undefined) return existingHome.name
  const file = homeFileOf({ ...options, home: null })
  const { path } = file
  const atDefaultPath = files.find((each) => each.path === path)
  if (atDefaultPath !== undefined) return atDefaultPath.name
  if (files.some(({ summary }) => summary !== null) || isBeingReplaced(path)) return null
  const own = readHomeSummary(path)
  // One that cannot be read may be ours: the start says what is wrong with it.
  if (own === null && existsSync(path)) checkIntegrity(file, true).reader?.close()
  if (own?.isHome !== true) return options.home
  if (await isOurs(own, options)) return null
  // An app that was renamed, or whose servers are new, and that has no other default, is known by the names of its databases.
  if (options.home !== null || options.databases.some(({ name }) => own.databases.includes(name))) return options.home
  throw new HeadraceError(
    'data-diverged',
    `${path} is the home of another app (its databases: ${own.databases.join(', ') || 'no others'}). Give this app a data directory of its own${files.length === 0 ? '' : ', or specify one of its files as home'}. Nothing was changed.`,
    { details: { path } },
  )
}

async function isOurs({ identity, isUsed, databases, claims }: HomeSummary, options: HomeOptions): Promise<boolean> {
  // Without databases nothing but a claim tells whose it is, and a home of the second release has none.
  const isClaimed =
    claims.includes(claimGidOf(options.app)) || (databases.length === 0 && (claims.length === 0 || options.databases.length === 0))
  if (isClaimed && homeServerOf(options) === undefined) return true
  // A database that could be home itself says which one the app has, unless it is new or was released.
  return (await serversBelongTo(identity, options)) ?? (claims.includes(claimGidOf(options.app)) && isUsed)
}
