import { expect, test } from 'vitest'
import { skipSuffix } from '../../test/crash/disk.ts'
import { serverMissing } from '../../test/support/dev-servers/servers.ts'
import { countingApp, createDatabase, startApp } from '../../test/support/cluster/harness.ts'

const missing = serverMissing('postgres')

test.skipIf(missing !== null)(
  `a standby checks its own memory capacity, and reports the limits that the owner is close to${skipSuffix(missing)}`,
  async () => {
    const url = await createDatabase()
    const owner = await startApp(countingApp(url, { outcomesMax: 1_000 }))
    const standby = await startApp(countingApp(url, { outcomesMax: 1e15, outcomeRetentionMs: 1e12 }))
    await Promise.all(Array.from({ length: 800 }, () => owner.app.submit(owner.add, { id: 'a' })))

    expect((await standby.app.link.describe()).room).toMatch(/give it [^(]+ of memory \([^)]+\), or/)
    expect(await standby.app.link.operations.troubles()).toContainEqual(expect.objectContaining({ check: 'room-outcomes' }))
    const limits = (await owner.app.link.operations.vitals())?.owner?.limits
    expect(limits).toContainEqual({ limit: 'outcomesMax', share: 0.8, reachedInMs: null, isNear: true })
    expect(limits?.map(({ limit }) => limit)).not.toContain('disk')
  },
)
