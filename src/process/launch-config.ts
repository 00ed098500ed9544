/** The app that the processes of a node are told to load. */
import { resolve } from 'node:path'
import { type Definition, commandSourceOf } from '../app/definition.ts'
import { flagName, type Limits } from '../app/options.ts'
import type { LogEngine } from '../command-log/contract.ts'
import type { QueueEngine } from '../queue/contract.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { makeFolder } from '../std/os/private-files.ts'
import { errorMessage } from '../std/errors/thrown.ts'
import { loadApp } from './app-file.ts'

export interface LaunchConfig {
  readonly file: string
  /** Default: that of the app. */
  readonly dataDir?: string
  /** Url of the queue that commands go through instead of that of the app, or 'none'. */
  readonly queue?: string
  /** Limits that were given from outside. Processes find them in their environment, too. */
  readonly limits?: { readonly [Name in keyof Limits]?: number }
}

export interface LaunchedApp {
  readonly definition: Definition
  readonly dataDir: string
  readonly leaveQueue: boolean
}

/** Loads the app of an order. Throws 'option-invalid' for a limit that the file itself sets to something else. */
export async function loadConfiguredApp({ file, dataDir, queue, limits = {} }: LaunchConfig): Promise<LaunchedApp> {
  const { definition } = await loadApp(file)
  for (const [name, value] of Object.entries(limits)) {
    const actual = definition.options[name as keyof Limits]
    if (actual !== value)
      throw new HeadraceError(
        'option-invalid',
        `${flagName(name)} ${value} has no effect: ${file} itself sets ${name} to ${actual}. Remove it there, or leave the flag out.`,
      )
  }
  const folder = resolve(dataDir ?? definition.options.dataDir)
  if (queue === undefined) return { definition, dataDir: folder, leaveQueue: false }
  return {
    definition: { ...definition, ...commandSourceOf(queue === 'none' ? queue : await queueFrom(queue, folder)) },
    dataDir: folder,
    leaveQueue: queue === 'none',
  }
}

/** A node consumes every partition: together they may hold this many times their number. */
const partitionPrefetch = 1_000

async function queueFrom(url: string, dataDir: string): Promise<QueueEngine | LogEngine> {
  // A file of the queue may be meant to live there.
  makeFolder(dataDir)
  const { logFromUrl, queueEngineFromUrl } = await import('../engines/open-engine.ts')
  try {
    return (await logFromUrl(url)) ?? (await queueEngineFromUrl(url, { make: true, prefetch: partitionPrefetch }))
  } catch (error) {
    if (HeadraceError.is(error)) throw error
    throw new HeadraceError('option-invalid', errorMessage(error))
  }
}
