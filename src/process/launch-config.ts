/** Specifies which app the processes of a node load, and with which overrides. */
import { resolve } from 'node:path'
import { type Definition, commandSourceOf } from '../app/definition.ts'
import { flagName, type Limits } from '../app/options.ts'
import type { LogEngine } from '../components/log/contract.ts'
import type { QueueEngine } from '../components/queue/contract.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { makeFolder } from '../std/os/private-files.ts'
import { errorMessage } from '../std/errors/thrown-values.ts'
import { loadApp } from './app-file.ts'

export interface LaunchConfig {
  readonly file: string
  /** Default: the directory that the app configures. */
  readonly dataDir?: string
  /** The URL of a command queue to use instead of the queue that the app configures, or 'none' to use no queue. */
  readonly queue?: string
  /** Limits that were set outside the app, such as by command-line flags. The processes also receive them as environment variables. */
  readonly limits?: { readonly [Name in keyof Limits]?: number }
}

export interface LaunchedApp {
  readonly definition: Definition
  readonly dataDir: string
  readonly leaveQueue: boolean
}

/** Throws 'option-invalid' if the app's file sets one of the given limits to a different value. */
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

/** A node consumes all partitions of the queue, so it may hold this many messages times the number of partitions. */
const partitionPrefetch = 1_000

async function queueFrom(url: string, dataDir: string): Promise<QueueEngine | LogEngine> {
  // Create the data directory first, because the queue's file may be located in it.
  makeFolder(dataDir)
  const { logFromUrl, queueEngineFromUrl } = await import('../components/engines/open-engine.ts')
  try {
    return (await logFromUrl(url)) ?? (await queueEngineFromUrl(url, { make: true, prefetch: partitionPrefetch }))
  } catch (error) {
    if (HeadraceError.is(error)) throw error
    throw new HeadraceError('option-invalid', errorMessage(error))
  }
}
