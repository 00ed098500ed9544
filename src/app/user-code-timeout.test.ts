import { expect, it } from 'vitest'
import { answerInSocket, standStill } from '../../test/support/process-pause.ts'
import { withinTime } from './user-code-timeout.ts'

it('what came while the process stood still has come in time', async () => {
  const arriving = await answerInSocket()
  const answer = withinTime('question', 50, () => arriving.read())
  arriving.send()
  standStill(100)
  expect(await answer).toBe('here')
  arriving.close()
})
