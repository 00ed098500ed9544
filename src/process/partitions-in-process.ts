/** Runs a partition in the process of its agent, for an app object. The partitions then share one core, and overlap only their waits. */
import { rmSync } from 'node:fs'
import type { StartPartition } from '../partitions/contract.ts'
import { openPartition } from '../partitions/open-partition.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { makePaths } from './paths.ts'

export const startInProcess: StartPartition = (launch, options) => {
  const paths = makePaths()
  const lifetime = new Lifetime()
  const ready = openPartition({ ...options, stopping: lifetime.signal }, launch, paths.partition)
  return {
    path: paths.partition,
    ready,
    stop: () =>
      lifetime.close(async () => {
        await (await ready.catch(() => undefined))?.stop()
        rmSync(paths.folder, { recursive: true, force: true })
      }),
  }
}
