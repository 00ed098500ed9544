import { expect, test } from 'vitest'
import { HeadraceError } from '../std/errors/errors.ts'
import { BatchFailures } from './batch-failures.ts'

test('a statement that was too slow stays the failure, though its branch cannot go back to a savepoint for it', async () => {
  const failures = new BatchFailures()
  const slow = new HeadraceError('engine-timeout')
  await expect(failures.track(Promise.reject(slow))).rejects.toBe(slow)
  await expect(failures.trackRollback(Promise.reject(slow))).rejects.toBe(slow)
  expect(failures.first).toBe(slow)
})
