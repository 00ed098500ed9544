import { expect, it } from 'vitest'
import { endOfTurn, Coalescer } from './coalescer.ts'

/** Creates a coalescer whose rounds the test finishes manually, by settling the entries of `begun`. */
function byHand(gather?: () => Promise<unknown>) {
  const begun: PromiseWithResolvers<string>[] = []
  const rounds = new Coalescer(() => {
    const round = Promise.withResolvers<string>()
    begun.push(round)
    return round.promise
  }, gather)
  return { rounds, begun }
}

it('serves all calls that arrive during a round with one next round, even if the running round fails', async () => {
  const { rounds, begun } = byHand()
  const first = rounds.run()
  await endOfTurn()
  const later = Promise.all([rounds.run(), rounds.run(), rounds.run()])
  await endOfTurn()
  expect(begun).toHaveLength(1)
  begun[0]?.reject(new Error('away'))
  await expect(first).rejects.toThrow('away')
  await endOfTurn()
  begun[1]?.resolve('second')
  expect(await later).toEqual(['second', 'second', 'second'])
  expect(begun).toHaveLength(2)
})

it('includes a call in the upcoming round if the call arrives during the gather phase', async () => {
  const gathered = Promise.withResolvers<void>()
  const { rounds, begun } = byHand(() => gathered.promise)
  const first = rounds.run()
  await endOfTurn()
  expect(rounds.run()).toBe(first)
  expect(begun).toHaveLength(0)
  gathered.resolve()
  await endOfTurn()
  expect(begun).toHaveLength(1)
})

it('resolves settled() only after the rounds that were triggered by other rounds have finished', async () => {
  const waiting = [1, 2, 3]
  const rounds: Coalescer = new Coalescer(async () => {
    await endOfTurn()
    waiting.shift()
    if (waiting.length > 0) rounds.trigger()
  })
  expect(rounds.isBusy).toBe(false)
  rounds.trigger()
  expect(rounds.isBusy).toBe(true)
  await rounds.settled()
  expect({ waiting, isBusy: rounds.isBusy }).toEqual({ waiting: [], isBusy: false })
})
