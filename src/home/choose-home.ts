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
import { examine } from './sqlite/integrity-check.ts'
import { type Glance, glanceAt } from './sqlite/inspect.ts'
import { isBeingReplaced } from './sqlite/backup/atomic-replace.ts'
import { claimOf } from '../databases/sql/database-claim.ts'

/** Answers as `HomeOptions.home`. Changes nothing. Throws 'data-diverged', and 'engine-unavailable' after `databaseWaitMs`. */
export async function homeOfData(options: HomeOptions): Promise<string | null> {
  const files = filesOf(options).map((file) => ({ ...file, seen: glanceAt(file.path) }))
  const kept = files.find(({ path, seen }) => seen?.isHome === true || isBeingReplaced(path))
  if (kept !== undefined) return kept.name
  const file = homeFileOf({ ...options, home: null })
  const { path } = file
  const inItsPlace = files.find((each) => each.path === path)
  if (inItsPlace !== undefined) return inItsPlace.name
  if (files.some(({ seen }) => seen !== null) || isBeingReplaced(path)) return null
  const own = glanceAt(path)
  // One that cannot be read may be ours: the start says what is wrong with it.
  if (own === null && existsSync(path)) examine(file, true).reader?.close()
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

async function isOurs({ identity, isUsed, databases, claims }: Glance, options: HomeOptions): Promise<boolean> {
  // Without databases nothing but a claim tells whose it is, and a home of the second release has none.
  const isClaimed =
    claims.includes(claimOf(options.app)) || (databases.length === 0 && (claims.length === 0 || options.databases.length === 0))
  if (isClaimed && homeServerOf(options) === undefined) return true
  // A database that could be home itself says which one the app has, unless it is new or was released.
  return (await serversBelongTo(identity, options)) ?? (claims.includes(claimOf(options.app)) && isUsed)
}
