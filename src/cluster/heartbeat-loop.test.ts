import { expect, it, onTestFinished, vi } from 'vitest'
import type { ClusterState, NodeInfo, SharedHome } from '../home/cluster-contract.ts'
import { HeartbeatLoop } from './heartbeat-loop.ts'
import { PeerChallenge } from './peer-challenge.ts'

it('a heartbeat that is triggered while another is in flight is sent immediately afterwards', async () => {
  vi.useFakeTimers()
  onTestFinished(() => void vi.useRealTimers())
  const clusterState: ClusterState = { ownership: null, batch: 0, server: '', secret: '', nodes: [] }
  const slow = Promise.withResolvers<ClusterState>()
  let heartbeatCount = 0
  const home = { heartbeat: async () => (++heartbeatCount === 2 ? slow.promise : clusterState) } as unknown as SharedHome
  const heartbeats = await HeartbeatLoop.create({
    home,
    peerChallenge: new PeerChallenge(),
    nodeInfo: () => ({}) as NodeInfo,
    onClusterState: () => {},
    isUrgent: () => false,
  })
  onTestFinished(() => heartbeats.stop())
  heartbeats.start()
  await vi.advanceTimersToNextTimerAsync()
  heartbeats.trigger()
  slow.resolve(clusterState)
  await vi.advanceTimersByTimeAsync(5)
  expect(heartbeatCount).toBe(3)
})
