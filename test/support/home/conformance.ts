/**
 * The conformance suite for the guarantees that every home must provide (home/contract.ts). Each engine's test file
 * passes in its test runner, and a harness that creates stores on which homes can be opened:
 *
 *   homeConformance({ describe, it }, 'one SQLite file', { databases: ['left'], create })
 */
import assert from 'node:assert/strict'
import type { TestRunner } from '../lock/lock-conformance.ts'
import { HeadraceError } from '../../../src/std/errors/errors.ts'
import type { Batch, Home, QueuedEvent } from '../../../src/home/contract.ts'
import {
  allOf,
  commitOf,
  entryOf,
  everything,
  type HomeHarness,
  type HomeStore,
  type OnStore,
  outcomeOf,
  positionsOf,
  recordOf,
} from './harness.ts'
import { codeOf } from '../assertions.ts'
import { followUpConformance } from './follow-up-conformance.ts'
import { historyConformance } from './history-conformance.ts'
import { homeModel } from './model.ts'
import { outcomeConformance } from './outcome-conformance.ts'

export function homeConformance({ describe, it }: TestRunner, engine: string, harness: HomeHarness): void {
  const onStore: OnStore = (name, run) =>
    it(name, async () => {
      const store = await harness.create()
      const opened: Home[] = []
      try {
        await run(async (options) => {
          const home = await store.open(options)
          opened.push(home)
          return home
        }, store)
      } finally {
        for (const home of opened) await home.close().catch(() => undefined)
        await store.remove()
      }
    })
  const { databases } = harness
  const put = async (batch: Batch, id: string): Promise<void> => {
    for (const name of databases) await batch.database(name).insertMany('item', [{ id, n: 1, note: null }])
  }
  const idsIn = async (store: HomeStore): Promise<unknown[][]> =>
    Promise.all(databases.map(async (name) => (await store.items(name)).map(({ id }) => id)))
  const inEach = (...ids: string[]): string[][] => databases.map(() => ids)

  describe(`waiting commands in home (${engine})`, () => {
    onStore('are stored in order of position, and survive a restart', async (open) => {
      const home = await open()
      const entries = [1, 2, 3, 5, 9].map((position) =>
        entryOf(position, {
          key: `k${position % 2}`,
          caller: '{"sub":"a"}',
          traceparent: '00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01',
        }),
      )
      assert.deepEqual(await home.append(entries.slice(0, 3)), [])
      assert.deepEqual(await home.append(entries.slice(3)), [])
      assert.deepEqual(await home.read(everything), entries)
      await home.close()
      const again = await open()
      assert.deepEqual(await again.read(everything), entries)
      assert.equal(again.firstPosition, 10)
      assert.deepEqual(await again.counts(), {
        waiting: 5,
        waitingBytes: entries.reduce((sum, { input }) => sum + input.length, 0),
        parked: 0,
        outcomes: 0,
        dead: 0,
        blockedKeys: 0,
        events: 0,
        deadEvents: 0,
        followUps: 0,
        oldestAcceptedAt: entries[0]?.acceptedAt,
      })
    })

    onStore('are read from a given position, up to a count limit and a size limit', async (open) => {
      const home = await open()
      await home.append(Array.from({ length: 20 }, (_, index) => entryOf(index + 1, { input: 'x'.repeat(10) })))
      assert.deepEqual(positionsOf(await home.read({ ...everything, after: 17 })), [18, 19, 20])
      assert.deepEqual(positionsOf(await home.read({ ...everything, limit: 2 })), [1, 2])
      assert.deepEqual(positionsOf(await home.read({ ...everything, bytesMax: 35 })), [1, 2, 3])
      // A command that is larger than `bytesMax` is still returned. Otherwise it could never be read.
      assert.deepEqual(positionsOf(await home.read({ ...everything, bytesMax: 1 })), [1])
      assert.deepEqual(await home.read({ ...everything, after: 20 }), [])
    })

    onStore('are not stored twice under one id, and home returns the known state of that id', async (open) => {
      const home = await open()
      await home.append([entryOf(1, { id: 'a' })])
      await commitOf(home, { outcomes: [outcomeOf(entryOf(2, { id: 'b' }))] })
      const known = await home.append([
        entryOf(3, { id: 'a', digest: 'other' }),
        entryOf(4, { id: 'c' }),
        entryOf(5, { id: 'b' }),
        entryOf(6, { id: 'c' }),
      ])
      assert.deepEqual(known, [
        { id: 'a', known: 'waiting', digest: 'digest-1' },
        { id: 'b', known: 'decided', digest: 'digest-2' },
        { id: 'c', known: 'waiting', digest: 'digest-4' },
      ])
      assert.deepEqual(positionsOf(await home.read(everything)), [1, 4])
      assert.deepEqual((await home.waitingAmong(['c'])).get('c'), { id: 'c', known: 'waiting', digest: 'digest-4' })
      assert.equal((await home.waitingAmong(['b'])).size, 0)
    })

    onStore('never reuse a position, whatever happened to the command', async (open) => {
      const home = await open()
      assert.equal(home.firstPosition, 1)
      await home.append([entryOf(7)])
      await commitOf(home, { position: 40, done: [7], outcomes: [outcomeOf(entryOf(7))] })
      await home.append([entryOf(12)])
      await home.close()
      assert.equal((await open()).firstPosition, 41)
    })

    onStore('are all counted and found after a restart, regardless of their number and size', async (open) => {
      const first = await open()
      await first.append(Array.from({ length: 1_001 }, (_, n) => entryOf(n + 1, { input: 'x'.repeat(n === 499 ? 20_000 : 1) })))
      await first.close()
      const again = await open()
      const { waiting, waitingBytes } = await again.counts()
      assert.deepEqual([waiting, waitingBytes], [1_001, 21_000])
      for (const id of ['id-500', 'id-501', 'id-1001']) assert.equal((await again.waitingAmong([id])).get(id)?.id, id)
      assert.deepEqual([...(await again.waitingAmong(['id-500', 'id-0', 'id-501'])).keys()].sort(), ['id-500', 'id-501'])
    })

    onStore('preserve their strings exactly', async (open) => {
      const home = await open()
      const odd = entryOf(1, {
        key: 'it\'s / 日本 🦜\n"',
        tenant: 'a_b-c.d',
        id: 'x/y/!"#$%&\'()*~',
        input: JSON.stringify({ text: '\u0000\ud800 日本 🦜 \\ \u2028', list: [1, null] }),
      })
      await home.append([odd])
      assert.deepEqual(await home.read(everything), [odd])
      await home.close()
      assert.deepEqual(await (await open()).read(everything), [odd])
    })
  })

  describe(`a batch in home (${engine})`, () => {
    onStore('can be committed by only one owner', async (open) => {
      const first = await open()
      const batch = await first.begin(['left'], [])
      await batch.database('left').insertMany('item', [{ id: 'a', n: 1, note: null }])
      const second = await open().catch((error: unknown) => {
        assert.equal(HeadraceError.is(error) && error.code, 'data-in-use')
        return null
      })
      // Either the second owner must fail to open home, or the first owner's commit must be fenced.
      assert.equal(await codeOf(batch.commit(recordOf({ outcomes: [outcomeOf(entryOf(1))] }))), second === null ? 'nothing' : 'fenced')
    })

    onStore('commits its record and the changes to all its databases atomically', async (open, store) => {
      const home = await open()
      await home.append([entryOf(1), entryOf(2)])
      const batch = await home.begin(databases, ['id-1'])
      await put(batch, 'a')
      assert.deepEqual([await idsIn(store), (await home.outcomes(['id-1'])).size], [inEach(), 0])
      const { visible } = await batch.commit(recordOf({ position: 2, outcomes: [outcomeOf(entryOf(1))], done: [1] }))
      await visible
      const check = async (now: Home): Promise<void> => {
        assert.deepEqual(await idsIn(store), inEach('a'))
        assert.equal((await now.outcomes(['id-1', 'id-2'])).get('id-1')?.body, '{"id":"id-1","status":"committed"}')
        assert.deepEqual(positionsOf(await now.read(everything)), [2])
      }
      await check(home)
      await home.close()
      await check(await open())
    })

    onStore('leaves no changes when it is aborted, and can be aborted again', async (open, store) => {
      const home = await open()
      await home.append([entryOf(1)])
      const batch = await home.begin(databases, [])
      await put(batch, 'a')
      await batch.abort()
      await batch.abort()
      assert.deepEqual(await idsIn(store), inEach())
      assert.deepEqual(positionsOf(await home.read(everything)), [1])
    })

    onStore('reports which of its ids have an outcome and which are waiting', async (open) => {
      const home = await open()
      const outcome = outcomeOf(entryOf(1))
      await commitOf(home, { outcomes: [outcome] })
      await home.append([entryOf(2)])
      const batch = await home.begin([], ['id-1', 'id-2', 'id-3'])
      assert.deepEqual([...batch.outcomes], [['id-1', outcome]])
      assert.deepEqual([...batch.waiting], [['id-2', { id: 'id-2', known: 'waiting', digest: 'digest-2' }]])
      await batch.abort()
    })

    onStore('rolls back only the changes made after a savepoint, in all its databases', async (open, store) => {
      const home = await open()
      const batch = await home.begin(databases, [])
      for (const [id, isReleased] of Object.entries({ a: true, b: false, c: true, d: false })) {
        await batch.savepoint()
        await put(batch, id)
        await (isReleased ? batch.releaseSavepoint() : batch.rollbackToSavepoint())
      }
      await (await batch.commit(recordOf({}))).visible
      assert.deepEqual(await idsIn(store), inEach('a', 'c'))
    })

    onStore('cannot commit after a failed call, even if the failure was ignored', async (open, store) => {
      const home = await open()
      const batch = await home.begin(databases, [])
      assert.equal(batch.failure, null)
      await put(batch, 'a')
      assert.notEqual(await codeOf(put(batch, 'a')), 'nothing')
      assert.notEqual(batch.failure, null)
      assert.notEqual(await codeOf(batch.commit(recordOf({ outcomes: [outcomeOf(entryOf(1))] }))), 'nothing')
      assert.deepEqual([await idsIn(store), (await home.outcomes(['id-1'])).size], [inEach(), 0])
    })

    onStore('continues after a failed call if it rolls back to an earlier savepoint', async (open, store) => {
      const home = await open()
      const batch = await home.begin(databases, [])
      await put(batch, 'a')
      await batch.savepoint()
      await codeOf(put(batch, 'a'))
      assert.notEqual(await codeOf(batch.releaseSavepoint()), 'nothing')
      await batch.rollbackToSavepoint()
      assert.equal(batch.failure, null)
      await put(batch, 'b')
      await (await batch.commit(recordOf({}))).visible
      assert.deepEqual(await idsIn(store), inEach('a', 'b'))
    })

    onStore('refuses calls on its handles after it has ended', async (open, store) => {
      const home = await open()
      for (const end of ['commit', 'abort'] as const) {
        const batch = await home.begin(databases, [])
        const left = batch.database('left')
        await batch[end](recordOf({}))
        assert.equal(await codeOf(left.insertMany('item', [{ id: 'late', n: 1, note: null }])), 'transaction-closed')
        assert.equal(await codeOf(left.sql`select 1`), 'transaction-closed')
        assert.equal(await codeOf(batch.commit(recordOf({}))), 'transaction-closed')
      }
      assert.deepEqual(await idsIn(store), inEach())
    })

    onStore('has exclusive access to home, so other batches and writes wait until it ends', async (open) => {
      const home = await open()
      const first = await home.begin(['left'], [])
      const order: string[] = []
      const second = home.begin(['left'], []).then(async (batch) => {
        order.push('batch')
        await batch.abort()
      })
      const append = home.append([entryOf(1)]).then(() => order.push('append'))
      await first.database('left').insertMany('item', [{ id: 'a', n: 1, note: null }])
      order.push('first')
      await first.commit(recordOf({}))
      await Promise.all([second, append])
      assert.equal(order[0], 'first')
      assert.equal(order.length, 3)
    })

    onStore('returns a version that increases with every commit that changed a database, even across restarts', async (open) => {
      const versions: number[] = []
      for (let n = 0; n < 4; n++) {
        const home = await open()
        const batch = await home.begin(['left'], [])
        await batch.database('left').upsertMany('item', 'id', [{ id: 'a', n, note: null }])
        versions.push((await batch.commit(recordOf({}))).version)
        await home.close()
      }
      assert.deepEqual(
        versions,
        [...new Set(versions)].sort((a, b) => a - b),
      )
    })

    onStore('stores the events of its commands in order until they are deleted, even across a restart', async (open) => {
      const event = (name: string) => ({ topic: 'placed', key: 'a', id: name, headers: '{}', body: `"${name}"`, at: 1 })
      const first = await open()
      for (const names of [['one', 'two'], ['three']]) await commitOf(first, { events: names.map(event) })
      await (await first.begin([], [])).abort()
      await first.close()
      const second = await open()
      const events = await second.events(10)
      assert.deepEqual(
        events.map(({ n: _n, ...rest }) => rest),
        ['one', 'two', 'three'].map(event),
      )
      assert.equal((await second.events(1)).length, 1)
      assert.equal((await second.counts()).events, 3)
      await second.deleteEvents([events[1]?.n ?? 0])
      assert.deepEqual(
        (await second.events(10)).map(({ id }) => id),
        ['one', 'three'],
      )
      await second.deleteEvents([events[0]?.n ?? 0])
      assert.deepEqual(
        (await second.events(10)).map(({ id }) => id),
        ['three'],
      )
      assert.equal((await second.counts()).events, 1)
      const last = events[2]?.n ?? 0
      await second.deleteEvents([last])
      await commitOf(second, { events: [event('four')] })
      assert.deepEqual(
        (await second.events(10, last)).map(({ id }) => id),
        ['four'],
      )
    })

    onStore('skips the events of given topics up to the next other event, or up to the last event', async (open) => {
      const home = await open()
      const event = (topic: string) => ({ topic, key: 'a', id: topic, headers: '{}', body: '1', at: 1 })
      await commitOf(home, { events: ['a', 'b', 'a', 'ab', 'a', 'a', 'a'].map(event) })
      await home.markEvents([{ ...event('a'), n: 6, refusal: { code: 'topic-unknown', message: 'no', diedAt: 1 } }])
      const passed = [
        [0, 10],
        [0, 2],
        [3, 10],
        [4, 10],
        [6, 10],
        [7, 10],
      ] as const
      assert.deepEqual(await Promise.all(passed.map(([after, spanMax]) => home.skipEvents(['a', 'b'], after, spanMax))), [3, 2, 3, 5, 7, 7])
    })

    onStore('stores the positions and the dead messages of a log atomically with the commit that contains them', async (open) => {
      const event = { topic: 'placed', key: 'k', id: 'e', headers: '{}', body: '1', at: 1 }
      const deadEvent = { ...event, id: 'letter', refusal: { code: 'body-not-json', message: 'No.', diedAt: 2 } }
      const first = await open()
      assert.equal(await first.positions(), null)
      await commitOf(first, { positions: 'old' })
      await commitOf(first, { positions: '{"ü/0":"1"}', events: [event], setAside: [deadEvent] })
      await commitOf(first, { events: [event] })
      const { events, deadEvents } = await first.counts()
      assert.deepEqual([events, deadEvents], [2, 1])
      await first.close()
      const second = await open()
      assert.equal(await second.positions(), '{"ü/0":"1"}')
      assert.deepEqual(await second.deadEvents({ after: 0, limit: 9 }), [
        { position: 2, topic: 'placed', key: 'k', id: 'letter', ...deadEvent.refusal },
      ])
    })

    onStore('keeps dead events in their positions, even across a restart, until they are redriven or dropped', async (open) => {
      const event = (id: string) => ({ topic: 'placed', key: ',"headers":', id, headers: '{}', body: '{"refusal":1}', at: 1 })
      const refusal = { code: 'message-too-large', message: 'It is "too" large.', diedAt: 2 }
      const counted = async (home: Home) => {
        const { events, deadEvents } = await home.counts()
        return [events, deadEvents]
      }
      const first = await open()
      await commitOf(first, { events: ['one', 'two', 'three'].map(event) })
      const [one, two, three] = (await first.events(10)) as [QueuedEvent, QueuedEvent, QueuedEvent]
      const dead = [two, three].map((each) => ({ ...each, refusal }))
      assert.deepEqual([await first.markEvents(dead), await first.markEvents(dead), await first.dropEvent(one.n)], [2, 0, false])
      assert.deepEqual(await counted(first), [1, 2])
      await first.deleteEvents([one.n])
      await first.close()
      const second = await open()
      assert.deepEqual(await counted(second), [0, 2])
      assert.deepEqual(await second.events(10), dead)
      const listed = dead.map(({ n, topic, key, id }) => ({ position: n, topic, key, id, ...refusal }))
      assert.deepEqual(await second.deadEvents({ after: 0, limit: 1 }), listed.slice(0, 1))
      assert.deepEqual(await second.deadEvents({ after: two.n, limit: 10 }), listed.slice(1))
      assert.deepEqual([await second.dropEvent(three.n), await second.dropEvent(three.n)], [true, false])
      assert.equal(await second.markEvents([one, two, three]), 1)
      assert.deepEqual(await second.events(10), [two])
      assert.deepEqual(await counted(second), [1, 0])
    })
  })

  describe(`parked commands in home (${engine})`, () => {
    onStore('are read up to a limit for each key', async (open) => {
      const home = await open()
      await commitOf(home, { position: 7, parked: [...'aaabcbb'].map((key, index) => entryOf(index + 1, { key })) })
      assert.deepEqual(positionsOf(await home.parked({ ...allOf('b', 'a'), keyLimit: 2 })), [1, 2, 4, 6])
      assert.deepEqual(positionsOf(await home.parked({ ...allOf('b', 'a'), keyLimit: 2, limit: 3 })), [1, 2, 4])
    })

    onStore('keep their original positions until they are done, and then their key is unblocked', async (open) => {
      const home = await open()
      await home.append([entryOf(1), entryOf(2), entryOf(3, { key: 'other' })])
      // Commands 1 and 2 were already stored in home. Command 4 existed only in memory.
      await commitOf(home, {
        position: 4,
        parked: [entryOf(2), entryOf(1, { attempts: 1 }), entryOf(4)],
        blocked: [{ key: 'k', retryAt: 1_234 }],
      })
      assert.deepEqual(positionsOf(await home.read(everything)), [3])
      assert.deepEqual(await home.blockedKeys(), [{ key: 'k', retryAt: 1_234, parked: 3 }])
      assert.deepEqual([(await home.counts()).parked, (await home.counts()).waiting], [3, 4])
      assert.deepEqual(
        (await home.parked({ ...allOf('k', 'none'), limit: 2 })).map(({ position, attempts }) => [position, attempts]),
        [
          [1, 1],
          [2, 0],
        ],
      )
      await commitOf(home, { done: [1, 2] })
      await home.close()
      const again = await open()
      assert.deepEqual(await again.blockedKeys(), [{ key: 'k', retryAt: 1_234, parked: 1 }])
      await commitOf(again, { done: [4] })
      assert.deepEqual(await again.blockedKeys(), [])
      assert.deepEqual(await again.parked(allOf('k')), [])
    })

    onStore('become suspects if their owner died while running them, and each attempt is recorded before it runs', async (open) => {
      const home = await open()
      assert.deepEqual([home.interrupted, home.lastAttempted], [false, null])
      await home.append([entryOf(1), entryOf(2, { key: 'other' }), entryOf(3, { key: 'third', suspect: true })])
      assert.deepEqual(positionsOf(await home.read(everything)), [1, 2])
      await home.suspect([1])
      assert.deepEqual(positionsOf(await home.read(everything)), [2])
      assert.deepEqual(await home.blockedKeys(), [
        { key: 'k', retryAt: 0, parked: 1 },
        { key: 'third', retryAt: 0, parked: 1 },
      ])
      assert.deepEqual(await home.parked(allOf('k')), [entryOf(1, { suspect: true })])
      await home.recordAttempt(1)
      await home.close()

      const second = await open()
      assert.deepEqual(second.lastAttempted, entryOf(1, { suspect: true, attempts: 1 }))
      await second.recordKill(1)
      assert.deepEqual(await second.parked(allOf('k')), [entryOf(1, { suspect: true, kills: 1 })])
      await second.recordAttempt(1)
      await commitOf(second, { done: [1], outcomes: [outcomeOf(entryOf(1))] })
      await second.close()
      assert.equal((await open()).lastAttempted, null)
    })

    onStore('leave the size of their announced batch to the next owner, until a batch commits', async (open) => {
      const home = await open()
      await home.append([entryOf(1), entryOf(2)])
      await home.suspect([1, 2], 2)
      await home.close()

      const second = await open()
      assert.deepEqual([second.lastBatchSize, second.lastAttempted], [2, null])
      await commitOf(second, { done: [1], outcomes: [outcomeOf(entryOf(1))] })
      await second.close()
      assert.equal((await open()).lastBatchSize, null)
    })
  })

  outcomeConformance({ describe }, engine, onStore)
  followUpConformance({ describe }, engine, onStore)
  historyConformance({ describe }, engine, onStore)
  homeModel({ describe }, engine, onStore)
}
