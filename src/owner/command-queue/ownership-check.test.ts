/** What an owner may do with a queue in front while it does not know whether it was followed. */
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { type Deferred, deferred } from '../../std/async/deferred.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { StillOwner } from './ownership-check.ts'

const settled = async (): Promise<void> => {
  for (let turn = 0; turn < 5; turn++) await new Promise(setImmediate)
}

describe('what other nodes send', () => {
  /** An owner whose looks at home end when the test says so. */
  function owner() {
    const stop = new Lifetime()
    onTestFinished(() => stop.end())
    const looks: Deferred<void>[] = []
    const still = new StillOwner(
      { isOwned: async () => true },
      () => {
        const look = deferred<void>()
        looks.push(look)
        return look.promise
      },
      stop,
      () => [],
    )
    const published: string[] = []
    const send = (...ids: string[]): void => {
      for (const id of ids)
        still.confirmed().then(
          () => published.push(id),
          ({ code }: { code: string }) => published.push(`${id} ${code}`),
        )
    }
    return { stop, looks, published, send }
  }

  it('is published in its order, each after a look at home that began when it was there', async () => {
    const { looks, published, send } = owner()
    send('a')
    await settled()
    send('b', 'c')
    await settled()
    expect(published).toEqual([])
    looks[0]?.resolve()
    await settled()
    expect(published).toEqual(['a'])
    send('d')
    looks[1]?.resolve()
    await settled()
    expect(published).toEqual(['a', 'b', 'c'])
    looks[2]?.resolve()
    await settled()
    expect(published).toEqual(['a', 'b', 'c', 'd'])
  })

  it('is not published when home answers that another node owns it', async () => {
    const { stop, looks, published, send } = owner()
    send('a', 'b')
    await settled()
    stop.end()
    looks[0]?.resolve()
    await settled()
    expect(published).toEqual(['a queue-closed', 'b queue-closed'])
  })

  it('is published however long home takes to answer', async () => {
    vi.useFakeTimers({ toFake: ['performance'] })
    onTestFinished(() => void vi.useRealTimers())
    const { looks, published, send } = owner()
    send('a')
    await settled()
    // The answer to an earlier question comes first.
    vi.advanceTimersByTime(1_400)
    looks[0]?.resolve()
    await settled()
    expect(published).toEqual(['a'])
  })
})

it.each([
  ['are given back while home is silent', { answers: false, commits: 0, stay: false }],
  ['stay while home answers, though no sign of life gets there', { answers: true, commits: 0, stay: true }],
  ['stay while batches commit, though nothing else gets to home', { answers: false, commits: 20, stay: true }],
  ['are given back when batches commit no more', { answers: false, commits: 5, stay: false }],
])('partitions %s', async (_, { answers, commits, stay }) => {
  vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval'] })
  onTestFinished(() => void vi.useRealTimers())
  const stop = new Lifetime()
  onTestFinished(() => stop.end())
  const refuse = async (): Promise<never> => {
    throw new HeadraceError('engine-unavailable')
  }
  const giveBack = vi.fn()
  const home = { batch: 7, isOwned: async () => answers }
  new StillOwner(home, refuse, stop, () => [{ giveBack }])
  for (let look = 0; look < 20; look++) {
    if (look < commits) home.batch += 1
    vi.advanceTimersByTime(250)
    await settled()
  }
  expect(giveBack.mock.calls.length === 0).toBe(stay)
})
