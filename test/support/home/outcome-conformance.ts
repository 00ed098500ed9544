/** The part of home's conformance suite (conformance.ts) that tests dead letters and outcomes. */
import assert from 'node:assert/strict'
import type { TestRunner } from '../lock/lock-conformance.ts'
import { pause } from '../../../src/std/async/backoff.ts'
import type { Entry } from '../../../src/home/contract.ts'
import { allOf, commitOf, deadLetterOf, entryOf, fill, type OnStore, outcomeOf, positionsOf, recordOf } from './harness.ts'

export function outcomeConformance({ describe }: Pick<TestRunner, 'describe'>, engine: string, onStore: OnStore): void {
  describe(`dead letters in home (${engine})`, () => {
    onStore('are stored in order with all their details, and survive a restart', async (open) => {
      const home = await open()
      const deadLetters = [3, 1, 2].map((position) => deadLetterOf(entryOf(position, { caller: '{}' }), position === 2))
      await commitOf(home, {
        position: 3,
        dead: deadLetters,
        outcomes: deadLetters.map((deadLetter) => outcomeOf(entryOf(deadLetter.position), 'failed')),
      })
      await home.close()
      const again = await open()
      const expected = [deadLetters[1], deadLetters[2], deadLetters[0]]
      assert.deepEqual(await again.deadLetters({ after: 0, limit: 10 }), expected)
      assert.deepEqual(positionsOf(await again.deadLetters({ after: 1, limit: 1 })), [2])
      const bytes = await again.deadLetterBytes([1, 9])
      assert.deepEqual([...bytes], [[1, JSON.stringify(deadLetters[1]).length]])
      assert.deepEqual(positionsOf(await again.deadLetters({ after: 0, limit: 10, bytesMax: 1 })), [1])
      assert.deepEqual(positionsOf(await again.deadLetters({ after: 0, limit: 10, bytesMax: (bytes.get(1) ?? 0) + 1 })), [1, 2])
      assert.deepEqual(await again.deadLetter(3), deadLetters[0])
      assert.equal(await again.deadLetter(9), null)
      assert.equal((await again.counts()).dead, 3)
    })

    onStore('are redriven ahead of the commands that they block, and their outcome is deleted', async (open) => {
      const home = await open()
      await commitOf(home, {
        position: 2,
        dead: [deadLetterOf(entryOf(1, { attempts: 3, kills: 2 }), true)],
        outcomes: [outcomeOf(entryOf(1), 'failed'), outcomeOf(entryOf(9))],
        parked: [entryOf(2)],
        blocked: [{ key: 'k', retryAt: null }],
      })
      assert.deepEqual(await home.redrive([1]), [{ position: 1, key: 'k', known: undefined, blocked: true }])
      assert.deepEqual(await home.redrive([1]), [])
      await home.close()
      const again = await open()
      assert.deepEqual([(await again.outcomes(['id-1', 'id-9'])).size, await again.deadLetter(1)], [1, null])
      assert.deepEqual((await again.waitingAmong(['id-1'])).get('id-1'), { id: 'id-1', known: 'waiting', digest: 'digest-1' })
      assert.deepEqual(await again.blockedKeys(), [{ key: 'k', retryAt: 0, parked: 2 }])
      assert.deepEqual(await again.parked(allOf('k')), [entryOf(1), entryOf(2)])
      await commitOf(again, { done: [1], outcomes: [outcomeOf(entryOf(1), 'rejected')] })
      assert.equal((await again.outcomes(['id-1'])).get('id-1')?.status, 'rejected')
    })

    onStore('are redriven together as selected, once per id, and a key stays blocked while another dead letter blocks it', async (open) => {
      const home = await open()
      const entries = ['a', 'b', 'a', 'b', 'a'].map((key, place) => entryOf(place + 1, { key, ...(place === 4 && { id: 'id-1' }) }))
      await commitOf(home, {
        position: 5,
        dead: entries.map((entry) => deadLetterOf(entry, entry.position === 3 || entry.position === 4)),
        outcomes: entries.slice(0, 4).map((entry) => outcomeOf(entry, 'failed')),
        blocked: ['a', 'b'].map((key) => ({ key, retryAt: null })),
      })
      assert.deepEqual(await home.redrive([5, 4, 3, 9, 2, 1, 1], ({ position }) => position !== 4), [
        { position: 1, key: 'a', known: undefined, blocked: true },
        { position: 2, key: 'b', known: undefined, blocked: false },
        { position: 3, key: 'a', known: undefined, blocked: true },
        { position: 5, key: 'a', known: 'waiting', blocked: false },
      ])
      assert.deepEqual(await home.blockedKeys(), [
        { key: 'a', retryAt: 0, parked: 2 },
        { key: 'b', retryAt: null, parked: 1 },
      ])
      assert.deepEqual([...(await home.outcomes(['id-1', 'id-2', 'id-3', 'id-4'])).keys()], ['id-4'])
      assert.deepEqual(positionsOf(await home.deadLetters({ after: 0, limit: 10 })), [4])
      const { dead, parked } = await home.counts()
      assert.deepEqual([dead, parked], [1, 3])
    })

    onStore('keep their outcome when they are dropped, and unblock their key unless another dead letter blocks it', async (open) => {
      const home = await open()
      const deadLetters = [1, 2, 3].map((position) => deadLetterOf(entryOf(position), position !== 3))
      await commitOf(home, {
        position: 4,
        dead: deadLetters,
        outcomes: deadLetters.map(({ position }) => outcomeOf(entryOf(position), 'failed')),
        parked: [entryOf(4)],
        blocked: [{ key: 'k', retryAt: null }],
      })
      assert.deepEqual(await home.drop(1), { key: 'k', blocked: false })
      assert.equal((await home.blockedKeys())[0]?.retryAt, null)
      assert.deepEqual(await home.drop(2), { key: 'k', blocked: true })
      assert.equal((await home.blockedKeys())[0]?.retryAt, 0)
      assert.deepEqual(await home.drop(3), { key: 'k', blocked: false })
      assert.equal(await home.drop(3), null)
      assert.equal((await home.outcomes(['id-1', 'id-2', 'id-3'])).size, 3)
    })

    onStore('are only dropped by a redrive if their id has since been applied, and are retried if it failed again', async (open) => {
      const home = await open()
      // Store these dead letters without outcomes, as if their outcomes had expired.
      const deadLetters = [1, 2, 3, 4].map((position) => deadLetterOf(entryOf(position), true))
      await commitOf(home, { position: 4, dead: deadLetters, blocked: [{ key: 'k', retryAt: null }] })
      const again = [1, 2, 3].map((position) => entryOf(position + 4, { id: `id-${position}`, key: 'other' }))
      const [applied, failed, waits] = again as [Entry, Entry, Entry]
      await commitOf(home, { position: 7, outcomes: [outcomeOf(applied), outcomeOf(failed, 'failed')] })
      await home.append([waits])
      assert.deepEqual(await home.redrive([1]), [{ position: 1, key: 'k', known: 'decided', blocked: false }])
      assert.deepEqual(await home.redrive([3]), [{ position: 3, key: 'k', known: 'waiting', blocked: false }])
      assert.deepEqual(await home.parked(allOf('k')), [])
      assert.equal((await home.outcomes(['id-1'])).get('id-1')?.status, 'committed')
      assert.deepEqual(await home.redrive([2]), [{ position: 2, key: 'k', known: undefined, blocked: false }])
      assert.deepEqual(await home.blockedKeys(), [{ key: 'k', retryAt: null, parked: 1 }])
      assert.deepEqual(await home.parked(allOf('k')), [entryOf(2)])
      await commitOf(home, { done: [2], outcomes: [outcomeOf(entryOf(2)), outcomeOf(entryOf(4))] })
      assert.equal((await home.outcomes(['id-2'])).get('id-2')?.status, 'committed')
      assert.deepEqual(await home.deadLetters({ after: 0, limit: 10 }), deadLetters.slice(3))
    })

    onStore('keep their outcome past its retention, until they are redriven or dropped', async (open) => {
      const home = await open({ outcomeRetentionMs: 0 })
      const prune = async (): Promise<string[]> => {
        while ((await home.prune()) > 0);
        return [...(await home.outcomes(['id-1', 'a"b\\c', 'id-3'])).keys()]
      }
      const odd = entryOf(2, { id: 'a"b\\c', key: '"id":"x"' })
      await commitOf(home, {
        position: 3,
        dead: [deadLetterOf(entryOf(1), false), deadLetterOf(odd, false)],
        outcomes: [outcomeOf(entryOf(1), 'failed'), outcomeOf(odd, 'failed'), outcomeOf(entryOf(3), 'failed')],
      })
      let isPruning = true
      const counts = new Set<number>()
      const sample = (): void => {
        counts.add(home.liveCounts.outcomes)
        if (isPruning) setImmediate(sample)
      }
      sample()
      try {
        for (let round = 0; round < 4; round++) assert.deepEqual((await prune()).sort(), ['a"b\\c', 'id-1'])
      } finally {
        isPruning = false
      }
      assert.deepEqual(counts.add(2), new Set([3, 2]), 'A copied outcome counts once against outcomesMax.')
      assert.equal((await home.counts()).outcomes, 2)
      await home.drop(1)
      assert.deepEqual(await prune(), ['a"b\\c'])
      await home.redrive([2])
      assert.deepEqual(await prune(), [])
      assert.equal((await home.counts()).outcomes, 0)
    })

    onStore('do not prevent home from closing while expired outcomes are being deleted', async (open) => {
      const entries = Array.from({ length: 600 }, (_, index) => entryOf(index + 1))
      const first = await open({ outcomeRetentionMs: 0 })
      await commitOf(first, {
        position: 600,
        dead: entries.map((entry) => deadLetterOf(entry, false)),
        outcomes: entries.map((entry) => outcomeOf(entry, 'failed')),
      })
      // Close home at different points during `prune`. The interrupted call must never report a failure.
      for (let turns = 0; turns < 4; turns++) {
        const home = turns === 0 ? first : await open({ outcomeRetentionMs: 0 })
        const pruning = home.prune()
        for (let turn = 0; turn < turns; turn++) await new Promise(setImmediate)
        await home.close()
        assert.equal(await pruning, 0)
      }
      assert.equal((await (await open()).outcomes(entries.map(({ id }) => id))).size, 600)
    })

    onStore('block their key until they are dropped, even if no command is parked behind them', async (open) => {
      const home = await open()
      await commitOf(home, { position: 1, dead: [deadLetterOf(entryOf(1), true)], blocked: [{ key: 'k', retryAt: null }] })
      assert.deepEqual(await home.blockedKeys(), [{ key: 'k', retryAt: null, parked: 0 }])
      await home.drop(1)
      assert.deepEqual(await home.blockedKeys(), [])
    })
  })

  describe(`outcomes in home (${engine})`, () => {
    onStore('are returned byte for byte, and only for the requested ids', async (open) => {
      const home = await open()
      const bodies = ['{"a":"日本 🦜 \\u0000"}', '{}', `{"long":"${'x'.repeat(50_000)}"}`]
      const outcomes = bodies.map((body, index) => ({ ...outcomeOf(entryOf(index + 1)), body }))
      await commitOf(home, { outcomes })
      await home.close()
      const found = await (await open()).outcomes(['id-3', 'id-1', 'never'])
      assert.deepEqual([found.get('id-1'), found.get('id-3'), found.size], [outcomes[0], outcomes[2], 2])
    })

    onStore('are all found, regardless of their number', async (open) => {
      const home = await open()
      const count = 10_000
      const outcomes = Array.from({ length: count }, (_, index) => outcomeOf(entryOf(index + 1)))
      for (let start = 0; start < count; start += 700) await commitOf(home, { outcomes: outcomes.slice(start, start + 700) })
      const ids = outcomes.map(({ id }) => id)
      assert.equal((await home.outcomes(ids)).size, count)
      await home.close()
      const again = await open()
      assert.equal((await again.outcomes(ids)).size, count)
      assert.equal((await again.counts()).outcomes, count)
    })

    onStore('are deleted only if they had expired when pruning was requested, however long pruning waits for a batch', async (open) => {
      const retentionMs = 1_000
      const home = await open({ outcomeRetentionMs: retentionMs })
      const startedAt = performance.now()
      await commitOf(home, { position: 1, outcomes: [outcomeOf(entryOf(1))] })
      await fill(home, 2, 4_600)
      await pause(retentionMs / 3)
      const batch = await home.begin([], [])
      const pruning = home.prune()
      const wasDue = performance.now() - startedAt >= retentionMs
      await pause(retentionMs)
      await batch.commit(recordOf({}))
      assert.ok((await pruning) === 0 || wasDue)
      assert.ok((await home.prune()) > 0)
    })

    onStore('are kept for their retention time even if pruning runs during their batch, and are then deleted', async (open) => {
      const retentionMs = 150
      const home = await open({ outcomeRetentionMs: retentionMs })
      const startedAt = new Map<string, number>()
      const prune = async (): Promise<void> => {
        while ((await home.prune()) > 0);
      }
      for (let position = 1; position <= 6; position++) {
        // Before every second command, stay idle long enough for all earlier outcomes to expire.
        if (position % 2 === 0) await pause(retentionMs * 1.2)
        const entry = entryOf(position)
        const batch = await home.begin([], [entry.id])
        const pruning = prune()
        startedAt.set(entry.id, performance.now())
        await batch.commit(recordOf({ position, outcomes: [outcomeOf(entry)] }))
        await pruning
        await prune()
        const queriedAt = performance.now()
        const known = await home.outcomes([...startedAt.keys()])
        for (const [id, at] of startedAt)
          if (!known.has(id)) assert.ok(queriedAt - at > retentionMs - 2, `${id} was forgotten after ${queriedAt - at} ms`)
      }
      for (const deadline = performance.now() + 10_000; (await home.counts()).outcomes > 0 && performance.now() < deadline; await pause(10))
        await prune()
      assert.equal((await home.counts()).outcomes, 0)
      assert.equal((await home.outcomes([...startedAt.keys()])).size, 0)
    })
  })
}
