/** The part of home's conformance suite that covers follow-ups (home/follow-up-contract.ts). */
import assert from 'node:assert/strict'
import { codeOf } from '../assertions.ts'
import type { TestRunner } from '../lock/lock-conformance.ts'
import type { DeadLetter, Home } from '../../../src/home/contract.ts'
import {
  applyLane,
  type DuePage,
  type FollowUpFailure,
  listedBytesMax,
  rangeBytesMax,
  rangeRowsMax,
  type StoredFollowUp,
} from '../../../src/home/follow-up-contract.ts'
import {
  allOf,
  changesOf,
  commitOf,
  deadLetterOf,
  entryOf,
  everything,
  firstPage,
  followUpOf,
  numbersOf,
  type OnStore,
  outcomeOf,
  positionsOf,
  recordOf,
} from './harness.ts'

const store = (home: Home, ...insert: StoredFollowUp[]): Promise<void> => home.followUps.change(changesOf({ insert }), 0)

/** Returns the numbers of all stored follow-ups, and checks that home's counts agree with them. */
async function storedNumbers(home: Home): Promise<number[]> {
  const numbers = numbersOf(await home.followUps.list({ after: 0, limit: 10_000 }))
  assert.deepEqual([home.followUps.count(), (await home.counts()).followUps], [numbers.length, numbers.length])
  return numbers
}

/** Returns a dead letter at the position `10 + number`, whose command came from the follow-up with this number. */
function deadFollowUp(number: number, failure?: FollowUpFailure): DeadLetter {
  const { cause, dueAt, links } = followUpOf(number)
  const followUp = { number, cause, dueAt, links, ...(failure && { failure }) }
  return deadLetterOf(entryOf(10 + number, { key: `k${number}`, followUp }), false)
}

export function followUpConformance({ describe }: Pick<TestRunner, 'describe'>, engine: string, onStore: OnStore): void {
  describe(`follow-ups in home (${engine})`, () => {
    onStore('are read from their lane by due time and then by number, in pages without gaps or repeats', async (open) => {
      const home = await open()
      const dueTimes = [30, 10, 0, 10, null, 2 ** 45, 10, 0, 20]
      await store(home, ...dueTimes.map((due, index) => followUpOf(index + 1, { due })), followUpOf(10, { lane: 'mail.send', due: 15 }))
      const read = async (overrides: Partial<DuePage>) => {
        const page = { ...firstPage, ...overrides }
        const { rows, isFull, nextDue } = await home.followUps.due(page)
        assert.equal(await home.followUps.countDue(page), rows.length)
        return [numbersOf(rows), isFull, nextDue]
      }
      assert.deepEqual(await read({}), [[3, 8, 2, 4, 7, 9, 1, 6], false, null])
      assert.deepEqual(await read({ until: 20, limit: 3 }), [[3, 8, 2], true, 30])
      assert.deepEqual(await read({ until: 20, limit: 3, after: { due: 10, number: 2 } }), [[4, 7, 9], true, 30])
      assert.deepEqual(await read({ until: 30, limit: 3, after: { due: 20, number: 9 } }), [[1], false, 2 ** 45])
      assert.deepEqual(await read({ until: 0 }), [[3, 8], false, null])
      assert.deepEqual(await read({ until: 0, after: { due: 1, number: 0 } }), [[], false, 10])
      // The clock has gone back since the reader reached its place.
      assert.deepEqual(await read({ until: 9, after: { due: 10, number: 2 } }), [[], false, 10])
      assert.deepEqual(await read({ lane: 'mail.send', until: 14 }), [[], false, 15])
      assert.deepEqual(await read({ lane: 'mail.send', until: 15 }), [[10], false, null])
      assert.deepEqual(await read({ lane: 'mail' }), [[], false, null])
    })

    onStore('are read up to a size in bytes, and listed by name or by command', async (open) => {
      const home = await open()
      const input = JSON.stringify('日'.repeat(10_000))
      await store(home, ...[1, 2, 3].map((number) => followUpOf(number, { input, name: `name-${number}`, command: `c${number % 2}` })))
      const read = async (bytesMax: number) => {
        const { rows, isFull } = await home.followUps.due({ ...firstPage, bytesMax })
        return [numbersOf(rows), isFull]
      }
      // A row that is larger than `bytesMax` is still returned. Otherwise it could never be read.
      assert.deepEqual(await read(1), [[1], true])
      assert.deepEqual(await read(45_000), [[1, 2], true])
      assert.deepEqual(await read(100_000), [[1, 2, 3], false])

      await store(home, followUpOf(4, { input: 'x'.repeat(listedBytesMax) }), followUpOf(5))
      const list = async (filter: object) => numbersOf(await home.followUps.list({ after: 0, limit: 10, ...filter }))
      assert.deepEqual([await list({}), await list({ after: 4 }), await list({ after: 1, limit: 2 })], [[1, 2, 3, 4], [5], [2, 3]])
      assert.deepEqual([await list({ command: 'c1' }), await list({ command: 'c1', after: 1 })], [[1, 3], [3]])
      assert.deepEqual([await list({ name: 'name-2' }), await list({ name: 'name-2', command: 'c1' })], [[2], []])
    })

    onStore('are listed by their exact key, which no other text of a row can imitate', async (open) => {
      const home = await open()
      const keys = ['a', 'ab', 'A', 'a"', '%_\\', '日本\n🦜']
      const imitation = followUpOf(7, { input: '{"key":"a"}', caller: '{"key":"a"}', name: '"key":"a"', id: 'a' })
      await store(
        home,
        ...keys.map((key, index) => followUpOf(index + 1, { key })),
        imitation,
        followUpOf(8, { key: 'a', command: 'other' }),
      )
      const list = async (filter: object) => numbersOf(await home.followUps.list({ after: 0, limit: 10, ...filter }))
      assert.deepEqual(await Promise.all([...keys, '\u0000'].map((key) => list({ key }))), [[1, 8], [2], [3], [4], [5], [6], []])
      assert.deepEqual([await list({ key: 'a', until: 7 }), await list({ key: 'a', until: 8, command: 'other' })], [[1], [8]])
    })

    onStore('are divided into ranges by their count and their size, whatever the gaps between their numbers', async (open) => {
      const home = await open()
      const gap = 1_000_000
      const input = 'x'.repeat(rangeBytesMax)
      await store(
        home,
        ...Array.from({ length: rangeRowsMax + 3 }, (_, index) =>
          followUpOf((index + 1) * gap, index === rangeRowsMax + 1 ? { input } : {}),
        ),
      )
      const ends = [rangeRowsMax, rangeRowsMax + 2, rangeRowsMax + 3].map((count) => count * gap)
      assert.deepEqual(await Promise.all([0, ...ends].map((after) => home.followUps.rangeEnd(after))), [...ends, null])
    })

    onStore('keep every field, are summarised after a restart, and never have their numbers reused', async (open) => {
      const home = await open()
      assert.deepEqual(await home.followUps.summary(), { groups: [], accepted: [], schedules: null, location: 'unknown' })
      const odd = '\u0000\ud800 日本 🦜 \\ \u2028 "\''
      const rows = [
        followUpOf(1, { due: null, name: 'kept', cause: { schedule: 'nightly' }, performed: JSON.stringify(odd) }),
        followUpOf(2, {
          due: null,
          caller: JSON.stringify({ odd }),
          traceparent: '00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01',
        }),
        followUpOf(2 ** 40, {
          lane: 'mail.send',
          command: 'mail.send',
          input: JSON.stringify({ odd }),
          progress: { retriedMs: 1, attempts: 2, starts: 1, lastFailure: { code: 'perform-failed', message: odd }, isSuspect: true },
        }),
      ]
      await home.followUps.change(changesOf({ insert: rows, schedules: 'old', allowsPerform: true }), 2 ** 40)
      await home.followUps.change(changesOf({ schedules: '{"ü":1}' }), 0)
      await home.followUps.change(changesOf({}), 0)
      await home.close()

      const again = await open()
      assert.deepEqual(await again.followUps.list({ after: 0, limit: 10 }), rows)
      assert.deepEqual((await again.followUps.due({ ...firstPage, lane: 'mail.send' })).rows, rows.slice(2))
      const { groups, accepted, ...state } = await again.followUps.summary()
      assert.deepEqual(groups.map(({ lane, command, count }) => [lane, command, count]).sort(), [
        [applyLane, 'thing.do', 2],
        ['mail.send', 'mail.send', 1],
      ])
      assert.deepEqual(accepted.map(({ number, name }) => [number, name]).sort(), [
        [1, 'kept'],
        [2, undefined],
      ])
      assert.deepEqual(state, { schedules: '{"ü":1}', location: 'original' })
      assert.deepEqual([again.followUps.count(), again.firstPosition], [3, 2 ** 40 + 1])
    })

    onStore('are replaced and deleted by their exact names, and each deleted row is counted once', async (open) => {
      const home = await open()
      const names = [
        'a',
        'A',
        'a ',
        'é',
        'e\u0301',
        '1',
        '01',
        '1.0',
        'NULL',
        'null',
        '%',
        '{"a,b"}',
        "\\'",
        '\n\u0001🦜',
        'headrace.headrace_x',
      ]
      await store(home, followUpOf(100), ...names.map((name, index) => followUpOf(index + 1, { name })))
      for (const [index, name] of names.entries()) {
        assert.deepEqual(numbersOf(await home.followUps.list({ after: 0, limit: 10, name })), [index + 1])
        await home.followUps.change(changesOf({ deleteNames: [name], insert: [followUpOf(index + 51, { name })] }), 0)
        assert.equal(home.followUps.count(), names.length + 1)
      }
      const updated = followUpOf(100, { due: 7, name: 'a' })
      await home.followUps.change(changesOf({ deleteNumbers: [51, 51, 100, 999], deleteNames: [...names, 'none'], insert: [updated] }), 0)
      assert.deepEqual([await storedNumbers(home), (await home.followUps.due(firstPage)).rows], [[100], [updated]])
    })

    onStore('change together with a batch or an append, or not at all', async (open, { items }) => {
      let home = await open()
      await store(home, followUpOf(1), followUpOf(2), followUpOf(3, { name: 'taken' }))
      await home.append([entryOf(10)], changesOf({ deleteNumbers: [1] }))
      const commit = async (id: string, record: Parameters<typeof recordOf>[0]): Promise<void> => {
        const batch = await home.begin(['left'], [])
        await batch.database('left').insertMany('item', [{ id, n: 1, note: null }])
        await (await batch.commit(recordOf(record))).visible
      }
      await commit('kept', { followUps: changesOf({ deleteNumbers: [2], insert: [followUpOf(4)], schedules: 'kept' }) })

      // Home refuses a second row with the same name, so each of these commits fails after it has deleted a row.
      const refused = changesOf({ deleteNumbers: [4], insert: [followUpOf(5, { name: 'taken' })], schedules: 'lost' })
      for (const write of [
        () => commit('lost', { done: [10], followUps: refused }),
        () => home.append([entryOf(11)], refused),
        () => home.followUps.change(refused, 0),
      ]) {
        assert.deepEqual([(await codeOf(write())) === 'nothing', home.followUps.count()], [false, 2])
        // A home may stop after one of its own statements has failed.
        await home.close().catch(() => undefined)
        home = await open()
      }
      assert.deepEqual([await storedNumbers(home), positionsOf(await home.read(everything))], [[3, 4], [10]])
      assert.deepEqual([(await home.followUps.summary()).schedules, (await items('left')).map(({ id }) => id)], ['kept', ['kept']])
    })

    onStore('can be changed by only one owner', async (open) => {
      const first = await open()
      await store(first, followUpOf(1))
      const second = await open().catch(() => null)
      // Either the second owner must fail to open home, or the first owner must be fenced.
      const code = await codeOf(first.followUps.change(changesOf({ deleteNumbers: [1], insert: [followUpOf(2)] }), 2))
      assert.deepEqual([code, await storedNumbers(second ?? first)], second === null ? ['nothing', [2]] : ['fenced', [1]])
    })

    onStore('that died are due again or parked after a redrive, and are deleted by a drop', async (open) => {
      const home = await open()
      const failure = { code: 'perform-failed', message: 'no' }
      // Follow-ups 1 and 3 never reached their keys. Follow-ups 2 and 4 died in their handlers.
      const dead = [deadFollowUp(1, failure), deadFollowUp(2), deadFollowUp(3, failure), deadFollowUp(4)]
      const insert = [1, 2, 3, 4].map((number) => followUpOf(number, { due: null, name: `name-${number}` }))
      const outcomes = dead.map((deadLetter) => outcomeOf({ ...deadLetter, suspect: false }, 'failed'))
      await commitOf(home, { position: 14, dead, outcomes, followUps: changesOf({ insert }) })
      assert.deepEqual((await home.followUps.due(firstPage)).rows, [])

      const results = await home.redrive([11, 12])
      assert.deepEqual(
        results.map(({ rescheduled, blocked }) => [rescheduled, blocked]),
        [
          [1, false],
          [undefined, true],
        ],
      )
      assert.deepEqual((await home.followUps.due(firstPage)).rows, [{ ...insert[0], due: 0 }])
      assert.deepEqual(
        (await home.parked(allOf('k1', 'k2'))).map(({ followUp }) => followUp),
        [dead[1]?.followUp],
      )
      for (const position of [13, 14]) await home.drop(position)
      assert.deepEqual([await storedNumbers(home), (await home.counts()).dead], [[1, 2], 0])
      assert.deepEqual([...(await home.outcomes(outcomes.map(({ id }) => id))).keys()].sort(), ['id-13', 'id-14'])
    })
  })
}
