import { expect, test } from 'vitest'
import { captureWarnings } from '../../../../test/support/warnings.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { notifyError } from './handler-failure.ts'

test.each([
  ['without onError', undefined],
  [
    'when onError throws',
    (error: HeadraceError): void => {
      throw error
    },
  ],
])('a queue warning escapes line breaks and control characters in the error message, %s', async (_when, onError) => {
  const warnings = captureWarnings(/\[2J/)
  notifyError(onError, new HeadraceError('handler-failed', 'a\nb\u001b[2J'))
  await expect.poll(() => warnings, { interval: 1 }).toEqual([expect.stringContaining('a\\nb\\u001b[2J')])
})
