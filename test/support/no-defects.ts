/**
 * Fails the current test if Headrace emits a warning about a failure in background work that no caller awaits. Also
 * fails the test if Headrace sets a timer with an invalid delay, on every version of Node.js.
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
        // Count only timers that Headrace's source sets, because we cannot fix the timers of client libraries.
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

// Add the listener in a hook and not at load time. A file whose tests are all skipped runs no hooks, so it would never remove the listener.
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
