import { getEventListeners } from 'node:events'
import { afterEach, describe, expect, test, vi } from 'vitest'
import { Lifetime } from './lifetime.ts'

const open = () => new Lifetime(() => new Error('closed'))
const turn = () => new Promise((resolve) => setImmediate(resolve))

afterEach(() => {
  vi.useRealTimers()
  vi.restoreAllMocks()
})

describe('close', () => {
  test('runs its cleanup once, and returns the same promise to all callers, including the cleanup and abort listeners', async () => {
    const lifetime = open()
    const closes: Promise<void>[] = []
    const ending = vi.fn(async () => void closes.push(lifetime.close(ending)))
    lifetime.signal.addEventListener('abort', () => void closes.push(lifetime.close(ending)))
    const first = lifetime.close(ending)
    await first
    expect(closes).toHaveLength(2)
    for (const each of closes) expect(each).toBe(first)
    expect(ending).toHaveBeenCalledTimes(1)
  })

  test('aborts the signal before it calls the onClose callbacks', () => {
    const lifetime = open()
    const seen: boolean[] = []
    lifetime.onClose(() => void seen.push(signal.aborted))
    const { signal } = lifetime
    lifetime.end()
    expect(seen).toEqual([true])
  })

  test('rejects with the error that its cleanup throws', async () => {
    const ending = () => {
      throw new Error('no')
    }
    await expect(open().close(ending)).rejects.toThrow('no')
  })

  test('refuses new calls and waits for running calls, including a call that closes the lifetime itself', async () => {
    const lifetime = open()
    const work = Promise.withResolvers<number>()
    let isClosed = false
    const call = lifetime.call(() => {
      void lifetime.close().then(() => (isClosed = true))
      return work.promise
    })
    await expect(lifetime.call(async () => 1)).rejects.toThrow('closed')
    await turn()
    expect(isClosed).toBe(false)
    work.resolve(7)
    expect(await call).toBe(7)
    await lifetime.close()
  })

  test('also waits for work that tracked work starts during the close, and ignores failures of tracked work', async () => {
    const lifetime = open()
    const later = Promise.withResolvers<void>()
    const fail = () => {
      void lifetime.track(later.promise)
      throw new Error('no')
    }
    const failing = lifetime.track(turn().then(fail))
    let isClosed = false
    const closed = lifetime.close().then(() => (isClosed = true))
    await expect(failing).rejects.toThrow('no')
    await turn()
    expect(isClosed).toBe(false)
    later.resolve()
    await closed
  })

  test('leaves the signal aborted, even if the signal is first read after the close', () => {
    const lifetime = open()
    lifetime.end()
    expect(lifetime.signal.reason).toEqual(new Error('closed'))
  })

  test('still aborts the signal and emits a warning if an onClose callback throws', () => {
    const warn = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
    const lifetime = open()
    lifetime.onClose(() => JSON.parse('{'))
    const { signal } = lifetime
    lifetime.end()
    expect(signal.aborted).toBe(true)
    expect(warn).toHaveBeenCalledTimes(1)
  })
})

describe('untilClosed', () => {
  test('rejects when the lifetime closes, and releases a result that arrives later', async () => {
    const lifetime = open()
    const opening = Promise.withResolvers<string>()
    const back = vi.fn()
    const waiting = lifetime.untilClosed(opening.promise, back)
    lifetime.end()
    await expect(waiting).rejects.toThrow('closed')
    opening.resolve('connection')
    await turn()
    expect(back.mock.calls).toEqual([['connection']])
  })

  test('rejects and releases the result if the lifetime is already closed, even if the result is available', async () => {
    const lifetime = open()
    lifetime.end()
    const back = vi.fn()
    await expect(lifetime.untilClosed(Promise.resolve(1), back)).rejects.toThrow('closed')
    expect(back.mock.calls).toEqual([[1]])
  })

  test('does not release a result that it has returned to the caller', async () => {
    const lifetime = open()
    const back = vi.fn()
    expect(await lifetime.untilClosed(Promise.resolve(1), back)).toBe(1)
    expect(getEventListeners(lifetime.signal, 'abort')).toEqual([])
    await lifetime.close()
    expect(back).not.toHaveBeenCalled()
  })
})

describe('timers', () => {
  test('are cleared when the lifetime closes, and cannot be set afterwards', async () => {
    vi.useFakeTimers()
    const lifetime = open()
    const action = vi.fn()
    lifetime.after(10, 'busy', action)
    lifetime.every(10, 'idle', action)
    await lifetime.close()
    lifetime.after(10, 'busy', action)
    lifetime.every(10, 'idle', action)
    expect(vi.getTimerCount()).toBe(0)
  })

  test('every() skips ticks while the previous action is still running, and continues after a failure', async () => {
    vi.useFakeTimers()
    const warn = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
    const lifetime = open()
    const first = Promise.withResolvers<void>()
    const action = vi.fn().mockReturnValueOnce(first.promise)
    const cancel = lifetime.every(10, 'busy', action)
    await vi.advanceTimersByTimeAsync(55)
    expect(action).toHaveBeenCalledTimes(1)
    first.reject(new Error('no'))
    await vi.advanceTimersByTimeAsync(20)
    expect(action).toHaveBeenCalledTimes(3)
    expect(warn.mock.calls).toEqual([[expect.stringContaining(': no.'), expect.objectContaining({ code: 'HEADRACE_DEFECT' })]])
    cancel()
    expect(vi.getTimerCount()).toBe(0)
  })

  test('close() waits for a timer action that is running', async () => {
    const lifetime = open()
    const began = Promise.withResolvers<void>()
    let isDone = false
    lifetime.after(0, 'busy', async () => {
      began.resolve()
      await turn()
      isDone = true
    })
    await began.promise
    await lifetime.close()
    expect(isDone).toBe(true)
  })
})
