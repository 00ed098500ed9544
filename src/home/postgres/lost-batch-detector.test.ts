import { expect, it, onTestFinished, vi } from 'vitest'
import { listen } from '../../std/diagnostics.ts'
import type { ClusterState } from '../cluster-contract.ts'
import { LostBatchDetector } from './lost-batch-detector.ts'
import { nextOwnerName } from './cluster-statements.ts'

const clusterState = (server: string, batch: number): ClusterState => ({ server, batch, ownership: null, secret: '', nodes: [] })

/** Returns the ownership record after home was taken over on each of the given servers in turn, at the given batch number. */
function takenOn(servers: Record<string, number>): ClusterState['ownership'] {
  let ownership: ClusterState['ownership'] = null
  for (const [server, batch] of Object.entries(servers)) {
    const owner: string = nextOwnerName({ ...clusterState(server, batch), ownership }, 'opening')
    ownership = { node: 'b', owner, epoch: 2, term: '', closed: false, successor: null, ended: false, silentMs: 0 }
  }
  return ownership
}

function watched() {
  const named: Record<string, unknown>[] = []
  onTestFinished(listen('headrace:notice', ({ message, details }) => void named.push({ message, ...details })))
  return { losses: new LostBatchDetector({ app: 'shop', database: 'stock' }, undefined), named }
}

it('reports as lost the batches that the old server committed while a check was in flight', () => {
  const { losses, named } = watched()
  losses.beginCheck()(clusterState('old', 100))
  const observe = losses.beginCheck()
  losses.committed(150)
  observe(clusterState('new', 80))
  expect(named).toMatchObject([{ lostFrom: 81, lostTo: 150 }])
})

it('reports lost batches that were all committed during a check, even if the next owner reuses their numbers', () => {
  const { losses, named } = watched()
  losses.beginCheck()(clusterState('old', 100))
  const observe = losses.beginCheck()
  losses.committed(150)
  observe(clusterState('new', 120))
  losses.beginCheck()({ ...clusterState('new', 160), ownership: takenOn({ new: 120 }) })
  expect(named).toMatchObject([{ lostFrom: 121, lostTo: 150 }])
})

it('reports nothing when a restarted server commits batches while a check is in flight', () => {
  const { losses, named } = watched()
  losses.beginCheck()(clusterState('old', 100))
  for (const batch of [100, 110, 120]) {
    const observe = losses.beginCheck()
    losses.committed(batch + 10)
    observe(clusterState('restarted', batch))
  }
  losses.beginCheck()({ ...clusterState('restarted', 140), ownership: takenOn({ restarted: 130 }) })
  expect(named).toEqual([])
})

it('reports the time range in which the lost batches were committed, as far as it is still known', () => {
  vi.useFakeTimers({ toFake: ['Date'] })
  onTestFinished(() => void vi.useRealTimers())
  const at = (second: number): string => new Date(second * 1_000).toISOString()
  const { losses, named } = watched()
  for (let second = 1; second <= 9; second++) {
    vi.setSystemTime(at(second))
    losses.beginCheck()(clusterState('old', second * 10))
  }
  vi.setSystemTime(at(60))
  losses.beginCheck()(clusterState('new', 45))
  losses.beginCheck()(clusterState('third', 5))
  expect(named).toMatchObject([
    { lostFrom: 46, lostAfter: at(4), lostUntil: at(9), message: expect.stringContaining(`between ${at(4)} and ${at(9)}`) as string },
    { lostFrom: 6, lostAfter: null, lostUntil: at(60), message: expect.stringContaining(`until ${at(60)}`) as string },
  ])
})

it.each<[string, Record<string, number>, object[]]>([
  ['kept its owner', { old: 5, new: 80 }, [{ lostFrom: 81, lostTo: 110 }]],
  ['got another owner', { old: 5, new: 80, restarted: 130 }, [{ lostFrom: 81, lostTo: 110 }]],
  ['lost nothing', { old: 5, new: 110, restarted: 130 }, []],
])('reports the batches lost in a failover, if any, when it reconnects after a restart of a new server that %s', (_, servers, lost) => {
  const { losses, named } = watched()
  losses.beginCheck()({ ...clusterState('old', 110), ownership: takenOn({ first: 0, old: 5 }) })
  losses.beginCheck()({ ...clusterState('restarted', 200), ownership: takenOn({ first: 0, ...servers }) })
  expect(named).toMatchObject(lost)
})

it('does not mistake an earlier takeover of home for a loss', () => {
  const { losses, named } = watched()
  const ownership = takenOn({ first: 0, second: 5 })
  for (const server of ['third', 'fourth', 'fifth']) losses.beginCheck()({ ...clusterState(server, 110), ownership })
  expect(named).toEqual([])
})
