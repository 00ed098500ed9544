/** Builds crash scenarios in which the disk of a running node loses power. */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { pause } from '../../src/std/async/backoff.ts'
import { createRandom } from '../../src/std/random.ts'
import type { Disk } from './disk.ts'
import type { AppProcess } from './process.ts'
import { type ProcessPlan, type Scenario, runScenario } from './scenario.ts'
import { builtDist } from './world.ts'

/**
 * Specifies when the power fails: after a number of acknowledgements, or during the first startup. `startingMs` counts
 * from the creation of the data directory, so the power fails while the node is setting up its files, however slowly
 * the node loads.
 */
type Cut = { readonly killAtAcknowledged: number } | { readonly startingMs: number }

/** Returns a scenario that starts one process for each entry of `cuts`, and ends each of these processes with a power cut. */
function powerCuts(seed: number, disk: Disk, cuts: readonly Cut[]): Pick<Scenario, 'dataDir' | 'seed' | 'processes' | 'refusals'> {
  const dataDir = join(disk.folder, 'data')
  const processes = cuts.map(
    (cut): ProcessPlan => ({
      ...('startingMs' in cut ? { killAfterMs: 0 } : cut),
      killer: async (process) => {
        const cutPower = await disk.switch()
        if ('startingMs' in cut) await intoStart(process, dataDir, cut.startingMs)
        // Ignore all further replies. While ext4 shuts down, an in-flight sync may succeed although its metadata is lost. After a
        // real power cut, no client would receive that acknowledgement.
        process.ignoreOutput()
        await cutPower()
        await process.kill()
      },
      afterwards: () => disk.powerOn(),
    }),
  )
  return { dataDir, seed, processes, refusals: { next: 'storage-failed' } }
}

/**
 * Waits until `ms` after the data directory appears, but at most until the startup has finished. On a fast machine, the
 * node could otherwise finish all its work before the power cut.
 */
async function intoStart(process: AppProcess, dataDir: string, ms: number): Promise<void> {
  while (!existsSync(dataDir) && process.exit === null) await pause(1)
  await Promise.race([pause(ms), process.started])
}

const cutsPerStory = 3
/**
 * The latest time of the first power cut, which occurs while the node creates its files. The other cuts occur while the
 * node applies commands.
 */
const startingMsMax = 100
const acknowledgedMax = 120

/** Runs a random load on a build, and cuts the power several times. */
export function runPowerCuts(seed: number, disk: Disk, dist = builtDist) {
  const random = createRandom(seed)
  const cuts = Array.from({ length: cutsPerStory }, (_, index) =>
    index === 0 ? { startingMs: random.int(startingMsMax) } : { killAtAcknowledged: 1 + random.int(acknowledgedMax) },
  )
  return runScenario({
    dist,
    ...powerCuts(seed, disk, cuts),
    shape: { senders: random.between(8, 32), commandsPerSender: 40, enqueued: random.next(), poisoned: random.pick([0, 0, 0.03]) },
    limits: { HEADRACE_BATCH_COMMANDS_MAX: random.pick([1, 4, 512]) },
  })
}
