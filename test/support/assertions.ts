/** Assertions that the conformance suites share with other tests. They need no test runner. */
import assert from 'node:assert/strict'
import { pause } from '../../src/std/async/backoff.ts'
import { HeadraceError } from '../../src/std/errors/errors.ts'
import { errorMessage } from '../../src/std/errors/thrown-values.ts'

/** How long a test waits for an expected event. This limit only ends a failing test. */
export const waitMs = 60_000

/** Polls `condition` until it is true. After `waitMs`, fails with a message that includes `what`. */
export async function until(what: string, condition: () => boolean | Promise<boolean>): Promise<void> {
  for (const deadline = performance.now() + waitMs; !(await condition()); await pause(10))
    assert.ok(performance.now() < deadline, `not within ${waitMs} ms: ${what}`)
}

/** Returns the code of the `HeadraceError` that a promise rejects with, a description of any other error, or 'nothing' on success. */
export async function codeOf(running: Promise<unknown>): Promise<string> {
  try {
    await running
    return 'nothing'
  } catch (error) {
    return HeadraceError.is(error) ? error.code : `not of the table: ${errorMessage(error)}`
  }
}
