/** Lives of a node whose disk loses power under it. */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { pause } from '../../src/std/async/backoff.ts'
import type { Disk } from './disk.ts'
import type { AppProcess } from './process.ts'
import type { ProcessPlan, Scenario } from './scenario.ts'

/**
 * When the power fails: after a number of acknowledgements, or during the first start. `startingMs` counts from the
 * creation of the data directory, so that the cut meets the node at its files, however slowly the node loads.
 */
export type Cut = { readonly killAtAcknowledged: number } | { readonly startingMs: number }

/** A node on a disk that loses power, once in each life. */
export function powerCuts(seed: number, disk: Disk, cuts: readonly Cut[]): Pick<Scenario, 'dataDir' | 'seed' | 'processes' | 'refusals'> {
  const dataDir = join(disk.folder, 'data')
  const processes = cuts.map(
    (cut): ProcessPlan => ({
      ...('startingMs' in cut ? { killAfterMs: 0 } : cut),
      killer: async (process) => {
        const cutPower = await disk.switch()
        if ('startingMs' in cut) await intoStart(process, dataDir, cut.startingMs)
        // While ext4 shuts down, a sync that is under way may succeed although its metadata is lost: nobody hears of it.
        process.ignoreOutput()
        await cutPower()
        await process.kill()
      },
      afterwards: () => disk.powerOn(),
    }),
  )
  return { dataDir, seed, processes, refusals: { next: 'storage-failed' } }
}

/** Waits no longer than the start takes. On a fast machine, the node could otherwise finish all its work before the cut. */
async function intoStart(process: AppProcess, dataDir: string, ms: number): Promise<void> {
  while (!existsSync(dataDir) && process.exit === null) await pause(1)
  await Promise.race([pause(ms), process.started])
}
