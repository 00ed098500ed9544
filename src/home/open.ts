/** Finds and opens an app's home, which is either a SQLite file or a PostgreSQL database. */
import { existsSync } from 'node:fs'
import { resolve } from 'node:path'
import { publish } from '../std/diagnostics.ts'
import { chooseHome } from './choose-home.ts'
import type { DecidingHome, Home, HomeOptions, OpenHome } from './contract.ts'
import { appFilesOf, filesOf, homeFileOf, homeServerOf, otherServersOf, serverNamesOf } from './file-locations.ts'
import type { LastBatchStore, NodeIdentity, SharedHome } from './cluster-contract.ts'
import { refuseMissingPartition } from './sqlite/partition-layout.ts'
import { openSqliteHome } from './sqlite/start.ts'
import { withServers } from './servers/with-servers.ts'

export interface FindHomeOptions {
  /** True if the app's definition specifies its home explicitly. */
  readonly named: boolean
  readonly commands: readonly string[]
  readonly outcomesMax: number
}

/**
 * Finds the app's home before startup, and imports any journal that version 0.1.0 left in the data directory. Returns
 * the name of the home database, or null if home is a separate file (see `HomeOptions.home`).
 */
export async function findHome(options: HomeOptions, { named, commands, outcomesMax }: FindHomeOptions): Promise<string | null> {
  const path = resolve(options.dataDir, 'journal.sqlite')
  const mayHaveJournal = (existsSync(path) || existsSync(`${path}-wal`)) && !filesOf(options).some((file) => file.path === path)
  const hasJournal = mayHaveJournal && (await (await import('./journal/app-ownership-check.ts')).hasJournal(options, commands))
  // By default, import the journal into a home in a SQLite file. With a home in PostgreSQL, the app could not use a
  // SQLite file, and no other app could use that database.
  const defaultHome = hasJournal && homeServerOf(options) !== undefined ? null : options.home
  const home = named ? options.home : await chooseHome({ ...options, home: defaultHome })
  if (hasJournal) await (await import('./journal/import.ts')).importJournal({ ...options, home }, outcomesMax)
  return home
}

export const openHome: OpenHome = async (options) => {
  const startedAt = performance.now()
  const handle = homeServerOf(options)
  if (handle === undefined && options.partition !== undefined) refuseMissingPartition(homeFileOf(options).path)
  // Import lazily, so that apps without PostgreSQL do not load this module.
  const home =
    handle === undefined
      ? await openHomeWithoutServers(options)
      : await (await import('./postgres/start.ts')).openPostgresHome(options, handle)
  await reportRecovery(home, options.app, startedAt)
  return withServers(home, otherServersOf(options), options)
}

/** Connects to a home that several nodes can share. Returns null if home is a SQLite file, which supports only one node. */
export async function shareHome(options: HomeOptions, identity: NodeIdentity, lastBatchStore?: LastBatchStore): Promise<SharedHome | null> {
  const handle = homeServerOf(options)
  if (handle === undefined) return null
  const { sharePostgresHome } = await import('./postgres/cluster.ts')
  return sharePostgresHome(options, handle, identity, lastBatchStore)
}

async function reportRecovery(home: Home, app: string, startedAt: number): Promise<void> {
  const { waiting } = await home.counts().catch(async (error: unknown) => {
    // The caller never gets this home, so close it here. The original error is more informative than one from closing.
    await home.close().catch(() => undefined)
    throw error
  })
  publish('headrace:recovery', () => ({ app, queued: waiting, redone: home.redone, ms: performance.now() - startedAt }))
}

/** Opens home and the app's SQLite files, but not the app's databases on servers. */
export function openHomeWithoutServers(options: Omit<HomeOptions, 'databaseWaitMs' | 'statementTimeoutMs'>): Promise<DecidingHome> {
  return openSqliteHome({ ...options, ...appFilesOf(options), servers: serverNamesOf(options) })
}
