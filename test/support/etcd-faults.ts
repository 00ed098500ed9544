/** Faults for the leader of a three-member etcd cluster. Each fault returns a function that ends the fault. */
import type { EtcdCluster, Server } from './dev-servers/servers.ts'

type Fault = (cluster: EtcdCluster, leader: Server) => Promise<() => unknown>

export const leaderFaults: Readonly<Record<string, Fault>> = {
  async 'killed'(_cluster, leader) {
    await leader.kill()
    return () => leader.restart()
  },
  async 'stopped'(_cluster, leader) {
    leader.pause()
    return () => leader.resume()
  },
  'cut off': async (cluster, leader) => cluster.isolate(leader),
}
