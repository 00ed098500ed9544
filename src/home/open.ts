/** Opens home, wherever the app has it. */
import { existsSync } from 'node:fs'
import { resolve } from 'node:path'
import { publish } from '../std/diagnostics.ts'
import { chooseHome } from './choose-home.ts'
import type { DecidingHome, Home, HomeOptions, OpenHome } from './contract.ts'
import { appFilesOf, filesOf, homeFileOf, homeServerOf, isOnServer, serverNamesOf } from './file-locations.ts'
import type { LastBatchStore, NodeIdentity, SharedHome } from './cluster-contract.ts'
import { readHomeSummary } from './sqlite/inspect.ts'
import { openSqliteHome } from './sqlite/start.ts'
import { withServers } from './servers/two-phase-batch.ts'

export interface FindHomeOptions {
  /** Whether the app names its home. */
  readonly named: boolean
  /** The names of its commands. */
  readonly commands: readonly string[]
  readonly outcomesMax: number
}

/** Before a start: finds the home of an app, and gives it what the first release has left in the data directory. Answers as `HomeOptions.home`. */
export async function findHome(options: HomeOptions, { named, commands, outcomesMax }: FindHomeOptions): Promise<string | null> {
  const path = resolve(options.dataDir, 'journal.sqlite')
  const mayHaveJournal = (existsSync(path) || existsSync(`${path}-wal`)) && !filesOf(options).some((file) => file.path === path)
  const hasJournal = mayHaveJournal && (await (await import('./journal/ownership.ts')).hasJournal(options, commands))
  // A journal stays in a file. In PostgreSQL the app could have no further database, and the database no other app.
  const defaultHome = hasJournal && homeServerOf(options) !== undefined ? null : options.home
  const home = named ? options.home : await chooseHome({ ...options, home: defaultHome })
  if (hasJournal) await (await import('./journal/import.ts')).importJournal({ ...options, home }, outcomesMax)
  return home
}

/** The `outcomesMax` that the app had when its home took a journal over; null when it has not. */
export function firstOutcomesMax(options: HomeOptions): number | null {
  return homeServerOf(options) === undefined ? (readHomeSummary(homeFileOf(options).path)?.firstOutcomesMax ?? null) : null
}

export const openHome: OpenHome = async (options) => {
  const startedAt = performance.now()
  const handle = homeServerOf(options)
  if (handle !== undefined) {
    // Who has no PostgreSQL does not load this.
    const { openPostgresHome } = await import('./postgres/start.ts')
    return reportRecovery(await openPostgresHome(options, handle), options.app, startedAt)
  }
  const home = await openHomeWithoutServers(options)
  await reportRecovery(home, options.app, startedAt)
  const servers = options.databases.filter(isOnServer)
  return servers.length === 0 ? home : withServers(home, servers, options)
}

/** The nodes of a home that several can share; null for a home in files, which has one. */
export async function shareHome(options: HomeOptions, identity: NodeIdentity, lastBatchStore?: LastBatchStore): Promise<SharedHome | null> {
  const handle = homeServerOf(options)
  if (handle === undefined) return null
  const { sharePostgresHome } = await import('./postgres/cluster.ts')
  return sharePostgresHome(options, handle, identity, lastBatchStore)
}

async function reportRecovery<T extends Home>(home: T, app: string, startedAt: number): Promise<T> {
  const { waiting } = await home.counts().catch(async (error: unknown) => {
    // Nobody else could close it. What kept it from counting says more than a close that fails.
    await home.close().catch(() => undefined)
    throw error
  })
  publish('headrace:recovery', () => ({ app, queued: waiting, redone: home.redone, ms: performance.now() - startedAt }))
  return home
}

/** Home and the SQLite files of an app, without its databases on servers. */
export function openHomeWithoutServers(options: Omit<HomeOptions, 'databaseWaitMs' | 'statementTimeoutMs'>): Promise<DecidingHome> {
  return openSqliteHome({ ...options, ...appFilesOf(options), servers: serverNamesOf(options) })
}
