import { expect, it, vi } from 'vitest'
import { answerInSocket, standStill } from '../../../test/support/process-pause.ts'
import { answerLimit } from './io-timeout.ts'

it('ends what is not answered, unless it was ended itself', async () => {
  await new Promise((resolve) => answerLimit(1, resolve))
  const late = vi.fn()
  answerLimit(1, late)()
  await new Promise((resolve) => answerLimit(5, resolve))
  expect(late).not.toHaveBeenCalled()
})

it('finds in time what came while the process stood still, also once more', async () => {
  const answer = await answerInSocket()
  for (const pauses of [1, 2]) {
    const late = vi.fn()
    const answered = answer.read().then(answerLimit(50, late))
    for (let pause = 1; pause <= pauses; pause++) {
      if (pause === pauses) answer.send()
      standStill(200)
      // The timer that was due has run; those that are due after the next pause come before what has arrived.
      if (pause < pauses) await new Promise((resolve) => setTimeout(() => setImmediate(resolve), 1))
    }
    await answered
    await new Promise((resolve) => answerLimit(5, resolve))
    expect(late).not.toHaveBeenCalled()
  }
  answer.close()
})

it('leaves whoever is asked the time for which all stood still', async () => {
  const late = vi.fn()
  const end = answerLimit(300, late)
  standStill(600)
  await new Promise((answered) => setTimeout(answered, 150))
  expect(late).not.toHaveBeenCalled()
  end()
})
