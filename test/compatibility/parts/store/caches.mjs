/**
 * Saves a cache's values and version floors (the lowest version that a key's value may have) from Redis and Memcached,
 * as base64 by key. The name of each key describes its state.
 */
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
  const entries = { redis: {}, memcached: {} }
  const redis = new Redis(urls.redis)
  for (const key of await redis.keys('*')) entries.redis[key] = { value: (await redis.getBuffer(key)).toString('base64') }
  redis.disconnect()
  const socket = connect(Number(port), host)
  const sendCommand = async (line) => {
    socket.write(`${line}\r\n`)
    let reply = ''
    while (!reply.endsWith('END\r\n')) reply += (await once(socket, 'data'))[0].toString('latin1')
    return reply
  }
  for (const [, name] of (await sendCommand('lru_crawler metadump hash')).matchAll(/key=(\S+)/g)) {
    const key = decodeURIComponent(name)
    const reply = await sendCommand(`get ${key}`)
    const value = Buffer.from(reply.slice(reply.indexOf('\n') + 1, -'\r\nEND\r\n'.length), 'latin1').toString('base64')
    entries.memcached[key] = { value, flags: Number(reply.split(' ')[2]) }
  }
  socket.destroy()
  writeFileSync(join(folder, 'caches.json'), JSON.stringify(entries))
}
