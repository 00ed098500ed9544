import { describe, expect, it } from 'vitest'
import { createRandom } from '../../../std/random.ts'
import { NodeKiller, type Killable } from './node-killer.ts'

/** Creates a fake node that records each kill and each start in `log`. */
function node(): Killable & { readonly log: string[] } {
  const log: string[] = []
  return {
    log,
    kill: async () => void log.push('kill'),
    start: async () => {
      log.push('start')
      return 1
    },
  }
}

describe('the node killer', () => {
  it('kills the node the requested number of times, once in each part of the run, and restarts it each time', async () => {
    const tryOne = async (seed: number): Promise<void> => {
      const mortal = node()
      const killer = new NodeKiller(mortal, 4, 1_000, createRandom(seed))
      for (let completed = 1; completed <= 1_000; completed++) killer.onCompleted(completed)
      await killer.settled()
      expect(mortal.log).toEqual(['kill', 'start', 'kill', 'start', 'kill', 'start', 'kill', 'start'])
      killer.kills.forEach(({ at }, part) => {
        expect(at).toBeGreaterThan(part * 250)
        expect(at).toBeLessThan((part + 1) * 250)
      })
      expect(killer.isDown).toBe(false)
    }
    await Promise.all(Array.from({ length: 50 }, (_, seed) => tryOne(seed)))
  })

  it('chooses the same kill times for the same seed, and different times for a different seed', async () => {
    const moments = async (seed: number): Promise<number[]> => {
      const killer = new NodeKiller(node(), 3, 100_000, createRandom(seed))
      for (let completed = 1; completed <= 100_000; completed++) killer.onCompleted(completed)
      await killer.settled()
      return killer.kills.map(({ at }) => at)
    }
    expect(await moments(1)).toEqual(await moments(1))
    expect(await moments(1)).not.toEqual(await moments(2))
  })

  it('reports an error if the node does not restart', async () => {
    const killer = new NodeKiller({ kill: async () => {}, start: () => Promise.reject(new Error('port taken')) }, 1, 10, createRandom(1))
    killer.onCompleted(10)
    await expect(killer.settled()).rejects.toThrow('port taken')
    expect(killer.isDown).toBe(true)
  })

  it('does nothing when zero kills are requested', async () => {
    const mortal = node()
    const killer = new NodeKiller(mortal, 0, 10, createRandom(1))
    killer.onCompleted(10)
    await killer.settled()
    expect(mortal.log).toEqual([])
  })
})
