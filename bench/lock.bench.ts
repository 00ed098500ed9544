/**
 * Compares Headrace's locks on Redis with two libraries that poll, and its locks on etcd with the bare calls. All
 * contenders run in this process, each with its own connection to a server on loopback.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { etcdLocks } from 'headrace/etcd'
import { createLocks } from 'headrace/lock'
import { startEtcd, startRedis } from '../test/support/dev-servers/servers.ts'
import { closedLoop, recordWaits } from './driver/loops.ts'
import { type Bench, type Contender, type Context, type Figures, group } from './harness.ts'
import { type BenchLocks, onRedis, wrapLocks } from './lock/contenders.ts'
import { bareEtcd } from './lock/etcd.ts'
import { owned } from './servers/databases.ts'

type Library = keyof typeof onRedis

/** Each caller acquires and releases its own keys. */
const free =
  (callers: number, count: number) =>
  (locks: BenchLocks): Contender =>
  ({ quick }) =>
    closedLoop(quick ? 100 : count, callers, async (number, caller) => {
      const release = await locks.take(`free:${caller}:${number % 100}`)
      await release()
    })

const waiters = 50

/** All callers acquire the same key again and again, and hold it for a millisecond. */
const contended =
  (locks: BenchLocks): Contender =>
  async ({ quick }) => {
    const count = quick ? 3 * waiters : 2_000
    const waits = recordWaits()
    let taken = 0
    const value = await closedLoop(count, waiters, async (number) => {
      const startedAt = performance.now()
      const release = await locks.take('hot')
      // The first waits begin before the queue has formed, and during the last waits it only drains.
      if (++taken <= count - waiters && number >= waiters) waits.record(performance.now() - startedAt)
      await sleep(1)
      await release()
    })
    return { value, longestSeconds: waits.read().maxMs / 1_000 }
  }

const withRedis = (measure: (locks: BenchLocks) => Contender) => async (context: Context) => {
  const { url } = await owned(context, startRedis())
  const open = (library: Library): Contender => {
    const locks = onRedis[library](url)
    context.defer(() => locks.close())
    return measure(locks)
  }
  return { 'headrace': open('headrace'), 'redis-semaphore': open('redis-semaphore'), 'redlock-universal': open('redlock-universal') }
}

const rates = (callers: string, { of, ratio }: Figures<Library>) => [
  ['callers', 'locks per second', 'relative to redis-semaphore', 'to redlock-universal'],
  [callers, of('headrace'), ratio('headrace', 'redis-semaphore'), ratio('headrace', 'redlock-universal')],
]

const onOneKey = group({
  open: withRedis(contended),
  report: (figures) => [
    rates('50 on one key', figures),
    [
      ['50 on one key', 'Headrace', 'redis-semaphore', 'redlock-universal'],
      ['longest wait, seconds', ...(Object.keys(onRedis) as Library[]).map((library) => figures.of(library, 'longestSeconds'))],
    ],
  ],
})

const etcd = group({
  async open(context) {
    // Each contender has one member, whose log is on the repository's disk.
    const start = () => owned(context, startEtcd({ args: ['--wal-dir', `${context.directory()}/wal`] }))
    const [ours, bare] = [wrapLocks(createLocks(etcdLocks({ url: (await start()).url }))), await bareEtcd(await start())]
    context.defer(() => Promise.all([ours.close(), bare.close()]))
    const [one, many] = [free(1, 500), free(32, 2_000)]
    return { 'one': one(ours), 'one-bare': one(bare), 'many': many(ours), 'many-bare': many(bare) }
  },
  report: ({ of, ratio }) => [
    [
      ['callers', 'free locks per second', 'time relative to the bare calls'],
      ['1', of('one'), ratio('one-bare', 'one')],
      ['32', of('many'), ratio('many-bare', 'many')],
    ],
  ],
})

export default {
  libraries: ['redis-semaphore', 'redlock-universal', 'ioredis'],
  groups: {
    'one-caller': group({ open: withRedis(free(1, 10_000)), report: (figures) => [rates('1', figures)] }),
    'many-callers': group({ open: withRedis(free(32, 20_000)), report: (figures) => [rates('32, each on its own keys', figures)] }),
    'one-key': onOneKey,
    etcd,
  },
} satisfies Bench
