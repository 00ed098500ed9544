import { expect, it, vi } from 'vitest'
import { bufferedResponse, blockEventLoop } from '../../../test/support/process-pause.ts'
import { ioTimeout } from './io-timeout.ts'

it('ends what is not answered, unless it was ended itself', async () => {
  await new Promise((resolve) => ioTimeout(1, resolve))
  const onTimeout = vi.fn()
  ioTimeout(1, onTimeout)()
  await new Promise((resolve) => ioTimeout(5, resolve))
  expect(onTimeout).not.toHaveBeenCalled()
})

it('finds in time what came while the process stood still, also once more', async () => {
  const response = await bufferedResponse()
  for (const pauses of [1, 2]) {
    const onTimeout = vi.fn()
    const received = response.read().then(ioTimeout(50, onTimeout))
    for (let pause = 1; pause <= pauses; pause++) {
      if (pause === pauses) response.send()
      blockEventLoop(200)
      // Let the first overdue timer run. After the next pause, Node.js runs the overdue timers before it reads the response that
      // has arrived.
      if (pause < pauses) await new Promise((resolve) => setTimeout(() => setImmediate(resolve), 1))
    }
    await received
    await new Promise((resolve) => ioTimeout(5, resolve))
    expect(onTimeout).not.toHaveBeenCalled()
  }
  response.close()
})

it('leaves whoever is asked the time for which all stood still', async () => {
  const onTimeout = vi.fn()
  const end = ioTimeout(300, onTimeout)
  blockEventLoop(600)
  await new Promise((resolve) => setTimeout(resolve, 150))
  expect(onTimeout).not.toHaveBeenCalled()
  end()
})
