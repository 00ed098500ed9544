import { once } from 'node:events'
import { expect, test } from 'vitest'
import { HeadraceError } from '../std/errors.ts'
import { tellError } from './failure.ts'

test.each([
  ['without onError', undefined],
  [
    'when onError throws',
    (error: HeadraceError): void => {
      throw error
    },
  ],
])('the warning of a queue begins no line with a text that it quotes, %s', async (_when, onError) => {
  const warned = once(process, 'warning')
  tellError(onError, new HeadraceError('handler-failed', 'a\nb\u001b[2J'))
  expect(await warned).toMatchObject([{ message: expect.stringContaining('a\\nb\\u001b[2J') }])
})
