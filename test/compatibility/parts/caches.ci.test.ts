import { once } from 'node:events'
import { connect } from 'node:net'
import { createCache } from '../../../src/components/cache/index.ts'
import { memcachedCache } from '../../../src/entries/memcached.ts'
import { redisCache } from '../../../src/entries/redis.ts'
import { Redis } from 'ioredis'
import { expect, it, onTestFinished } from 'vitest'
import { startMemcached, startRedis } from '../../support/dev-servers/servers.ts'
import { releases } from '../releases.ts'
import { closedAtEnd, describeOn, storedJson } from './stored.ts'

type Records = Record<string, { readonly value: string; readonly flags?: number }>

const stores = {
  redis: async (records: Records) => {
    const server = await startRedis()
    onTestFinished(() => server.stop())
    const redis = new Redis(server.url)
    for (const [key, { value }] of Object.entries(records)) await redis.set(key, Buffer.from(value, 'base64'))
    redis.disconnect()
    return redisCache({ url: server.url })
  },
  memcached: async (records: Records) => {
    const server = await startMemcached()
    onTestFinished(() => server.stop())
    const socket = connect(server.port, server.host)
    for (const [key, { value: text, flags }] of Object.entries(records)) {
      const value = Buffer.from(text, 'base64')
      socket.write(Buffer.concat([Buffer.from(`set ${key} ${flags} 0 ${value.length}\r\n`), value, Buffer.from('\r\n')]))
      await once(socket, 'data')
    }
    socket.destroy()
    return memcachedCache({ url: server.url })
  },
}

for (const name of ['redis', 'memcached'] as const)
  describeOn([name], `a cache in ${name}`, () => {
    it.each(releases)('that %s wrote returns no invalidated value, and keeps the version floors of keys and tags', async (release) => {
      const stored = storedJson<Record<typeof name, Records>>(release, 'caches/caches.json')[name]
      const store = await stores[name](stored)
      const cache = closedAtEnd(createCache({ store, storeTimeoutMs: 10_000 }))
      await cache.ready()
      const get = (key: string, tags: string[] = []) => cache.get(key, ({ floor }) => `loaded from ${floor}`, { tags })
      expect(await get('kept')).toBeOneOf(['old kept', 'loaded from 0'])
      expect([await get('raised'), await get('dropped'), await get('tagged', ['author'])]).toEqual([
        'loaded from 7',
        'loaded from 0',
        'loaded from 9',
      ])
    })
  })
