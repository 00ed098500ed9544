import { it } from 'vitest'
import type { TestRunner } from '../../src/testing/lock-conformance.ts'
import { sampled } from './sample.ts'

/**
 * Defines a sample of `count` tests from a conformance suite. Use it for a variant of a setup that already runs the
 * whole suite on every commit.
 */
export function sampledSuite(count: number, suite: (runner: TestRunner) => void): void {
  const tests: { readonly name: string; readonly run: () => Promise<void> }[] = []
  const groups: string[] = []
  suite({
    describe(name, define) {
      groups.push(name)
      define()
      groups.pop()
    },
    it: (name, run) => void tests.push({ name: [...groups, name].join(' '), run }),
  })
  for (const { name, run } of sampled(tests, count)) it(name, run)
}
