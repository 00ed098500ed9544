/** A child process that acquires a lock, prints `held`, and holds the lock until the process is killed. Usage: `holder.ts URL KEY TTL`. */
import { redisLocks } from 'headrace/redis'
import { createLocks } from 'headrace/lock'

const [url, key, ttl] = process.argv.slice(2) as [string, string, string]
const locks = createLocks(redisLocks({ url }), { ttlMs: Number(ttl) })
await locks.acquire(key)
process.stdout.write('held\n')
setInterval(() => {}, 60_000)
