/** Tests the buffer for delayed messages that are almost due, with a wall clock that jumps. */
import type { ConsumeMessage } from 'amqplib'
import { afterEach, expect, it, vi } from 'vitest'
import { DueBuffer } from './delay-queues.ts'

afterEach(() => {
  vi.useRealTimers()
})

const message = (messageId: string, dueAt: number) =>
  ({ properties: { messageId, headers: { 'headrace:due': `${dueAt}.1` } } }) as unknown as ConsumeMessage

for (const backMs of [3_600_000, 30 * 86_400_000])
  it(`releases due messages after the clock was briefly set back by ${backMs / 3_600_000} hours`, () => {
    vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'Date'] })
    const start = 1_800_000_000_000
    vi.setSystemTime(start)
    const dueIds: string[] = []
    const soon = new DueBuffer((due) => dueIds.push(...due.map((raw) => raw.properties.messageId as string)), new AbortController().signal)
    expect(soon.tryAdd(message('a', start + 90))).toBe(true)
    vi.advanceTimersByTime(50)
    vi.setSystemTime(start + 50 - backMs)
    vi.advanceTimersByTime(200)
    expect(dueIds).toEqual([])
    vi.setSystemTime(start + 250)
    expect(soon.tryAdd(message('b', start + 340))).toBe(true)
    vi.advanceTimersByTime(500)
    expect(dueIds).toEqual(['a', 'b'])
  })
