/** A failure that Headrace only warns of, since nobody waits for that work, fails the test during which it happens. */
import { afterAll, afterEach, beforeAll } from 'vitest'
import { defectCode } from '../../src/std/detach.ts'

const defects: Error[] = []

function hear(warning: Error & { code?: string; detail?: string }): void {
  if (warning.code === defectCode) defects.push(new Error(`${warning.message}\n${warning.detail}`))
}

function fail(): void {
  const [first] = defects.splice(0)
  if (first !== undefined) throw first
}

// A file whose tests are all skipped runs no hooks, and so must add no listener.
beforeAll(() => void process.on('warning', hear))
afterEach(fail)
afterAll(() => {
  process.off('warning', hear)
  fail()
})
