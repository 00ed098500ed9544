/** Finds the home of an app for a subcommand that has the app's file, but does not start the app. */
import { resolve } from 'node:path'
import type { App } from '../../../process/app-contract.ts'
import type { HomeOptions } from '../../../home/contract.ts'
import { isOnServer, otherServersOf } from '../../../home/file-locations.ts'
import type { SpecifiedDatabases } from './database-arguments.ts'

/** `home` is still the definition's default (see `withChosenHome`). An unavailable server is not waited for. */
export function homeOptionsOf(
  { definition }: App,
  { participants }: Pick<SpecifiedDatabases, 'participants'>,
  data: string | undefined,
): HomeOptions {
  const { name: app, home, options } = definition
  const databases = definition.databases.map((handle) => participants.find(({ name }) => name === handle.name) ?? handle)
  return { ...options, app, dataDir: resolve(data ?? options.dataDir), databases, home, queue: null, databaseWaitMs: 0 }
}

/** Returns the options with the home that a start would use. Throws the errors of `chooseHome`. */
export async function withChosenHome({ definition }: App, options: HomeOptions): Promise<HomeOptions> {
  if (definition.namesHome === true) return options
  return { ...options, home: await (await import('../../../home/choose-home.ts')).chooseHome(options) }
}

/** Returns the names of the app's handles that refer to the database `home`. The list is empty if home is a file. */
export function homeNamesOf({ definition: { databases } }: App, home: string | null): string[] {
  const others = otherServersOf({ databases, home })
  return databases.filter(isOnServer).flatMap((handle) => (others.includes(handle) ? [] : [handle.name]))
}
