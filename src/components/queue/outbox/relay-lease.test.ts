import { afterEach, beforeEach, expect, it, vi } from 'vitest'
import { join } from 'node:path'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { sqliteTransactions } from '../../../databases/sqlite/transactions.ts'
import { outboxSchema } from './outbox.ts'
import { RelayLease } from './relay-lease.ts'

const ttlMs = 10_000
const hourMs = 3_600_000
let directory: string
let shop: ReturnType<typeof sqliteTransactions>

beforeEach(() => {
  directory = mkdtempSync(join(tmpdir(), 'headrace-test-lease-'))
  shop = sqliteTransactions({ file: join(directory, 'shop.sqlite'), schema: outboxSchema.sqlite })
  vi.useFakeTimers({ toFake: ['Date', 'performance'] })
})

afterEach(() => {
  vi.useRealTimers()
  shop.close()
  rmSync(directory, { recursive: true })
})

/** Simulates an outbox relay on a machine whose wall clock is ahead by `aheadMs`. */
function relay(aheadMs = 0) {
  const lease = new RelayLease(ttlMs)
  const machine = {
    aheadMs,
    async holds(): Promise<boolean> {
      const time = Date.now()
      vi.setSystemTime(time + machine.aheadMs)
      return shop.transact((database) => lease.acquire(database)).finally(() => vi.setSystemTime(time))
    },
    release: () => shop.transact((database) => lease.release(database)),
  }
  return machine
}

it.each([
  ['ahead', hourMs],
  ['behind', -hourMs],
])('a relay whose clock is %s takes over the lease only after the holder has stopped renewing it', async (_, aheadMs) => {
  const [first, second] = [relay(), relay(aheadMs)]
  for (let round = 0; round <= 15; round++) {
    expect([await first.holds(), await second.holds()]).toEqual([true, false])
    vi.advanceTimersByTime(1_000)
  }
  vi.advanceTimersByTime(ttlMs - 2_000)
  expect(await second.holds()).toBe(false)
  vi.advanceTimersByTime(2_000)
  expect([await second.holds(), await first.holds()]).toEqual([true, false])
})

it('a relay keeps the lease while its clock is repeatedly set back', async () => {
  const [first, second] = [relay(), relay()]
  for (let round = 0; round <= 15; round++) {
    expect([await first.holds(), await second.holds()]).toEqual([true, false])
    vi.advanceTimersByTime(1_000)
    first.aheadMs -= 1_000
  }
})

it('a relay acquires a released lease immediately', async () => {
  const [first, second] = [relay(), relay(-hourMs)]
  expect([await first.holds(), await second.holds()]).toEqual([true, false])
  await first.release()
  expect(await second.holds()).toBe(true)
})

it('a relay acquires a lease at the first attempt if that lease expired long ago', async () => {
  const ended = { scope: 'relay', owner: 'killed', until_ms: Date.now() - 60_000 }
  await shop.transact((database) => database.insertMany('message_outbox_owner', [ended]))
  expect(await relay().holds()).toBe(true)
})
