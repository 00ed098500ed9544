/** What the start of an app with the default options would say of this machine and this data directory. */
import { limitTable } from '../../app/options.ts'
import type { Finding } from '../../link/finding-contract.ts'
import { checkSustainableRate, diskForOutcomes } from '../../owner/capacity/sustainable-rate.ts'
import { diskUsage, memoryBytes } from '../../std/os/machine.ts'
import { nearestExistingFolder } from './disk.ts'

const defaults = { outcomeRetentionMs: limitTable.outcomeRetentionMs.default, outcomesMax: limitTable.outcomesMax.default }

export async function checkCapacity(
  dataDir: string,
  freeBytes: number = diskUsage(nearestExistingFolder(dataDir)).freeBytes,
): Promise<Finding> {
  const evaluate = (diskBytes: number): Finding => checkSustainableRate({ home: 'sqlite', memoryBytes: memoryBytes(), diskBytes }, defaults)
  const withFreeSpace = evaluate(freeBytes)
  // To count the outcomes of a home takes as long as its start.
  return withFreeSpace.level === 'ok' ? withFreeSpace : evaluate(freeBytes + (await reusableBytes(dataDir)))
}

/** What outcomes can use again in the homes of a folder. */
async function reusableBytes(dataDir: string): Promise<number> {
  const { homesIn, openHomeReadOnly } = await import('../../home/sqlite/inspect.ts')
  let bytes = 0
  for (const path of homesIn(dataDir)) {
    try {
      const home = openHomeReadOnly(path)
      try {
        const space = home?.space()
        if (home && space) bytes += diskForOutcomes({ ...space, leftBytes: space.reusableBytes }, home.records.counts().outcomes)
      } finally {
        home?.close()
      }
    } catch {
      // The check of the databases says what is wrong with it.
    }
  }
  return bytes
}
