/**
 * Compares Headrace's locks on Redis with lock libraries that poll, and its locks on etcd with direct etcd calls. Run
 * with `npm run bench -- lock`. BENCH_GROUP selects redis-free, redis-contended, etcd or etcd-user. etcd-user is meant
 * for etcd 3.6, which must come first on PATH.
 *
 * On Redis, all contenders of a comparison use the same server and run in the same process. Each contender has its own
 * connection.
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { fileURLToPath } from 'node:url'
import { redisLocks } from 'headrace/redis'
import { createLocks } from 'headrace/lock'
import { selectComparisons } from './distance/settings.ts'
import { bench, comparison, type ContenderFactory, perSecond, recordLatencies, type Sample } from './harness.ts'
import { type BenchLocks, contenders, type OpenLocks, sharedRedis } from './lock/contenders.ts'
import { onEtcd, onEtcdAsUser } from './lock/etcd.ts'

const sectionMs = 1
const holderTtlMs = 1_000

type Name = keyof typeof contenders
const names = Object.keys(contenders) as Name[]

function openings(
  measure: (locks: BenchLocks, redis: ReturnType<typeof sharedRedis>, quick: boolean, round: number) => Promise<Sample>,
): Record<Name, ContenderFactory> {
  const redis = sharedRedis()
  const entry = (open: OpenLocks): ContenderFactory => {
    return async () => {
      const locks = open(await redis.enter())
      return {
        run: ({ quick, index }) => measure(locks, redis, quick, index),
        async close() {
          await locks.close()
          await redis.leave()
        },
      }
    }
  }
  return Object.fromEntries(names.map((name) => [name, entry(contenders[name])])) as Record<Name, ContenderFactory>
}

/** Measures locks without contention. Each caller acquires and releases its own keys, one at a time. */
function uncontended(callers: number) {
  return comparison({
    unit: 'acquire and release/s',
    contenders: openings(async (locks, _redis, quick, round) => {
      const total = quick ? 500 : 20_000
      const latencies = recordLatencies()
      const one = async (caller: number): Promise<void> => {
        for (let turn = 0; turn < total / callers; turn++) {
          const start = performance.now()
          const release = await locks.take(`free:${round}:${caller}:${turn % 100}`)
          await release()
          latencies.record(performance.now() - start)
        }
      }
      const value = await perSecond(total, () => Promise.all(Array.from({ length: callers }, (_, caller) => one(caller))))
      return { value, ...latencies.percentiles() }
    }),
    figures: [
      { name: `uncontended, ${callers} at once`, of: 'headrace' },
      {
        name: `uncontended, ${callers} at once, relative to redis-semaphore`,
        ratio: ['headrace', 'redis-semaphore'],
        goal: { atLeast: callers === 1 ? 0.9 : 1 },
      },
      {
        name: `uncontended, ${callers} at once, relative to redlock-universal`,
        ratio: ['headrace', 'redlock-universal'],
        goal: { atLeast: 0.9 },
      },
    ],
  })
}

/** Measures locks under contention. All callers repeatedly acquire the same key, and hold it for a millisecond. */
function contended(callers: number, handOffs: number) {
  return comparison({
    unit: 'hand-offs/s',
    contenders: openings(async (locks, redis, quick, round) => {
      const total = quick ? callers * 2 : handOffs
      const key = `hot:${round}`
      const waits: number[] = []
      let done = 0
      const callsBefore = await redis.calls()
      const one = async (): Promise<void> => {
        for (let turn = 0; done < total; turn++) {
          const start = performance.now()
          const release = await locks.take(key)
          // Skip each caller's first wait, which starts before the queue has formed. Also skip the waits after the last counted
          // hand-off, while the queue only drains.
          if (turn > 0 && done < total) waits.push(performance.now() - start)
          done += 1
          await new Promise((resolve) => setTimeout(resolve, sectionMs))
          await release()
        }
      }
      const start = performance.now()
      await Promise.all(Array.from({ length: callers }, one))
      const value = done / ((performance.now() - start) / 1_000)
      const scripts = ((await redis.calls()) - callsBefore) / done
      waits.sort((a, b) => a - b)
      const medianMs = waits[waits.length >> 1] ?? 0
      const longestMs = waits.at(-1) ?? 0
      return {
        value,
        scripts,
        longestMs,
        longestOverMedian: longestMs / Math.max(medianMs, sectionMs),
        p50Ms: medianMs,
        p99Ms: waits[Math.floor(waits.length * 0.99)] ?? 0,
      }
    }),
    figures: [
      { name: `${callers} waiters`, of: 'headrace' },
      { name: `${callers} waiters, relative to redis-semaphore`, ratio: ['headrace', 'redis-semaphore'], goal: { atLeast: 1 } },
      { name: `${callers} waiters, relative to redlock-universal`, ratio: ['headrace', 'redlock-universal'], goal: { atLeast: 1 } },
      {
        name: `${callers} waiters, longest wait relative to the median`,
        of: 'headrace',
        take: 'longestOverMedian',
        unit: '×',
        goal: { atMost: 1.5 },
      },
      { name: `${callers} waiters, longest wait`, of: 'headrace', take: 'longestMs', unit: 'ms' },
      { name: `${callers} waiters, longest wait of redis-semaphore`, of: 'redis-semaphore', take: 'longestMs', unit: 'ms' },
      { name: `${callers} waiters, longest wait of redlock-universal`, of: 'redlock-universal', take: 'longestMs', unit: 'ms' },
      { name: `${callers} waiters, scripts per hand-off`, of: 'headrace', take: 'scripts', unit: 'calls', goal: { atMost: 2.005 } },
      { name: `${callers} waiters, calls per hand-off of redis-semaphore`, of: 'redis-semaphore', take: 'scripts', unit: 'calls' },
    ],
  })
}

/** Measures how long a caller waits for a lock after the process that holds the lock is killed with SIGKILL. */
const stall = comparison({
  unit: 'ms',
  contenders: {
    headrace: async () => {
      const redis = sharedRedis()
      const url = await redis.enter()
      const locks = createLocks(redisLocks({ url }), { ttlMs: holderTtlMs })
      return {
        async run({ index }) {
          const key = `killed:${index}`
          const holder = spawn(
            process.execPath,
            [fileURLToPath(new URL('./lock/holder.ts', import.meta.url)), url, key, String(holderTtlMs)],
            { stdio: ['ignore', 'pipe', 'inherit'] },
          )
          await once(holder.stdout, 'data')
          const waiting = locks.acquire(key)
          // Wait until the request is queued and the holder has extended its lease for the first time.
          await new Promise((resolve) => setTimeout(resolve, holderTtlMs / 2))
          holder.kill('SIGKILL')
          const start = performance.now()
          const lease = await waiting
          const stalledMs = performance.now() - start
          await lease.release()
          return stalledMs
        },
        async close() {
          await locks.close()
          await redis.leave()
        },
      }
    },
  },
  figures: [{ name: `stall after kill -9 of a holder (lease ${holderTtlMs} ms)`, of: 'headrace', goal: { atMost: holderTtlMs + 100 } }],
})

export default bench('lock', {
  libraries: ['redis-semaphore', 'redlock-universal', 'ioredis'],
  comparisons: selectComparisons({
    'redis-free': [uncontended(1), uncontended(32)],
    'redis-contended': [contended(50, 3_000), contended(500, 4_000), stall],
    'etcd': [onEtcd(1), onEtcd(32)],
    'etcd-user': onEtcdAsUser(32),
  }),
})
