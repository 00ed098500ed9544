/** Tests what an owner may do with the command queue while it does not know whether another node has replaced it. */
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { OwnershipCheck } from './ownership-check.ts'

const settled = async (): Promise<void> => {
  for (let turn = 0; turn < 5; turn++) await new Promise(setImmediate)
}

describe('a command from another node', () => {
  /** Creates an `OwnershipCheck` whose polls of home finish only when the test resolves them. */
  function owner() {
    const stop = new Lifetime()
    onTestFinished(() => stop.end())
    const polls: PromiseWithResolvers<void>[] = []
    const still = new OwnershipCheck(
      { isOwned: async () => true },
      () => {
        const poll = Promise.withResolvers<void>()
        polls.push(poll)
        return poll.promise
      },
      stop,
      () => [],
    )
    const published: string[] = []
    const send = (...ids: string[]): void => {
      for (const id of ids)
        still.waitUntilConfirmed().then(
          () => published.push(id),
          ({ code }: { code: string }) => published.push(`${id} ${code}`),
        )
    }
    return { stop, polls, published, send }
  }

  it('is published in order, after an ownership poll that began after the command arrived', async () => {
    const { polls, published, send } = owner()
    send('a')
    await settled()
    send('b', 'c')
    await settled()
    expect(published).toEqual([])
    polls[0]?.resolve()
    await settled()
    expect(published).toEqual(['a'])
    send('d')
    polls[1]?.resolve()
    await settled()
    expect(published).toEqual(['a', 'b', 'c'])
    polls[2]?.resolve()
    await settled()
    expect(published).toEqual(['a', 'b', 'c', 'd'])
  })

  it('is not published if home reports that another node is the owner', async () => {
    const { stop, polls, published, send } = owner()
    send('a', 'b')
    await settled()
    stop.end()
    polls[0]?.resolve()
    await settled()
    expect(published).toEqual(['a queue-closed', 'b queue-closed'])
  })

  it('is published even if home responds slowly', async () => {
    vi.useFakeTimers({ toFake: ['performance'] })
    onTestFinished(() => void vi.useRealTimers())
    const { polls, published, send } = owner()
    send('a')
    await settled()
    // The response is slow, as when it has to wait behind the response to an earlier request.
    vi.advanceTimersByTime(1_400)
    polls[0]?.resolve()
    await settled()
    expect(published).toEqual(['a'])
  })
})

it.each([
  ['are released while home does not respond', { responds: false, commits: 0, stay: false }],
  ['are kept while home responds, even if no heartbeat reaches home', { responds: true, commits: 0, stay: true }],
  ['are kept while batches commit, even if nothing else reaches home', { responds: false, commits: 20, stay: true }],
  ['are released when batches no longer commit', { responds: false, commits: 5, stay: false }],
])('partitions %s', async (_, { responds, commits, stay }) => {
  vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval'] })
  onTestFinished(() => void vi.useRealTimers())
  const stop = new Lifetime()
  onTestFinished(() => stop.end())
  const refuse = async (): Promise<never> => {
    throw new HeadraceError('engine-unavailable')
  }
  const releaseLease = vi.fn()
  const home = { batch: 7, isOwned: async () => responds }
  new OwnershipCheck(home, refuse, stop, () => [{ releaseLease }])
  for (let poll = 0; poll < 20; poll++) {
    if (poll < commits) home.batch += 1
    vi.advanceTimersByTime(250)
    await settled()
  }
  expect(releaseLease.mock.calls.length === 0).toBe(stay)
})
