/**
 * Warns of a server that may evict locks. Every lock has an expiry, so the `volatile-`
 * policies evict them too. No call waits for the answer, and none fails by it.
 */
import type { Redis } from 'ioredis'
import { addressOf, type RedisConnection } from '../../connections/redis/connection.ts'
import { detach } from '../../std/async/detach.ts'
import { shown } from '../../std/text/escape.ts'

/** Asks on each new connection, which may lead to another server. Warns once for each address. */
export function warnOfEviction(connection: RedisConnection): void {
  const { client, life } = connection
  const what = 'reading the eviction policy'
  const warned = new Set<string>()
  const ask = async (master: Redis): Promise<void> => {
    // Managed servers forbid CONFIG.
    const policy = /^maxmemory_policy:(\S+)/m.exec(await connection.within(what, master.info('memory')))?.[1]
    const address = addressOf(master)
    if (policy === undefined || policy === 'noeviction' || warned.has(address)) return
    warned.add(address)
    const message = `Redis at ${address} has maxmemory-policy ${policy}: when it is full, it may evict a lock that is held, and a second caller gets the lock. Set the policy to noeviction, or put the locks on another server.`
    process.emitWarning(shown(message), { code: 'HEADRACE_REDIS_EVICTION' })
  }
  const askAll = (): void => {
    for (const master of connection.masters()) detach(ask(master).catch(() => {}))
  }
  client.on('ready', askAll)
  life.atClose(() => client.off('ready', askAll))
  if (client.status === 'ready') askAll()
}
