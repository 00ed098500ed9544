/** The part of home's conformance suite (conformance.ts) that tests the searches for operators. */
import assert from 'node:assert/strict'
import { codeOf } from '../assertions.ts'
import type { TestRunner } from '../lock/lock-conformance.ts'
import type { Home, StoredOutcome } from '../../../src/home/contract.ts'
import type { OutcomeSearch, SearchPage } from '../../../src/home/history-contract.ts'
import { commitOf, deadLetterOf, entryOf, fill, type OnStore, outcomeOf, positionsOf } from './harness.ts'

const descending = (from: number, to: number): number[] => Array.from({ length: from - to + 1 }, (_, at) => from - at)

async function allPages<Item, Place>(search: (before?: Place) => Promise<SearchPage<Item, Place>>) {
  const pages = [await search()]
  for (let older = pages[0]?.older ?? null; older !== null; older = pages.at(-1)?.older ?? null) pages.push(await search(older))
  return { pages, found: pages.flatMap(({ found }) => found), scanned: pages.reduce((sum, { scanned }) => sum + scanned, 0) }
}

const allOutcomes = (home: Home, search: Partial<OutcomeSearch> = {}) =>
  allPages((before?: string) => home.history.outcomes({ limit: 1_000, ...search, before }))

export function historyConformance({ describe }: Pick<TestRunner, 'describe'>, engine: string, onStore: OnStore): void {
  describe(`searches in home (${engine})`, () => {
    onStore('list each outcome once, newest first, across a restart and while more are committed', async (open) => {
      const first = await open()
      assert.deepEqual(await first.history.outcomes({ limit: 5 }), { found: [], scanned: 0, older: null })
      await fill(first, 1, 70)
      const page = await first.history.outcomes({ limit: 5 })
      await first.close()
      const home = await open()
      await fill(home, 71, 40)
      const rest = await allPages((before?: string) => home.history.outcomes({ limit: 13, before: before ?? page.older ?? '' }))
      assert.deepEqual(positionsOf([...page.found, ...rest.found]), descending(70, 1))
      assert.equal(page.scanned + rest.scanned, 70)
      for (const before of ['', '1', '1.x', '1.2.3', '9999999999999999.1'])
        assert.equal(await codeOf(home.history.outcomes({ limit: 1, before })), 'parameter-invalid')
    })

    onStore('match each part of an id exactly, give the code, and omit a redriven outcome', async (open) => {
      const home = await open()
      const ids = ['a/t/x', 'a.b/t/x', 'a/t2/x', 'a/t 7/x', 'a/t/y/x', 'a/"\\/%_"\\', 'a/u/failed",', 'a/u/gone']
      const entries = ids.map((id, at) => entryOf(at + 1, { id }))
      const outcomes = entries.map((entry, at): StoredOutcome => outcomeOf(entry, at === 7 ? 'failed' : 'committed'))
      outcomes[2] = {
        ...(outcomes[2] as StoredOutcome),
        status: 'rejected',
        body: '{"id":",\\"code\\":\\"no\\"","code":"sold \\"out\\" 座"}',
      }
      await commitOf(home, { position: 8, outcomes, dead: [deadLetterOf(entries[7] ?? entryOf(8), false)] })
      const found = async (search: Partial<OutcomeSearch>) => positionsOf((await allOutcomes(home, search)).found)
      assert.deepEqual(await found({ command: 'a', tenant: 't' }), [5, 4, 1])
      assert.deepEqual(await found({ id: 'x' }), [4, 3, 2, 1])
      assert.deepEqual([await found({ id: 'y/x' }), await found({ id: '%' })], [[5], []])
      assert.deepEqual(await found({ tenant: '"\\', id: '%_"\\' }), [6])
      assert.deepEqual(await found({ status: 'failed' }), [8])
      const [rejected] = (await allOutcomes(home, { status: 'rejected' })).found
      assert.deepEqual(rejected, { id: 'a/t2/x', status: 'rejected', position: 3, at: outcomes[2].at, code: 'sold "out" 座' })
      await home.redrive([8])
      assert.deepEqual(await found({}), descending(7, 1))
    })

    onStore('examine a bounded number of outcomes at a time, and reach the oldest', async (open) => {
      const home = await open()
      const entries = descending(3_000, 1).map((at) => entryOf(3_001 - at, { id: `a/t/${3_001 - at}` }))
      const outcomes = entries.map((entry) => ({ ...outcomeOf(entry), body: JSON.stringify('x'.repeat(900)) }))
      await commitOf(home, { position: 3_000, outcomes })
      const { pages, found, scanned } = await allOutcomes(home, { id: '1' })
      assert.deepEqual([pages[0]?.found, positionsOf(found), scanned], [[], [1], 3_000])
      assert.deepEqual(positionsOf((await allOutcomes(home)).found), descending(3_000, 1))
    })

    onStore('end when the remaining outcomes have expired', async (open) => {
      const home = await open({ outcomeRetentionMs: 0 })
      await fill(home, 1, 10)
      const { older } = await home.history.outcomes({ limit: 3 })
      while ((await home.counts()).outcomes > 0) await home.prune()
      await fill(home, 11, 2)
      assert.deepEqual(await home.history.outcomes({ limit: 3, before: older as string }), { found: [], scanned: 0, older: null })
      assert.deepEqual(positionsOf((await allOutcomes(home)).found), [12, 11])
    })

    onStore('list waiting commands and dead letters from the highest position down, in bounded pages', async (open) => {
      const home = await open()
      const entries = descending(1_200, 1).map((at) => entryOf(at, { key: at % 1_100 === 5 ? 'ra"re' : 'k' }))
      await home.append(entries.slice(0, 600).reverse())
      await commitOf(home, { position: 1_200, parked: entries.slice(600), dead: entries.map((entry) => deadLetterOf(entry, false)) })
      for (const list of ['waiting', 'deadLetters'] as const) {
        const all = (key?: string) => allPages<{ position: number }, number>((before = 10_000) => home.history[list]({ before, key }))
        const [every, rare] = [await all(), await all('ra"re')]
        assert.deepEqual([positionsOf(every.found), every.pages.length > 1], [descending(1_200, 1), true])
        assert.deepEqual([rare.pages.map(({ found }) => positionsOf(found)), rare.scanned], [[[1_105], [5]], 1_200])
      }
      assert.deepEqual(await home.history.waitingWithIds(['id-7', 'other']), [entryOf(7)])
    })
  })
}
