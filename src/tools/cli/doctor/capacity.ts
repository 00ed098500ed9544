/** Runs the capacity check that an app with the default options would run at startup, for this machine and this data directory. */
import { join } from 'node:path'
import { limitTable } from '../../../app/options.ts'
import { partitionFoldersIn } from '../../../home/sqlite/partition-layout.ts'
import type { Finding } from '../../../link/doctor-report-contract.ts'
import { checkSustainableRate, diskForOutcomes } from '../../../operate/capacity/sustainable-rate.ts'
import { diskUsage, memoryBytes } from '../../../std/os/machine.ts'
import { nearestExistingFolder } from './disk.ts'

const defaults = { outcomeRetentionMs: limitTable.outcomeRetentionMs.default, outcomesMax: limitTable.outcomesMax.default }

export async function checkCapacity(
  dataDir: string,
  freeBytes: number = diskUsage(nearestExistingFolder(dataDir)).freeBytes,
): Promise<Finding> {
  const evaluate = (diskBytes: number): Finding => checkSustainableRate({ home: 'sqlite', memoryBytes: memoryBytes(), diskBytes }, defaults)
  const withFreeSpace = evaluate(freeBytes)
  // Measure the reusable space only if it is needed, because counting the outcomes takes as long as opening the files at startup.
  return withFreeSpace.level === 'ok' ? withFreeSpace : evaluate(freeBytes + (await reusableBytes(dataDir)))
}

/** Returns the number of bytes that new outcomes can reuse inside the home database files of a directory. */
async function reusableBytes(dataDir: string): Promise<number> {
  const { homesIn, openHomeReadOnly } = await import('../../../home/sqlite/read-only-home.ts')
  let bytes = 0
  for (const path of ['', ...partitionFoldersIn(dataDir)].flatMap((folder) => homesIn(join(dataDir, folder)))) {
    try {
      const home = openHomeReadOnly(path)
      try {
        const space = home?.space()
        if (home && space) bytes += diskForOutcomes({ ...space, leftBytes: space.reusableBytes }, home.records.counts().outcomes)
      } finally {
        home?.close()
      }
    } catch {
      // The check of the databases reports a home file that cannot be read.
    }
  }
  return bytes
}
