/** Tests live queries in one process, on a real app. `test/http/watch.ci.test.ts` covers the streams, and `test/watch` several nodes. */
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { describe, expect, test } from 'vitest'
import { z } from 'zod'
import { withLink } from '../../test/http/wrapped-app.ts'
import { afterTest, codeOf, collectEvents, errorOf, Gates, startForTest, temporaryFolder } from '../../test/support/apps.ts'
import { type Scores, type ScoresOptions, scoresApp } from '../../test/watch/scores.ts'
import { faultsOf } from '../../test/watch/streams.ts'
import type { WatchMessage, WatchRequest } from '../link/contract.ts'
import { pause } from '../std/async/backoff.ts'
import { createRandom } from '../std/random.ts'
import { testSeed } from '../../test/support/random-seed.ts'
import { Subscriptions } from './subscriptions.ts'

const poll = <T>(read: () => T) => expect.poll(read, { interval: 5 })

async function started(options: ScoresOptions = {}): Promise<Scores> {
  const scores = scoresApp({ dataDir: temporaryFolder(), ...options })
  await startForTest(scores.app)
  return scores
}

type Delay = (message: WatchMessage, phase: 'request' | 'reply') => unknown

/** Creates the watchers of one more edge. `delay` holds up that edge's requests and their replies. */
function edgeOf({ app }: Scores, delay: Delay = () => {}) {
  const watch: WatchRequest = async (message, signal) => {
    await delay(message, 'request')
    const reply = await (app.link.watch as WatchRequest)(message, signal)
    await delay(message, 'reply')
    return reply
  }
  const subscriptions = new Subscriptions(withLink(app, { watch }).link, () => app.definition.options)
  afterTest(() => subscriptions.close())
  return (name: string, caller = '') => {
    const message = { query: 'score.get', tenant: 'default', caller: JSON.stringify(caller), input: JSON.stringify({ name }) }
    const seen = { name, points: [] as number[], error: '', cancel: () => subscription.cancel() }
    const subscription = subscriptions.add(message, {
      isWritable: true,
      identify: () => message,
      send: ({ body }): unknown => seen.points.push(JSON.parse(body).points),
      end: ({ code }): unknown => Object.assign(seen, { error: code }),
    })
    return seen
  }
}

describe('results', () => {
  test('a change costs one load, however many watch on however many edges', async () => {
    const scores = await started()
    const watchers = [edgeOf(scores), edgeOf(scores, () => pause(20))].flatMap((watch) => Array.from({ length: 200 }, () => watch('a')))
    for (let points = 0; points <= 3; points++) {
      if (points > 0) await scores.add('a')
      await poll(() => watchers.every((watcher) => watcher.points.at(-1) === points)).toBe(true)
    }
    expect(scores.loads).toHaveLength(4)
  })

  test('a change costs no load after the last watcher has left', async () => {
    const scores = await started()
    const watcher = edgeOf(scores)('a')
    await poll(() => watcher.points).toEqual([0])
    watcher.cancel()
    await scores.add('a')
    await pause(50)
    expect(scores.loads).toHaveLength(1)
  })

  test('nothing is sent while the bytes are the same', async () => {
    const scores = await started()
    const watcher = edgeOf(scores)('a')
    await poll(() => watcher.points).toEqual([0])
    await scores.add('a', 0)
    await poll(() => scores.loads).toHaveLength(2)
    await scores.add('a')
    await poll(() => watcher.points).toEqual([0, 1])
  })

  test('a commit between the first result and the wait is delivered', async () => {
    const [scores, gates] = [await started(), new Gates()]
    const watcher = edgeOf(scores, ({ poll }) => poll?.waits && gates.pass('wait'))('a')
    await gates.reached('wait')
    await scores.add('a')
    gates.open('wait')
    await poll(() => watcher.points).toEqual([0, 1])
  })

  test('changes that come faster than a load share loads, still produce results, and the last one arrives', async () => {
    const gates = new Gates()
    const scores = await started({ afterRead: (_, points) => gates.pass(String(points)) })
    const watcher = edgeOf(scores)('a')
    for (const points of [0, 5]) {
      await gates.reached(String(points))
      for (let change = 0; change < 5; change++) await scores.add('a')
      gates.open(String(points))
    }
    gates.open('10')
    await poll(() => watcher.points).toEqual([0, 5, 10])
    expect(scores.loads).toHaveLength(3)
  })

  test.each(['load', 'reply'])('a new watcher does not get an old result whose %s was under way', async (held) => {
    const gates = new Gates()
    const scores = await started({ afterRead: () => held === 'load' && gates.pass(held) })
    const watch = edgeOf(scores, ({ poll }, phase) => poll && phase === held && gates.pass(held))
    watch('a')
    await gates.reached(held)
    await scores.add('a')
    const watchers = [watch('a'), edgeOf(scores)('a')]
    await pause(20)
    gates.open(held)
    await poll(() => watchers.map(({ points }) => points)).toEqual([[1], [1]])
  })

  test('a new watcher does not get the B of A → B → A, although its edge still has A', async () => {
    const [scores, gates] = [await started(), new Gates()]
    const watch = edgeOf(scores, ({ poll }, phase) => poll?.waits && phase === 'reply' && gates.pass('B'))
    const [first, other] = [watch('a'), edgeOf(scores)('a')]
    await poll(() => [first.points, other.points]).toEqual([[0], [0]])
    await scores.add('a', 1)
    await gates.reached('B')
    await poll(() => other.points).toEqual([0, 1])
    await scores.add('a', -1)
    await poll(() => other.points).toEqual([0, 1, 0])
    const late = watch('a')
    await pause(20)
    gates.open('B')
    await poll(() => [first.points, late.points]).toEqual([[0, 1, 0], [0]])
  })

  test('a change of a quiet key overtakes a flood on 1,000 keys', async () => {
    const gates = new Gates()
    const scores = await started({ afterRead: (_, points) => points === 2 && gates.pass('flood') })
    const names = Array.from({ length: 1_000 }, (_, index) => `hot-${index}`)
    let polls = 0
    const watch = edgeOf(scores, ({ poll, input }) => poll?.waits && input.includes('hot') && gates.pass('poll').then(() => polls++))
    const [quiet, ...hot] = ['quiet', ...names].map((name) => watch(name))
    await poll(() => hot.every(({ points }) => points.length > 0)).toBe(true)
    for (let at = 0; at < names.length; at += 100)
      for (let round = 0; round < 2; round++) await Promise.all(names.slice(at, at + 100).map((name) => scores.add(name)))
    scores.loads.length = 0
    gates.open('poll')
    await poll(() => polls).toBe(1_000)
    await scores.add('quiet')
    expect(scores.loads.length).toBeLessThanOrEqual(4)
    gates.open('flood')
    await poll(() => quiet?.points).toEqual([0, 1])
    expect(scores.loads.indexOf('quiet')).toBeLessThan(500)
    await poll(() => hot.every(({ points }) => points.at(-1) === 2)).toBe(true)
  })

  test('each watcher ends at the result of a fresh query, whatever is delayed and whoever comes and goes', async () => {
    const random = createRandom(testSeed)
    const delay = (): Promise<void> => pause(random.int(4))
    const scores = await started({ afterRead: delay })
    const edges = [edgeOf(scores, delay), edgeOf(scores, delay)]
    const watchers: ReturnType<ReturnType<typeof edgeOf>>[] = []
    for (let step = 0; step < 100; step++) {
      for (let count = random.int(20); count > 0; count--) watchers.push(random.pick(edges)(`key-${random.int(3)}`))
      for (const watcher of watchers.splice(random.int(watchers.length + 1), random.int(8))) watcher.cancel()
      await Promise.all([scores.add(`key-${random.int(3)}`), delay()])
    }
    await poll(() => faultsOf(watchers, (name) => scores.app.query(scores.score, { name }))).toEqual([])
  })

  test('a change by another program is seen when the result expires', async () => {
    const dataDir = temporaryFolder()
    const watcher = edgeOf(await started({ dataDir, ttlMs: 50 }))('a')
    await poll(() => watcher.points).toEqual([0])
    const other = new DatabaseSync(join(dataDir, 'scores.sqlite'), { timeout: 10_000 })
    other.exec("insert into score values ('a', 7)")
    other.close()
    await poll(() => watcher.points).toEqual([0, 7])
  })

  test('a failed load is repeated, and the watchers stay', async () => {
    let failures = 0
    const scores = await started({ afterRead: (_, points) => points === 1 && failures++ === 0 && Promise.reject(new Error('busy')) })
    const watcher = edgeOf(scores)('a')
    await poll(() => watcher.points).toEqual([0])
    await scores.add('a')
    await poll(() => watcher).toMatchObject({ points: [0, 1], error: '' })
  })

  test('a result above watchBytesMax is refused, and the other watchers go on', async () => {
    const scores = await started({ watchBytesMax: 1_024, padding: 600 })
    const watcher = edgeOf(scores)('a')
    await poll(() => watcher.points).toEqual([0])
    expect((await errorOf(scores.app.watch(scores.score, { name: 'b' }).next())).message).toContain('watchBytesMax is 1024')
    await scores.add('a')
    await poll(() => watcher.points).toEqual([0, 1])
  })

  test('results that nobody watches make way for a new result', async () => {
    const { app, score } = await started({ watchBytesMax: 1_024, padding: 600 })
    for (const name of ['a', 'b']) {
      const results = app.watch(score, { name })
      expect((await results.next()).value.points).toBe(0)
      await results.return?.()
    }
  })

  test('two partitions in files do not share a result that has the same key', async () => {
    const scores = await started({ partitions: 2, key: () => 'top' })
    const names = ['a', 'b', 'c', 'd', 'e', 'f']
    for (const [index, name] of names.entries()) await scores.add(name, index)
    const watch = edgeOf(scores)
    const watchers = names.map((name) => watch(name))
    await poll(() => watchers.every(({ points }) => points.length > 0)).toBe(true)
    expect(new Set(watchers.map(({ points }) => points[0])).size).toBe(2)
  })
})

describe('access', () => {
  test('if the caller in whose name a key is loaded loses access, only that caller is ended', async () => {
    const banned = new Set<string>()
    const scores = await started({ caller: z.string().refine((name) => !banned.has(name)) })
    const watch = edgeOf(scores)
    const watchers = [watch('a', 'ann'), watch('a', 'bob'), edgeOf(scores, () => pause(20))('a', 'cy')]
    await poll(() => watchers.flatMap(({ points }) => points)).toEqual([0, 0, 0])
    await pause(40)
    banned.add('ann')
    await scores.add('a')
    const unharmed = { points: [0, 1], error: '' }
    await poll(() => watchers).toMatchObject([{ points: [0], error: 'caller-refused' }, unharmed, unharmed])
  })

  test('a periodic check that fails for a transient reason is repeated', async () => {
    let checks = 0
    const failOnce: Delay = ({ poll }, phase) => !poll && phase === 'request' && ++checks === 2 && Promise.reject(new Error('busy'))
    const watcher = edgeOf(await started({ watchIdentityMs: 100 }), failOnce)('a')
    await poll(() => checks).toBeGreaterThan(2)
    expect(watcher.error).toBe('')
  })

  test('at most queriesMax asynchronous checks run at once, and 200 more wait', async () => {
    const gates = new Gates()
    let checks = 0
    const check = () => gates.pass('check').then(() => true)
    const watch = edgeOf(await started({ queriesMax: 1, caller: z.string().refine(() => ++checks && check()) }))
    const admitted = Array.from({ length: 201 }, () => watch('a'))
    const last = watch('a')
    await poll(() => last.error).toBe('overloaded')
    // Zod tries a schema synchronously first.
    expect(checks).toBeLessThanOrEqual(2)
    gates.open('check')
    await poll(() => admitted.map(({ points }) => points)).toEqual(admitted.map(() => [0]))
  })

  test('a watcher gets no result while its check is overdue, and catches up afterwards', async () => {
    const [scores, gates] = [await started({ watchIdentityMs: 100 }), new Gates()]
    let isHeld = false
    const watcher = edgeOf(scores, ({ poll }) => !poll && isHeld && gates.pass('check'))('a')
    await poll(() => watcher.points).toEqual([0])
    isHeld = true
    await pause(100)
    await scores.add('a')
    await pause(50)
    expect(watcher.points).toEqual([0])
    gates.open('check')
    await poll(() => watcher.points).toEqual([0, 1])
  })
})

describe('app.watch', () => {
  const done = { done: true, value: undefined }

  test('a slow loop skips to the newest result', async () => {
    const { app, score, add } = await started()
    const [slow, fast] = [app.watch(score, { name: 'a' }), app.watch(score, { name: 'a' })]
    expect((await slow.next()).value.points).toBe(0)
    for await (const { points } of fast) {
      if (points === 3) break
      await add('a')
    }
    expect((await slow.next()).value.points).toBe(3)
  })

  test.each(['return', 'abort', 'stop'] as const)('a waiting loop ends quietly on %s', async (how) => {
    const { app, score } = await started()
    const controller = new AbortController()
    const results = app.watch(score, { name: 'a' }, { signal: controller.signal })
    await results.next()
    const next = results.next()
    await { return: () => results.return?.(), abort: () => controller.abort(), stop: () => app.stop() }[how]()
    expect([await next, await results.next()]).toEqual([done, done])
  })

  test('throws the errors of a query, and names the remedy for a query without a key', async () => {
    const { app, score, keyless } = await started({ afterRead: () => Promise.reject(new Error('a bug')) })
    expect(await codeOf(app.watch(score, {} as never).next())).toBe('input-invalid')
    expect(await codeOf(app.watch(score, { name: 'a' }).next())).toBe('query-failed')
    expect((await errorOf(app.watch(keyless, { name: 'a' }).next())).message).toContain('Add live: true. If the query uses SQL, add key:')
  })

  test('follows a key that changes with time', async () => {
    const notices = collectEvents('headrace:notice')
    let day = 1
    const { app, score, add } = await started({ key: (name) => `${name} on day ${day}`, watchIdentityMs: 100 })
    const results = app.watch(score, { name: 'a' })
    await results.next()
    await pause(20)
    day = 2
    await add('a')
    expect((await results.next()).value.points).toBe(1)
    expect(notices.filter(({ message }) => message.includes('is retried'))).toHaveLength(1)
  })
})
