import { expect, test } from 'vitest'
import { HeadraceError } from '../std/errors/errors.ts'
import { BatchFailures } from './batch-failures.ts'

test('keeps a statement timeout as the first failure when the rollback to a savepoint fails with the same error', async () => {
  const failures = new BatchFailures()
  const slow = new HeadraceError('engine-timeout')
  await expect(failures.track(Promise.reject(slow))).rejects.toBe(slow)
  await expect(failures.trackRollback(Promise.reject(slow))).rejects.toBe(slow)
  expect(failures.first).toBe(slow)
})
