/** Tests that the reads which callers cause leave connections to the batch loop, however many of them are waiting. */
import { AsyncLocalStorage } from 'node:async_hooks'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { PostgresConnection } from '../../connections/postgres/connection.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { commitOf, entryOf, outcomeOf } from '../../../test/support/home/harness.ts'
import { opened, store } from '../../../test/support/home/postgres/homes.ts'

const missing = serverMissing('postgres')
const duePage = { lane: 'any', after: { due: 0, number: 0 }, until: 1, limit: 1, bytesMax: 1_000 }
const page = { after: 0, limit: 10, bytesMax: 10_000 }

describe.skipIf(missing !== null)(`the batch loop of a home in PostgreSQL${skipSuffix(missing)}`, () => {
  it('reads and commits while the reads of callers hang', async () => {
    const home = await opened((await store()).open())
    const [decided, waiting] = [entryOf(1), entryOf(2)]
    await commitOf(home, { position: 1, outcomes: [outcomeOf(decided)] })
    await home.append([waiting])
    const reads: (() => Promise<unknown>)[] = [
      () => home.outcomes([decided.id]),
      () => home.waitingAmong([waiting.id]),
      () => home.counts(),
      () => home.history.waitingWithIds([waiting.id]),
      () => home.deadLetters(page),
      () => home.deadLetter(1),
      () => home.deadLetterBytes([1]),
      () => home.followUps.list({ after: 0, limit: 1 }),
      () => home.followUps.countDue(duePage),
      () => home.followUps.due({ ...duePage, isLookup: true }),
    ]
    // A read that starts in this context keeps its connection until the test ends.
    const [isCaller, resumed] = [new AsyncLocalStorage<true>(), Promise.withResolvers<void>()]
    const { read } = PostgresConnection.prototype
    const spy = vi.spyOn(PostgresConnection.prototype, 'read').mockImplementation(async function (this: PostgresConnection, ...args) {
      if (isCaller.getStore()) await resumed.promise
      return read.apply(this, args)
    })
    onTestFinished(() => spy.mockRestore())
    const hanging = isCaller.run(true, () => reads.flatMap((each) => Array.from({ length: 10 }, each)))

    try {
      expect(await home.append([decided, entryOf(3)])).toMatchObject([{ known: 'decided' }])
      expect((await home.outcomes([decided.id], 'loop')).size).toBe(1)
      expect(await home.read(page)).toHaveLength(2)
      await home.suspect([2], 1)
      expect(await home.parked({ ...page, keys: [waiting.key], keyLimit: 1 })).toHaveLength(1)
      await home.followUps.due(duePage)
      await home.followUps.list({ after: 0, limit: 1 }, 'loop')
      expect((await home.waitingAmong([waiting.id], 'loop')).size).toBe(1)
      // An operator's change reads while it holds the lock that the next batch needs.
      await home.drop(1)
      await commitOf(home, { position: 3, done: [2], outcomes: [outcomeOf(waiting)] })
    } finally {
      resumed.resolve()
      await Promise.all(hanging)
    }
  })
})
