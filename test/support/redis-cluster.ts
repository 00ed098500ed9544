/** A Redis Cluster of three servers, for tests. */
import { Redis } from 'ioredis'
import { type Server, startRedis } from './dev-servers/servers.ts'

const slots = [
  [0, 5460],
  [5461, 10922],
  [10923, 16383],
] as const

export interface RedisCluster {
  readonly servers: readonly Server[]
  /** One admin client for each server of the cluster. */
  readonly admins: readonly Redis[]
  stop(): Promise<void>
}

/** Starts the cluster, and resolves when all three servers agree on the assignment of the hash slots. */
export async function startRedisCluster(): Promise<RedisCluster> {
  const servers = await Promise.all(slots.map(() => startRedis({ args: ['--cluster-enabled', 'yes', '--cluster-node-timeout', '2000'] })))
  const admins = servers.map((server) => new Redis(server.url))
  for (const [index, admin] of admins.entries()) {
    const [from, to] = slots[index] as (typeof slots)[number]
    await admin.call('cluster', 'addslotsrange', from, to)
    for (const other of servers) await admin.call('cluster', 'meet', '127.0.0.1', other.port)
  }
  const ready = async (): Promise<boolean> => {
    const infos = await Promise.all(admins.map((admin) => admin.call('cluster', 'info')))
    return infos.every((info) => String(info).includes('cluster_state:ok') && String(info).includes('cluster_known_nodes:3'))
  }
  // Poll, because Redis sends no notification when the servers agree. The timeout of the calling test hook limits the wait.
  while (!(await ready())) await new Promise((resolve) => setTimeout(resolve, 20))
  return {
    servers,
    admins,
    async stop() {
      for (const admin of admins) admin.disconnect()
      await Promise.all(servers.map((server) => server.stop()))
    },
  }
}
