/**
 * Warns if a Redis server may evict locks. Every lock has an expiry, so the `volatile-` policies can evict locks too.
 * The check runs in the background, and never delays or fails a lock call.
 */
import type { Redis } from 'ioredis'
import { addressOf, type RedisConnection } from '../../../connections/redis/connection.ts'
import { detach } from '../../../std/async/detach.ts'
import { escapeForDisplay } from '../../../std/text/escape.ts'

/** Checks the eviction policy on each new connection, because a new connection may reach a different server. Warns once per address. */
export function warnOfEviction(connection: RedisConnection): void {
  const { client, lifetime } = connection
  const operation = 'reading the eviction policy'
  const warned = new Set<string>()
  const checkPolicy = async (master: Redis): Promise<void> => {
    // Read the eviction policy with INFO, because managed Redis services forbid CONFIG.
    const policy = /^maxmemory_policy:(\S+)/m.exec(await connection.withTimeout(operation, master.info('memory')))?.[1]
    const address = addressOf(master)
    if (policy === undefined || policy === 'noeviction' || warned.has(address)) return
    warned.add(address)
    const message = `Redis at ${address} has maxmemory-policy ${policy}: when it is full, it may evict a lock that is held, and a second caller gets the lock. Set the policy to noeviction, or put the locks on another server.`
    process.emitWarning(escapeForDisplay(message), { code: 'HEADRACE_REDIS_EVICTION' })
  }
  const checkAllMasters = (): void => {
    for (const master of connection.masters()) detach(checkPolicy(master).catch(() => {}))
  }
  client.on('ready', checkAllMasters)
  lifetime.onClose(() => client.off('ready', checkAllMasters))
  if (client.status === 'ready') checkAllMasters()
}
