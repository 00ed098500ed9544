/**
 * Lets tests that mostly wait run concurrently. Vitest's global `onTestFinished` and `expect.poll` refer to the test that started
 * last, so concurrent tests and their helpers use `onFinished` (or `afterTest`) and `poll` instead.
 */
import { AsyncLocalStorage } from 'node:async_hooks'
import { aroundEach, expect, onTestFinished, type TestContext } from 'vitest'

const testContext = new AsyncLocalStorage<TestContext>()

/** Tracks which test is running, for `onFinished` and `poll`. Call this in every file or `describe` block that has concurrent tests. */
export function trackConcurrentTests(): void {
  aroundEach((runTest, context) => testContext.run(context, runTest))
}

export const onFinished: typeof onTestFinished = (...args) => (testContext.getStore()?.onTestFinished ?? onTestFinished)(...args)

export const poll: typeof expect.poll = (actual, options) => (testContext.getStore()?.expect ?? expect).poll(actual, options)
