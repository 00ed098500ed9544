/**
 * Injects a fault into the etcd decision log at every step of a transaction. The transaction must commit in all of its
 * databases or in none, and the result that its caller receives must be correct.
 */
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { memory } from '../../../entries/memory.ts'
import { fieldOf } from '../../../std/errors/thrown-values.ts'
import { injectAtEveryStep, type CallResult, type Scenario, type Fault } from '../../../../test/support/every-step.ts'
import { type Server, serverMissing, startEtcd } from '../../../../test/support/dev-servers/servers.ts'
import { createCoordinator } from '../coordinator/coordinator.ts'
import { etcdDecisions } from './decisions.ts'

const missing = serverMissing('etcd')
const names = ['a', 'b']
const faults: Fault[] = ['close', 'abort', 'cut', 'silence', 'silence-and-close']

function sceneOf(server: Server, fault: Fault): Scenario {
  const databases = names.map((name) => memory(name, { tables: { item: { key: 'id' } }, canDecide: false }))
  const shared = { deployment: `d${faults.indexOf(fault)}`, databases, home: 'log', recovery: false }
  let count = 0

  const check = async (id: number, ending: CallResult): Promise<void> => {
    await using log = etcdDecisions('log', { url: server.url, timeoutMs: 20_000 })
    await using next = await createCoordinator({ ...shared, logs: [log], graceMs: 0 })
    await expect.poll(() => next.recover().then(() => next.doubts())).toEqual([])
    const rows = names.map(async (name) => (await next.deployment.participant(name).reader.selectIn('item', 'id', [id])).length)
    const [first, second] = await Promise.all(rows)
    expect(second, 'all or none').toBe(first)
    if (ending.status === 'fulfilled') expect(first, 'committed').toBe(1)
    else if (fieldOf(ending.reason, 'code') !== 'transaction-unknown') expect(first, 'undone').toBe(0)
  }

  return {
    port: server.port,
    async open(port) {
      const log = etcdDecisions('log', { url: `etcd://127.0.0.1:${port}`, timeoutMs: fault.startsWith('silence') ? 1_500 : 20_000 })
      const coordinator = await createCoordinator({ ...shared, logs: [log], closeTimeoutMs: 0, settleWaitMs: 200, retriesMax: 0 })
      const first = count + 1
      return {
        call(signal) {
          const id = ++count
          return coordinator.transaction({ signal }, (tx) =>
            Promise.all(names.map((name) => tx.database(name).insertMany('item', [{ id }]))),
          )
        },
        // Close the decision log before the coordinator, because that order is the harder case.
        close: () => Promise.all([log.close(), coordinator.close()]),
        check: (ending) => check(first, ending),
      }
    },
  }
}

describe.skipIf(missing !== null)(`a coordinator with its decisions on etcd${missing === null ? '' : ` (${missing})`}`, () => {
  let server: Server
  beforeAll(async () => {
    server = await startEtcd()
  })
  afterAll(() => server.stop())

  for (const fault of faults)
    it(`survives '${fault}' at every step`, { timeout: 900_000 }, async () => {
      await injectAtEveryStep(fault, sceneOf(server, fault))
    })
})
