import { expect, it } from 'vitest'
import { bufferedResponse, blockEventLoop } from '../../test/support/process-pause.ts'
import { withUserCodeTimeout } from './user-code-timeout.ts'

it('does not time out if the result arrived while the process was paused', async () => {
  const arriving = await bufferedResponse()
  const result = withUserCodeTimeout('question', 50, () => arriving.read())
  arriving.send()
  blockEventLoop(100)
  expect(await result).toBe('here')
  arriving.close()
})
