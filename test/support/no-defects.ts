/**
 * A failure that Headrace only warns of, since nobody waits for that work, fails the test during which it happens.
 * So does a timer of Headrace with an invalid delay, on every version of Node.js.
 */
import { fileURLToPath } from 'node:url'
import { afterAll, afterEach, beforeAll } from 'vitest'
import { defectCode } from '../../src/std/async/detach.ts'
import { isInvalidDelay } from '../simulation/timer-delay.ts'

const defects: Error[] = []

function onWarning(warning: Error & { code?: string; detail?: string }): void {
  if (warning.code === defectCode) defects.push(new Error(`${warning.message}\n${warning.detail}`))
}

const source = fileURLToPath(new URL('../../src/', import.meta.url))
let restoreTimers = (): void => {}

function withDelayCheck<Timer extends (...args: never[]) => unknown>(timer: Timer): Timer {
  return new Proxy(timer, {
    apply: function apply(target, self, args: unknown[]) {
      if (isInvalidDelay(args[1])) {
        const error = new Error(`A timer got the delay ${String(args[1])}.`)
        Error.captureStackTrace(error, apply)
        // The timers of client libraries are not ours to repair.
        if (error.stack?.split('\n')[1]?.includes(source)) defects.push(error)
      }
      return Reflect.apply(target, self, args)
    },
  })
}

function throwFirstDefect(): void {
  const [first] = defects.splice(0)
  if (first !== undefined) throw first
}

// A file whose tests are all skipped runs no hooks, and so must add no listener.
beforeAll(() => {
  process.on('warning', onWarning)
  const timers = { setTimeout, setInterval }
  restoreTimers = () => void Object.assign(globalThis, timers)
  Object.assign(globalThis, { setTimeout: withDelayCheck(setTimeout), setInterval: withDelayCheck(setInterval) })
})
afterEach(throwFirstDefect)
afterAll(() => {
  process.off('warning', onWarning)
  restoreTimers()
  throwFirstDefect()
})
