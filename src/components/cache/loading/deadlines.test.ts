import { expect, it, vi } from 'vitest'
import { bufferedResponse, blockEventLoop } from '../../../../test/support/process-pause.ts'
import { Deadlines } from './deadlines.ts'

it('does not time out a wait whose response arrived while the process was paused', async () => {
  const reply = await bufferedResponse()
  const deadlines = new Deadlines()
  const late = vi.fn()
  // `Deadlines` has a dedicated timer queue for only a limited number of distinct timeout durations. Use more durations than that limit.
  const waits = Array.from({ length: 40 }, () => ({ over: false, late }))
  for (const [place, wait] of waits.entries()) deadlines.after(10 + place, wait)
  const replied = reply.read().then(() => {
    for (const wait of waits) wait.over = true
  })
  reply.send()
  blockEventLoop(100)
  await replied
  await new Promise((resolve) => setTimeout(resolve, 10))
  expect(late).not.toHaveBeenCalled()
  deadlines.close()
  reply.close()
})
