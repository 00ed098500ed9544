/**
 * Lets tests that mostly wait run concurrently. Vitest's global `onTestFinished` and `expect.poll` refer to the test that started
 * last, so concurrent tests and their helpers use `onFinished` (or `afterTest`) and `poll` instead.
 */
import { AsyncLocalStorage } from 'node:async_hooks'
import { aroundEach, expect, onTestFinished, type TestContext } from 'vitest'

const testContext = new AsyncLocalStorage<TestContext>()
const finished = new WeakSet<TestContext>()

/** Tracks which test has started the running code. A setup file calls this for every test file. */
export function trackTests(): void {
  aroundEach((runTest, context) => testContext.run(context, runTest).finally(() => finished.add(context)))
}

/** Returns true in work that a finished test has left running, such as a commit that outlasts the stop of its app. */
export function isFromFinishedTest(): boolean {
  const context = testContext.getStore()
  return context !== undefined && finished.has(context)
}

export const onFinished: typeof onTestFinished = (...args) => (testContext.getStore()?.onTestFinished ?? onTestFinished)(...args)

export const poll: typeof expect.poll = (actual, options) => (testContext.getStore()?.expect ?? expect).poll(actual, options)
