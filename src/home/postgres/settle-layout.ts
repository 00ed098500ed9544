/** Brings the databases of an app with partitions into the state in which nodes can start: checked, and with a complete layout. */
import type { ParticipantHandle } from '../../databases/participant-contract.ts'
import { isRetryable } from '../../std/async/retry.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { HomeOptions } from '../contract.ts'
import type { DeclaredLayout } from '../partition-layout.ts'
import { retryWhileUnavailable } from '../servers/recovery.ts'
import { checkConnections, checkRoot, completeLayout, createLayout, type Root, type RootOptions, readRoot } from './partition-layout.ts'

/** How long a start waits for the remaining shards once one shard has responded. */
const shardWaitMs = 2_000
/** A round ends early if a database has changed since it was read. This many allow for several nodes that start together. */
const roundsMax = 20

/**
 * Returns the databases that respond, each with its layout. Only a new app needs all of its shards. Throws
 * 'partitions-differ' or 'database-unfit' before anything is written, and 'engine-unavailable' after `databaseWaitMs`.
 */
export function settleLayout(
  handles: readonly ParticipantHandle[],
  declared: DeclaredLayout,
  options: RootOptions & Pick<HomeOptions, 'stopping' | 'isRestart'>,
): Promise<Root[]> {
  const settle = async (): Promise<Root[]> => {
    for (let round = 1, differences = 0; ; round++) {
      try {
        const roots = await settleOnce(handles, declared, options)
        if (roots !== null) return roots
      } catch (error) {
        // The shards are not read at the same instant, so a difference may only be another node's work in progress.
        const mayBeRace =
          HeadraceError.is(error) && (error.code === 'home-taken' || (error.code === 'partitions-differ' && ++differences === 1))
        if (!mayBeRace || round >= roundsMax) throw error
      }
    }
  }
  return retryWhileUnavailable(settle, performance.now() + options.databaseWaitMs, options)
}

/** A wrong configuration, or a race with another node, ends the whole step. Any other error makes only its shard unavailable. */
const concernsAllShards = (error: unknown): boolean =>
  HeadraceError.is(error) &&
  ['partitions-differ', 'database-claimed', 'tables-missing', 'node-name-taken', 'node-version-differs', 'home-taken'].includes(error.code)

/** Returns the results of the databases on which a step of the start has succeeded. Throws if there are none. */
export async function withoutUnusable<T>(steps: readonly Promise<T>[]): Promise<T[]> {
  const results = await Promise.allSettled(steps)
  const errors = results.flatMap((each): unknown[] => (each.status === 'rejected' ? [each.reason] : []))
  for (const error of errors) if (concernsAllShards(error)) throw error
  if (errors.length === steps.length) throw errors.find((error) => !isRetryable(error)) ?? errors[0]
  return results.flatMap((each) => (each.status === 'fulfilled' ? [each.value] : []))
}

/** Returns null if the layout has just been created, and must be read again. */
async function settleOnce(handles: readonly ParticipantHandle[], declared: DeclaredLayout, options: RootOptions): Promise<Root[] | null> {
  const reads = handles.map((handle, index) => readRoot(handle, handles.length === 1 ? undefined : index, options.app))
  await Promise.any(reads).catch(() => undefined)
  const timedReads = reads.map((read, index) => withTimeout(read, shardWaitMs, () => throwSilent(index)))
  const roots = await withoutUnusable(timedReads)
  for (const root of roots) checkRoot(root, declared, roots)
  const layouts = roots.flatMap(({ layout }) => (layout === null || layout === 'unpartitioned' ? [] : [layout]))
  // A new app needs all of its shards.
  if (layouts.every(({ isIncomplete }) => isIncomplete)) await Promise.all(timedReads)
  checkConnections(roots, layouts[0]?.count ?? declared.count)
  if (layouts.length === roots.length)
    return withoutUnusable(roots.map(async (root) => ({ ...root, layout: await completeLayout(root, declared, options) })))
  await createLayout(roots, declared, options)
  return null
}

function throwSilent(shard: number): never {
  throw new HeadraceError('engine-unavailable', `Shard ${shard} does not respond.`)
}
