/**
 * Decides whether an app that names a PostgreSQL database as home has a home in a file that must move there. Changes
 * nothing.
 *
 * A data directory may be shared with other apps, or may be a developer's while the databases are in production. So a
 * file moves only if the app's databases belong to it, if it has never had a database, or if the user names the file.
 */
import { existsSync } from 'node:fs'
import type { ParticipantHandle } from '../../databases/participant-contract.ts'
import { claimGidOf, claimPrefix } from '../../databases/sql/ownership-claim-key.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { HomeOptions } from '../contract.ts'
import { homeFileOf, homeServerOf, isOnServer } from '../file-locations.ts'
import { openPendingJournal } from '../journal/open.ts'
import { refuseOtherHome } from '../postgres/start.ts'
import { claimsMax, deploymentOf } from '../servers/recovery.ts'
import { checkIntegrity } from '../sqlite/integrity-check.ts'
import { type HomeSummary, homesIn, readHomeSummary } from '../sqlite/read-only-home.ts'
import { type ExistingHome, noneIfTablesMissing, readExistingHome, withParticipant } from './existing-home.ts'

export interface MoveOptions extends HomeOptions {
  /** The home file, if the user has named it. Otherwise the file is `home.sqlite` in the data directory. */
  readonly file: string | null
}

/**
 * - `pending`: the file must move, or its move was interrupted.
 * - `journal`: the file is a journal of version 0.1.0, which the first start imports.
 * - `unproven`: the file is a home, but nothing shows that it is this app's.
 */
export interface MovePlan {
  readonly state: 'pending' | 'journal' | 'unproven'
  readonly path: string
}

/** Returns null if nothing must move. Throws 'database-claimed' or 'data-diverged' if file and databases do not match. */
export async function planMove(options: MoveOptions): Promise<MovePlan | null> {
  const handle = homeServerOf(options) as ParticipantHandle
  const path = options.file ?? homeFileOf({ ...options, home: null }).path
  const home = await withParticipant(handle, options, readExistingHome)
  if (home !== null) refuseOtherHome(handle.name, { app: home.app }, { app: options.app, queue: null })
  const file = readHomeSummary(path, true)
  // An unreadable file may be this app's home. The check reports what is wrong with the file.
  if (file === null && home?.isUsed !== true && existsSync(path)) checkIntegrity({ name: 'home', path, schema: null }, true).reader?.close()
  if (file !== null && file.identity === home?.identity && file.move !== 'moved') {
    if (file.move === 'closed') return { state: 'pending', path }
    throw diverged(path, `is a copy from before the move to PostgreSQL '${handle.name}'. No node can run on this copy. Move it away.`)
  }
  const claims = await readClaims(options)
  const source = file?.isHome === true && file.move !== 'moved' && isOurs(file, claims, home, options) ? file : null
  if (source !== null && home?.isUsed === true)
    throw new HeadraceError(
      'database-claimed',
      `PostgreSQL '${handle.name}' already has another home of the app '${options.app}', which has accepted commands, so ${path} cannot move there. Name another database as home. If the file is no longer needed, move it away.`,
      { details: { database: handle.name, path } },
    )
  if (source === null && options.file !== null && (file === null || file.identity !== home?.identity))
    throw diverged(path, `is not the home of the app '${options.app}'. Pass the app's data directory, or its home file.`)
  const journal = source === null && home?.isUsed !== true ? openPendingJournal(options.dataDir) : null
  journal?.close()
  const known = [home, source, journal].flatMap((each) => (each === null ? [] : [deploymentOf(each.identity)]))
  const foreign = claims.find(({ gid, owner }) => gid === claimGidOf(options.app) && !known.includes(owner))
  if (foreign !== undefined)
    throw new HeadraceError(
      'database-claimed',
      `Database '${foreign.database}' belongs to a home (${foreign.owner}) that is neither in PostgreSQL '${handle.name}' nor in ${path}. To move that home, pass the app's data directory with --data. If one of the app's SQLite databases was home, pass that file. If that home is permanently lost, release the databases with --release.`,
      { details: { database: foreign.database, owner: foreign.owner } },
    )
  if (source !== null) return { state: 'pending', path }
  if (journal !== null) return { state: 'journal', path: journal.file.path }
  // Next to a used home in PostgreSQL, only a file that has run this app is worth a warning.
  const isWorthWarning = (each: HomeSummary | null): boolean =>
    each?.isUsed === true && (home?.isUsed !== true || each.claims.includes(claimGidOf(options.app)))
  const other = homesIn(options.dataDir).find((each) => isWorthWarning(readHomeSummary(each)))
  return other === undefined ? null : { state: 'unproven', path: other }
}

interface Claim {
  readonly database: string
  readonly gid: string
  readonly owner: string
}

async function readClaims(options: HomeOptions): Promise<Claim[]> {
  const claims: Claim[] = []
  for (const handle of options.databases.filter(isOnServer)) {
    const rows = await withParticipant(handle, options, (server) => server.decisions(claimPrefix, claimsMax).catch(noneIfTablesMissing))
    claims.push(...rows.map(({ gid, participants: [owner = ''] }) => ({ database: handle.name, gid, owner })))
  }
  return claims
}

function isOurs(file: HomeSummary, claims: readonly Claim[], home: ExistingHome | null, options: MoveOptions): boolean {
  const hasRunApp = file.claims.includes(claimGidOf(options.app))
  // A stored home may not record its app.
  const mayBeOurs = hasRunApp || file.claims.length === 0
  // Another app may use the same databases, so a claim under another name counts only if the file does not tell otherwise.
  if (claims.some(({ gid, owner }) => owner === deploymentOf(file.identity) && (mayBeOurs || gid === claimGidOf(options.app)))) return true
  if (options.file !== null) return mayBeOurs
  return hasRunApp && file.isUsed && file.databases.length === 0 && home?.isUsed !== true
}

const diverged = (path: string, why: string): HeadraceError => new HeadraceError('data-diverged', `${path} ${why}`, { details: { path } })
