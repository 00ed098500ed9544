/**
 * Checks that the crash tests detect the bugs that they are meant to detect. Each bug is planted in a copy of the
 * build, which then runs a scenario that CI runs on the real build: in `kills.test.ts`, `takeover.long.test.ts` or
 * `power.long.test.ts`.
 */
import { unlinkSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, onTestFinished, test } from 'vitest'
import { skipSuffix, Disk, whyNoPowerCut } from './disk.ts'
import { pinnedKills, violationsOf } from './pinned-kills.ts'
import { planted } from './planted.ts'
import { runPowerCuts } from './power-cuts.ts'
import { AppProcess, type Submission } from './process.ts'
import { readRows } from './home.ts'
import { temporaryFolder } from './world.ts'

test.for(pinnedKills)('the invariant checks detect a planted bug: $fault', async (kill) => {
  expect(await violationsOf(kill, planted(kill.fault, onTestFinished))).toContainEqual(expect.stringMatching(kill.finding))
})

function buy(id: string): Submission {
  return { command: 'order.buy', id, input: { sku: 'sku0', buyer: 'buyer0', units: 1, sender: id, number: 0 } }
}

describe('the tests detect two concurrent owners when', () => {
  test('the owner lock is ignored', async () => {
    const dist = planted('the owner lock is ignored', onTestFinished)
    const dataDir = temporaryFolder(onTestFinished)
    const first = await AppProcess.ready({ dataDir, dist })
    onTestFinished(async () => void (await first.kill()))
    await expect(AppProcess.refused({ dataDir, dist })).rejects.toThrow('was to be refused')
  })

  test('the epoch is not checked, so the old owner commits after the new owner has started', async () => {
    const [dist, dataDir] = [planted('the epoch is not checked', onTestFinished), temporaryFolder(onTestFinished)]
    const older = await AppProcess.ready({ dataDir, dist })
    onTestFinished(async () => void (await older.kill()))
    await older.submit(buy('before'))
    unlinkSync(join(dataDir, 'orders.sqlite.lock'))
    const newer = await AppProcess.ready({ dataDir, dist })
    onTestFinished(async () => void (await newer.kill()))
    // A build without the planted bug refuses this command. See `takeover.long.test.ts`.
    expect(await older.submit(buy('late'))).toHaveProperty('outcome')
    expect(readRows(dataDir, 'orders', 'select id from effect order by seq')).toEqual([{ id: 'before' }, { id: 'late' }])
  })
})

const why = whyNoPowerCut()
describe.skipIf(why !== null)(`a simulated power cut exposes${skipSuffix(why)}`, () => {
  test('a home that commits without fsync', async ({ onTestFinished }) => {
    const dist = planted('home commits without fsync', onTestFinished)
    // This is the first story of `power.long.test.ts` with the seed of CI.
    const { broken } = await runPowerCuts(2, new Disk(onTestFinished), dist)
    // The power cut takes commits from home, or the whole file.
    const finding = /^1 acknowledged is durable: .* the process left nothing of it|does not start again: data-diverged/
    expect(broken).toContainEqual(expect.stringMatching(finding))
  })
})
