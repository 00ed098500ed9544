/** Reads a cached query on all nodes while the second database does not show a committed batch yet. */
import { describe, expect, it } from 'vitest'
import { skipSuffix } from '../crash/disk.ts'
import { serversMissing } from '../crash/servers.ts'
import { delayPhase2, delayPhase2AcrossTakeover, delayPhase2AndReadLater } from './delayed-phase-two.ts'
import { groupForTest } from './group.ts'

describe.skipIf(serversMissing !== null)(`a value that was cached during a delayed phase 2${skipSuffix(serversMissing)}`, () => {
  it('is returned by no node after the acknowledgement, with and without a takeover', async () => {
    const group = await groupForTest({ ledger: 'mariadb' })
    for (const scenario of [delayPhase2, delayPhase2AndReadLater, delayPhase2AcrossTakeover]) {
      await scenario(group)
      expect(await group.faults(), scenario.name).toEqual([])
    }
  })
})
