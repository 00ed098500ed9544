/** Tests the search for follow-ups, and the actions on failing calls, in an app with partitions. */
import { expect, test } from 'vitest'
import { z } from 'zod'
import { temporaryFolder } from '../../../test/support/apps.ts'
import { accept, command, defineApp, followUp } from '../../entries/index.ts'
import type { Operations } from '../../link/contract.ts'
import { accountIn, start } from '../../../test/support/partitions/bank.ts'
import { Owners } from './owners.ts'
import { storedItemOperations } from './stored-items.ts'

const polling = { timeout: 10_000 }

test('finds, retries and gives up the failing calls of any partition', async () => {
  const service = { isDown: true }
  const shared = { input: z.object({ account: z.string() }), key: ({ account }: { account: string }) => account }
  const charge = command('charge', {
    ...shared,
    performOptions: { retryBaseMs: 3_600_000, retryMaxMs: 3_600_000 },
    perform: () => (service.isDown ? Promise.reject(new Error('down')) : null),
    run: () => accept(),
  })
  const pay = command('pay', { ...shared, run: ({ input }) => accept(null, { send: [followUp(charge, input)] }) })
  const options = { partitions: 3, partitionBy: 'account', dataDir: temporaryFolder() }
  const { app } = await start({ app: defineApp({ name: 'operated', commands: [pay, charge], ...options }) })
  const [retried, givenUp] = [accountIn(1, 3), accountIn(2, 3)]
  for (const account of [retried, givenUp]) await app.submit(pay, { account })
  await expect.poll(() => app.followUps.list(), polling).toMatchObject({ followUps: [{ attempts: 1 }, { attempts: 1 }] })
  const refOf = async (key: string) => ({ number: (await app.followUps.list({ key })).followUps[0]?.number as number })

  service.isDown = false
  await app.followUps.retry(await refOf(retried))
  await app.followUps.giveUp(await refOf(givenUp))
  await expect.poll(() => app.followUps.list(), polling).toMatchObject({ followUps: [{ state: 'accepted' }] })
  expect(await app.deadLetters.list()).toMatchObject([{ input: JSON.stringify({ account: givenUp }) }])
})

/** An owner with these matches, whose pages each cover `reach` numbers. */
const ownerWith = (numbers: readonly number[], reach: number): Partial<Operations> => ({
  async followUps({ after, limit }) {
    const end = after + reach
    const found = numbers.filter((number) => number > after && number <= end).slice(0, limit)
    const next = found.length === limit ? (found.at(-1) as number) : end < 100 ? end : null
    const followUps = found.map((number) => ({ number }) as never)
    return { followUps, total: 0, schedules: [], isPerformPaused: false, next }
  },
})
const listOf = (...scripts: Partial<Operations>[]) =>
  storedItemOperations(new Owners({ links: scripts.map((operations) => ({ state: 'owned', operations })) } as never, () => null), false)
    .followUps

test('skips no match of a partition that searches more slowly than the others', async () => {
  const list = listOf(ownerWith([60, 90], 100), ownerWith([31, 61], 10), ownerWith([2, 95], 100))
  const numbers = (...values: number[]) => values.map((number) => ({ number }))
  expect(await list({ after: 0, limit: 3 })).toMatchObject({ followUps: numbers(2, 31, 60), next: 60 })
  expect(await list({ after: 60, limit: 3 })).toMatchObject({ followUps: numbers(61, 90, 95), next: null })
})
