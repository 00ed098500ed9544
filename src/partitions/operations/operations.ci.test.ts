/** Tests the operations of an agent on SQLite files. Scripted owners supply the cases that files cannot produce. */
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { codeOf, errorOf, temporaryFolder } from '../../../test/support/apps.ts'
import { accept, command, defineApp, followUp, HeadraceError } from '../../entries/index.ts'
import { diagnose } from '../../operate/doctor/app-health-diagnostics.ts'
import { partitionFindings } from '../../operate/doctor/cluster-diagnostics.ts'
import type { Operations } from '../../link/contract.ts'
import { forward } from '../../link/forward.ts'
import type { ActivitySample, CommandPage } from '../../link/history-contract.ts'
import type { PartitionView } from '../../link/partition-contract.ts'
import { accountIn, start } from '../../../test/support/partitions/bank.ts'
import { mergeSamples } from './history.ts'
import { Owners } from './owners.ts'
import { storedItemOperations } from './stored-items.ts'

const accounts = [0, 1, 2].map((index) => accountIn(index, 3))
const ascending = (numbers: readonly number[]): number[] => [...numbers].sort((a, b) => a - b)

async function startApp() {
  const state = { isBroken: true }
  const input = z.object({ account: z.string(), n: z.number(), text: z.string().optional() })
  const key = ({ account, n }: z.infer<typeof input>): string => `${account}/${n}`
  const fragile = command('fragile', {
    input,
    key,
    retries: 0,
    run: () => (state.isBroken ? Promise.reject(new Error('broken')) : accept()),
  })
  const remind = command('remind', {
    input,
    key,
    run: ({ input }) => accept(null, { send: [followUp(fragile, input, { afterMs: 3_600_000 * input.n, name: input.text })] }),
  })
  const options = { partitions: 3, partitionBy: 'account', dataDir: temporaryFolder() }
  const { app } = await start({ app: defineApp({ name: 'operated', commands: [fragile, remind], ...options }) })
  return { app, state, fragile, remind, operations: forward(() => app.link).operations }
}

describe('an app with partitions', () => {
  it('lists, counts, explains, drops and redrives the dead letters of all partitions', async () => {
    const { app, state, fragile, operations } = await startApp()
    // The letters of partition 0 are large, so the size limit cuts only the pages of that partition.
    const inputs = accounts.flatMap((account, index) =>
      [1, 2, 3, 4].map((n) => ({ account, n, text: 'x'.repeat(index === 0 ? 4_000 : 0) })),
    )
    const positions = ascending((await Promise.all(inputs.map((input) => app.submit(fragile, input)))).map(({ position }) => position))
    for (const page of [{ limit: 5 }, { limit: 100, bytesMax: 12_000 }]) {
      const listed: number[] = []
      for (let length = -1; length < listed.length;) {
        length = listed.length
        listed.push(...(await operations.deadLetters({ ...page, after: listed.at(-1) ?? 0 })).map(({ position }) => position))
      }
      expect(listed).toEqual(positions)
    }
    expect([(await app.status()).counts.dead, (await operations.homeCounts()).dead]).toEqual([12, 12])
    expect(await operations.vitals()).toMatchObject({ hasOwner: true, owner: { batchMs: expect.any(Number) }, partitions: { length: 3 } })
    const found = (await diagnose(operations)).findings.map(({ check, level, found }) => `${check} ${level} ${found}`)
    expect(found).toContain('partitions ok 3 partitions on 1 node, each with an owner.')
    expect(found).toContainEqual(expect.stringMatching(/^dead-letters error Partitions 0–2, each: 4 dead letters/))

    const last = await operations.deadLetter(positions.at(-1) as number)
    expect(await operations.commandStory(last.id)).toMatchObject({ position: last.position, status: 'failed' })
    await operations.drop(last.position)
    state.isBroken = false
    const listed = [...(await operations.deadLetters({ after: 0, limit: 100 })), last]
    expect((await operations.redriveMany(listed)).ends).toEqual([...Array.from({ length: 11 }, () => 'queued'), 'gone'])
    expect(await codeOf(operations.redrive(last.position))).toBe('dead-letter-unknown')
  })

  it('pages through the commands and the follow-ups of all partitions, and cancels by number or by name', async () => {
    const { app, remind, operations } = await startApp()
    const positions: number[] = []
    for (const [n, index] of [2, 2, 2, 2, 0, 1, 0, 2, 2].entries())
      positions.push(
        (await app.submit(remind, { account: accounts[index] as string, n: n + 1, text: n < 7 ? `r${n % 5}` : undefined })).position,
      )
    const pages: CommandPage[] = []
    while (pages.at(-1)?.older !== null) pages.push(await operations.latestCommands({ limit: 2, before: pages.at(-1)?.older ?? undefined }))
    const commands = pages.flatMap((page) => page.commands)
    expect(ascending(commands.map(({ position }) => position))).toEqual(ascending(positions))
    expect(commands.map(({ at }) => at)).toEqual(ascending(commands.map(({ at }) => at)).reverse())
    expect(await codeOf(operations.latestCommands({ limit: 2, before: 'o' }))).toBe('parameter-invalid')

    const agenda = await operations.agenda({ limit: 6 })
    expect(agenda).toMatchObject({
      more: true,
      total: 9,
      followUps: [1, 2, 3, 4, 5, 6].map((n) => ({ input: expect.stringContaining(`"n":${n}`) })),
    })
    expect((await errorOf(app.followUps.cancel({ name: 'r0' }))).message).toContain('Several partitions have a follow-up with this name')
    const cancelled = [
      await app.followUps.cancel({ name: 'r4' }),
      await app.followUps.cancel({ number: agenda.followUps[5]?.number as number }),
    ]
    const numbers = (await app.followUps.list()).followUps.map(({ number }) => number)
    expect(numbers).toEqual(ascending(numbers))
    expect(new Set([...numbers, ...cancelled.map(({ number }) => number)]).size).toBe(9)
    expect(numbers).toHaveLength(7)
  })
})

describe('with scripted owners', () => {
  const ownersOf = (scripts: readonly Partial<Operations>[], outageOf: (index: number) => string | null = () => null): Owners =>
    new Owners({ links: scripts.map((operations) => ({ state: 'owned', operations })) } as never, outageOf)
  const unknown = (): Promise<never> => Promise.reject(new HeadraceError('dead-letter-unknown'))

  it('finds a dead letter that has kept its position from before a change of the count', async () => {
    const owners = ownersOf([{ deadLetter: unknown }, { deadLetter: async (position) => ({ position }) as never }])
    expect(await storedItemOperations(owners, true).deadLetter(4)).toEqual({ position: 4 })
  })

  it('gives the dead events of all partitions distinct positions, and acts on the right event', async () => {
    const dropped: string[] = []
    const script = (index: number): Partial<Operations> => ({
      deadEvents: async ({ after, limit }) =>
        [1, 2].flatMap((position) => (position > after ? [{ position } as never] : [])).slice(0, limit),
      dropEvent: async (position) => (position > 2 ? unknown() : void dropped.push(`${position} in ${index}`)),
    })
    const { deadEvents, dropEvent } = storedItemOperations(ownersOf([script(0), script(1)]), false)
    expect(await deadEvents({ after: 2, limit: 9 })).toEqual([{ position: 3 }, { position: 4 }, { position: 5 }])
    await dropEvent(5)
    expect(dropped).toEqual(['2 in 1'])
    expect((await errorOf(dropEvent(7))).message).toContain('at position 7')
  })

  it('redrives the letters of the other partitions while one is unavailable, and never reports its letters as gone', async () => {
    const redriveMany = async () => ({ ends: ['queued', 'gone', 'queued'] as const, reason: null, waitedMs: 0 })
    const owners = ownersOf([{ redriveMany }, {}], (index) => (index === 1 ? 'Its database does not respond.' : null))
    const page = await storedItemOperations(owners, false).redriveMany([2, 3, 4].map((position) => ({ position, diedAt: 0 })))
    expect(page).toMatchObject({
      ends: ['queued', 'later', 'queued'],
      reason: 'Partition 1 is unavailable. Its database does not respond.',
    })
  })

  it('names the partition whose owner does not respond', async () => {
    const owners = ownersOf([{ blockedKeys: async () => [] }, { blockedKeys: () => new Promise(() => {}) }])
    const error = await errorOf(owners.askAll((owner) => owner.blockedKeys(), { timeoutMs: 20 }))
    expect(error).toMatchObject({ code: 'partition-unavailable', details: { partition: 1 } })
  })
})

it('counts each partition once in every second of the activity, although the times of the samples drift', () => {
  const samplesAt = (committed: number, times: readonly number[]) =>
    times.map((at) => ({
      at,
      committed,
      rejected: 0,
      failed: 0,
      refused: 0,
      p50Ms: 1,
      p99Ms: committed,
      batchSize: 1,
      backlog: 0,
      roomSize: 0,
      roomMs: 0,
    }))
  const lists: ActivitySample[][] = [samplesAt(10, [1_999, 3_001, 3_999, 5_001]), samplesAt(5, [1_500, 2_500, 3_500, 4_500])]
  expect(mergeSamples(lists, 1_000)).toMatchObject([2_000, 3_000, 4_000].map((at) => ({ at, committed: 15, p99Ms: 10 })))
})

it('the doctor groups the partitions that have the same problem, and warns about an uneven load only if the load is high', () => {
  const views = (...changes: Partial<PartitionView>[]): PartitionView[] =>
    changes.map((change, partition) => ({
      partition,
      owner: 'a',
      state: 'ready',
      backlog: 0,
      perSecond: 1,
      skew: 0,
      problem: null,
      ...change,
    }))
  const down = { state: 'unavailable', problem: 'No node owns it.' } as const
  expect(partitionFindings(views(down, down, {}, down))).toMatchObject([
    { level: 'error', found: 'Partitions 0–1, 3: Commands cannot be applied. No node owns it.' },
  ])
  const checksAt = (perSecond: number): string[] => partitionFindings(views({}, { perSecond, skew: 1.9 })).map(({ check }) => check)
  expect([checksAt(20), checksAt(2_000)]).toEqual([['partitions'], ['partitions', 'skew']])
})
