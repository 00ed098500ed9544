import { expect, test } from 'vitest'
import { because } from '../../test/crash/disk.ts'
import { serverMissing } from '../dev-servers/test-support/servers.ts'
import { countingApp, database, started } from './test-support/harness.ts'

const missing = serverMissing('postgres')

test.skipIf(missing !== null)(
  `a standby judges its own memory, and passes on what limit the owner is near${because(missing)}`,
  async () => {
    const url = await database()
    const owner = await started(countingApp(url, { outcomesMax: 1_000 }))
    const standby = await started(countingApp(url, { outcomesMax: 1e15, outcomeRetentionMs: 1e12 }))
    await Promise.all(Array.from({ length: 800 }, () => owner.app.submit(owner.add, { id: 'a' })))

    expect((await standby.app.link.describe()).room).toMatch(/give it [^(]+ of memory \([^)]+\), or/)
    expect(await standby.app.link.operations.troubles?.()).toContainEqual(expect.objectContaining({ check: 'room-outcomes' }))
    const limits = (await owner.app.link.operations.vitals?.())?.owner?.limits
    expect(limits).toContainEqual({ limit: 'outcomesMax', share: 0.8, reachedInMs: null, isNear: true })
    expect(limits?.map(({ limit }) => limit)).not.toContain('disk')
  },
)
