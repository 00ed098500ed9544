/** Tests how `runScenario` treats a process that exits by itself before it is killed. */
import { rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { runScenario } from './scenario.ts'
import { temporaryFolder } from './world.ts'

test('a process that loses its disk during startup and exits before it is killed need not have raised the epoch', async () => {
  const dataDir = join(temporaryFolder(onTestFinished), 'data')
  // Put a file at this path, so that the data directory cannot be created.
  writeFileSync(dataDir, '')
  const result = await runScenario({
    dataDir,
    seed: 1,
    shape: { senders: 1, commandsPerSender: 1, enqueued: 0, poisoned: 0 },
    processes: [
      {
        killAfterMs: 0,
        killer: async (process) => void (await process.ended),
        afterwards: () => rmSync(dataDir),
      },
    ],
  })
  expect(result.ends[0]).toEqual({ code: 3, signal: null })
  expect(result.broken).toEqual([])
})
