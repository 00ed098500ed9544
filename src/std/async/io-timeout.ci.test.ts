import { expect, it, vi } from 'vitest'
import { bufferedResponse, blockEventLoop } from '../../../test/support/process-pause.ts'
import { ioTimeout } from './io-timeout.ts'

it('calls onTimeout after the timeout, unless it was cancelled', async () => {
  await new Promise((resolve) => ioTimeout(1, resolve))
  const onTimeout = vi.fn()
  ioTimeout(1, onTimeout)()
  await new Promise((resolve) => ioTimeout(5, resolve))
  expect(onTimeout).not.toHaveBeenCalled()
})

it('does not time out if the response arrived while the process was paused, even in a second pause', async () => {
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

it('extends the timeout by the time that the process was paused', async () => {
  const onTimeout = vi.fn()
  const end = ioTimeout(300, onTimeout)
  blockEventLoop(600)
  await new Promise((resolve) => setTimeout(resolve, 150))
  expect(onTimeout).not.toHaveBeenCalled()
  end()
})
