import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import type { DuePage, StoredFollowUp } from '../../home/follow-up-contract.ts'
import { testSeed } from '../../../test/support/random-seed.ts'
import { LoadedFollowUps } from './loaded-follow-ups.ts'

/** A lane with its stored rows, driven as the owner drives it. */
class Mailer {
  readonly loaded = new LoadedFollowUps()
  readonly pair = this.loaded.queuePairOf('mail')
  rows: StoredFollowUp[] = []
  rowsRead = 0
  now = 100
  #number = 0

  store(tenant: string, count: number, due = 0, input = '{}'): void {
    for (let index = 0; index < count; index++) {
      const row = { number: ++this.#number, lane: 'mail', due, tenant, input, caller: '' } as StoredFollowUp
      this.rows.push(row)
      this.loaded.stored({ row, checked: {} as never })
    }
    this.rows.sort((a, b) => (a.due as number) - (b.due as number) || a.number - b.number)
  }

  async read(): Promise<boolean> {
    const due = async ({ after, until, limit }: DuePage) => {
      const isAfter = ({ due, number }: StoredFollowUp) => (due as number) > after.due || (due === after.due && number > after.number)
      const rows = this.rows.filter((row) => isAfter(row) && (row.due as number) <= until).slice(0, limit)
      this.rowsRead += rows.length
      return { rows, isFull: rows.length === limit, nextDue: this.rows.find(({ due }) => (due as number) > until)?.due ?? null }
    }
    const queues = this.pair.queues.filter((queue) => queue.needsRead(this.now))
    for (const queue of queues)
      for (const row of await queue.read({ due } as never, this.now, ({ number }) => this.loaded.stageOf(number) === undefined))
        this.loaded.enqueue({ row, checked: null })
    return queues.length > 0
  }

  async readAll(): Promise<void> {
    while (await this.read());
  }

  take(count: number): StoredFollowUp[] {
    const taken = new Set(
      this.pair
        .values()
        .take(count)
        .map(({ row }) => row),
    )
    for (const { number } of taken) this.loaded.forget(number)
    this.rows = this.rows.filter((row) => !taken.has(row))
    return [...taken]
  }
}

test.each([0, 50])("a tenant's first follow-up does not wait for the backlog of other tenants (due: %i)", async (due) => {
  const mailer = new Mailer()
  for (const tenant of ['a', 'b', 'c']) mailer.store(tenant, 5_000, due)
  mailer.store('d', 1, due)
  await mailer.readAll()
  expect(mailer.take(8).map(({ tenant }) => tenant)).toEqual([...'abcdabca'])
  expect(mailer.pair.size).toBeLessThan(4_096)
})

test('tenants also take turns when one call starts at a time', async () => {
  const mailer = new Mailer()
  mailer.store('a', 3)
  mailer.store('b', 3)
  expect([1, 2, 3, 4].map(() => mailer.take(1)[0]?.tenant)).toEqual([...'abab'])
})

test('the backlog of a single tenant is read once', async () => {
  const mailer = new Mailer()
  mailer.store('a', 5_000)
  do await mailer.readAll()
  while (mailer.take(1_024).length > 0)
  expect([mailer.rows.length, mailer.rowsRead]).toEqual([0, 5_000 - 1_024])
})

test('a skipped follow-up is not early after the clock has been set back', async () => {
  const mailer = new Mailer()
  mailer.store('a', 2_000, 50)
  await mailer.readAll()
  mailer.take(2_000)
  mailer.now = 10
  await mailer.readAll()
  expect(mailer.pair.size).toBe(0)
  mailer.now = 50
  await mailer.readAll()
  expect(mailer.pair.size).toBe(2_000 - 1_024)
})

test('every follow-up is taken once, in the order of its tenant', async () => {
  const tenant = fc.constantFrom(...'abcd')
  const step = fc.oneof(
    // Large inputs make the shares small, so that few rows cause many skips.
    fc.record({ tenant, count: fc.constantFrom(1, 3, 40, 700), isTimed: fc.boolean(), isLarge: fc.boolean() }),
    fc.record({ take: fc.constantFrom(1, 10, 500) }),
    fc.constant('read' as const),
  )
  const large = 'x'.repeat(40_000)
  await fc.assert(
    fc.asyncProperty(fc.array(step, { minLength: 10, maxLength: 25 }), async (steps) => {
      const mailer = new Mailer()
      const taken: StoredFollowUp[] = []
      let stored = 0
      for (const each of steps) {
        if (each === 'read') await mailer.read()
        else if ('take' in each) taken.push(...mailer.take(each.take))
        else {
          mailer.store(each.tenant, each.count, each.isTimed ? ++mailer.now : 0, each.isLarge ? large : '{}')
          stored += each.count
        }
      }
      while ((await mailer.read()) || mailer.pair.size > 0) taken.push(...mailer.take(300))
      expect(taken.length).toBe(stored)
      for (const rows of Map.groupBy(taken, ({ tenant, due }) => `${tenant} ${due === 0}`).values())
        expect(rows.every(({ number }, index) => number > (rows[index - 1]?.number ?? 0))).toBe(true)
    }),
    { seed: testSeed, numRuns: 60 },
  )
})
