/** Values and floors of a cache in Redis and Memcached, as base64 by key. The name of a key says how it stands. */
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { createCache } from 'headrace/cache'
import { memcachedCache } from 'headrace/memcached'
import { redisCache } from 'headrace/redis'
import { Redis } from 'ioredis'

export async function store({ release, folder, start }) {
  const urls = { redis: await start('redis'), memcached: await start('memcached') }
  const { hostname: host, port } = new URL(urls.memcached)
  for (const each of [
    redisCache({ url: urls.redis }),
    memcachedCache(release === '0.1.0' ? { server: `${host}:${port}` } : { url: urls.memcached }),
  ]) {
    const cache = createCache({ store: each, ttlMs: 30 * 86_400_000 })
    await cache.ready()
    for (const key of ['kept', 'raised', 'dropped']) await cache.get(key, () => `old ${key}`)
    await cache.get('tagged', () => 'old tagged', { tags: ['author'] })
    await sleep(200)
    await cache.invalidate('raised', 7)
    await cache.invalidate('dropped')
    await cache.invalidateTag('author', 9)
    await cache.close()
  }
  const kept = { redis: {}, memcached: {} }
  const redis = new Redis(urls.redis)
  for (const key of await redis.keys('*')) kept.redis[key] = { value: (await redis.getBuffer(key)).toString('base64') }
  redis.disconnect()
  const socket = connect(Number(port), host)
  const ask = async (line) => {
    socket.write(`${line}\r\n`)
    let answer = ''
    while (!answer.endsWith('END\r\n')) answer += (await once(socket, 'data'))[0].toString('latin1')
    return answer
  }
  for (const [, name] of (await ask('lru_crawler metadump hash')).matchAll(/key=(\S+)/g)) {
    const key = decodeURIComponent(name)
    const answer = await ask(`get ${key}`)
    const value = Buffer.from(answer.slice(answer.indexOf('\n') + 1, -'\r\nEND\r\n'.length), 'latin1').toString('base64')
    kept.memcached[key] = { value, flags: Number(answer.split(' ')[2]) }
  }
  socket.destroy()
  writeFileSync(join(folder, 'caches.json'), JSON.stringify(kept))
}
