/** Injects faults into nodes that share a home, while callers write and read through all of the nodes. */
import { describe, expect, it } from 'vitest'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { skipSuffix } from '../crash/disk.ts'
import { newVirtualHost } from '../support/shared-servers.ts'
import { groupForTest } from './group.ts'
import { hitThreeOwners } from './one-database-faults.ts'

const missing = serverMissing('postgres')

describe.skipIf(missing !== null)(
  `three nodes apply every command exactly once, and return no stale result, when${skipSuffix(missing)}`,
  () => {
    it('one owner is killed, the next is frozen, and the next is cut off from home', async () => {
      const nodes = await groupForTest()
      await nodes.write(() => hitThreeOwners(nodes))
      expect(await nodes.faults()).toEqual([])
    })

    const noBroker = serverMissing('rabbitmq')

    it.skipIf(noBroker !== null)(`their commands come through RabbitMQ, and three owners fail${skipSuffix(noBroker)}`, async () => {
      const nodes = await groupForTest({ queue: await newVirtualHost() })
      await nodes.write(() => hitThreeOwners(nodes))
      expect(await nodes.faults()).toEqual([])
    })
  },
)
