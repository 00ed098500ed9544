import { expect, it, onTestFinished, vi } from 'vitest'
import type { Census, NodeAbout, SharedHome } from '../home/cluster-contract.ts'
import { deferred } from '../std/async/deferred.ts'
import { Beats } from './heartbeat-loop.ts'
import { Proofs } from './peer-challenge.ts'

it('a look that is asked for while one is under way follows it at once', async () => {
  vi.useFakeTimers()
  onTestFinished(() => void vi.useRealTimers())
  const census: Census = { ownership: null, batch: 0, server: '', secret: '', nodes: [] }
  const slow = deferred<Census>()
  let looks = 0
  const home = { beat: async () => (++looks === 2 ? slow.promise : census) } as unknown as SharedHome
  const beats = await Beats.begin({ home, proofs: new Proofs(), about: () => ({}) as NodeAbout, heard: () => {}, hurry: () => false })
  onTestFinished(() => beats.stop())
  beats.start()
  await vi.advanceTimersToNextTimerAsync()
  beats.look()
  slow.resolve(census)
  await vi.advanceTimersByTimeAsync(5)
  expect(looks).toBe(3)
})
