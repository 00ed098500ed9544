import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { codeOf } from '../../../test/support/apps.ts'
import type { QueuedEvent } from '../../home/contract.ts'
import type { NewMessage, QueueEngine } from '../../components/queue/contract.ts'
import type { ErrorCode } from '../../std/errors/error-table.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { EventHome } from './event-feed.ts'
import { EventRelay } from './event-relay.ts'

const eventOf = (n: number, topic: string): QueuedEvent => ({ n, topic, key: 'a', id: `${n}`, headers: '{}', body: '1', at: 1 })
const markEvents = async (): Promise<number> => 0
const skipEvents: EventHome['skipEvents'] = async (_topics, after) => after

it('deletes every published event, including an event that is published while a deletion is in progress', async () => {
  let events = [eventOf(1, 'quick'), eventOf(2, 'slow')]
  const forgetting: PromiseWithResolvers<void>[] = []
  const home: EventHome = {
    skipEvents,
    markEvents,
    events: async (limit, after = 0) => events.filter(({ n }) => n > after).slice(0, limit),
    async deleteEvents(numbers) {
      const deleted = new Set(numbers)
      const forgotten = Promise.withResolvers<void>()
      forgetting.push(forgotten)
      await forgotten.promise
      events = events.filter(({ n }) => !deleted.has(n))
    },
  }
  const slow = Promise.withResolvers<void>()
  const engine = {
    declare: async ({ name }: { readonly name: string }) => ({
      name,
      partitions: 1,
      async append(messages: readonly NewMessage[]) {
        if (name === 'slow') await slow.promise
        return messages.map(() => 'kept')
      },
    }),
  } as unknown as QueueEngine
  const relay = await EventRelay.open({ app: 'shop', target: { engine, topics: { quick: {}, slow: {} } }, failFast: true }, home)
  onTestFinished(() => relay.close())
  await expect.poll(() => forgetting.length).toBe(1)
  slow.resolve()
  // After this turn of the event loop, the event of the topic 'slow' has been published too.
  await new Promise(setImmediate)
  forgetting[0]?.resolve()
  await expect.poll(() => forgetting.length).toBe(2)
  forgetting[1]?.resolve()
  await expect.poll(() => events).toEqual([])
})

it('lets no event overtake an earlier event of its key whose publication has failed', async () => {
  let events = [eventOf(1, 'placed')]
  const home: EventHome = {
    skipEvents,
    markEvents,
    events: async (_limit, after = 0) => events.filter(({ n }) => n > after),
    async deleteEvents(numbers) {
      events = events.filter(({ n }) => !numbers.includes(n))
    },
  }
  const first = Promise.withResolvers<void>()
  const published: string[] = []
  let calls = 0
  const append = async (messages: readonly NewMessage[]) => {
    if (calls++ === 0) await first.promise
    return messages.map(({ id }) => published.push(id) && 'kept')
  }
  const engine = { declare: async () => ({ partitions: 1, append }) } as unknown as QueueEngine
  const relay = await EventRelay.open({ app: 'shop', target: { engine, topics: { placed: {} } }, failFast: true }, home)
  onTestFinished(() => relay.close())
  await expect.poll(() => calls).toBe(1)
  const read = vi.spyOn(home, 'events')
  events.push(eventOf(2, 'placed'))
  relay.wake()
  await expect.poll(() => read.mock.calls.some(([, after]) => after === 2)).toBe(true)
  first.reject(new HeadraceError('engine-failed'))
  await expect.poll(() => published).toEqual(['1', '2'])
})

it('yields to the event loop while it sets a backlog of events aside', async () => {
  const events = Array.from({ length: 1_500 }, (_, n) => eventOf(n + 1, 'removed'))
  let waiting = events.length
  const home: EventHome = {
    skipEvents,
    events: async (limit, after = 0) => events.slice(after, after + limit),
    async deleteEvents() {},
    async markEvents(marked) {
      waiting -= marked.length
      return marked.length
    },
  }
  const turned = new Promise((resolve) => setImmediate(() => resolve(waiting)))
  const relay = await EventRelay.open({ app: 'shop', target: null, failFast: true }, home)
  onTestFinished(() => relay.close())
  expect(await turned).toBeGreaterThan(0)
  await expect.poll(() => waiting, { interval: 5 }).toBe(0)
})

it('publishes an event whose redrive took effect but returned an error', async () => {
  let events: QueuedEvent[] = [{ ...eventOf(1, 'placed'), refusal: { code: 'message-too-large', message: '', diedAt: 1 } }]
  const home: EventHome = {
    skipEvents,
    events: async (_limit, after = 0) => events.filter(({ n }) => n > after),
    async deleteEvents() {
      events = []
    },
    async markEvents(marked) {
      events = [...marked]
      throw new HeadraceError('engine-failed')
    },
  }
  const engine = { declare: async () => ({ partitions: 1, append: async () => ['kept'] }) } as unknown as QueueEngine
  const relay = await EventRelay.open({ app: 'shop', target: { engine, topics: { placed: {} } }, failFast: true }, home)
  onTestFinished(() => relay.close())
  expect(await codeOf(relay.redrive(1))).toBe('engine-failed')
  await expect.poll(() => events, { interval: 5 }).toEqual([])
})

describe('while the event queue cannot be opened,', () => {
  /**
   * Opens a relay with one event. Declaring the event's topic fails once with each code in `refusals`, and then
   * succeeds. Returns the list that collects the ids of the published events.
   */
  async function begun(failFast: boolean, ...refusals: ErrorCode[]) {
    const published: string[] = []
    let events = [eventOf(1, 'placed')]
    const home: EventHome = {
      skipEvents,
      markEvents,
      events: async (_limit, after = 0) => events.filter(({ n }) => n > after),
      async deleteEvents() {
        events = []
      },
    }
    const engine = {
      async declare() {
        const code = refusals.shift()
        if (code !== undefined) throw new HeadraceError(code)
        return { append: async (messages: readonly NewMessage[]) => messages.map(({ id }) => published.push(id) && 'kept') }
      },
    } as unknown as QueueEngine
    const relay = await EventRelay.open({ app: 'shop', target: { engine, topics: { placed: {} } }, failFast }, home)
    onTestFinished(() => relay.close())
    return published
  }

  it.each([true, false])('the events wait, but the startup does not (first start: %s)', async (isFirst) => {
    const published = await begun(isFirst, 'engine-unavailable', 'engine-timeout')
    await expect.poll(() => published).toEqual(['1'])
  })

  it('a first start fails on a permanent error, but an owner that takes over keeps retrying', async () => {
    expect(await codeOf(begun(true, 'engine-refused'))).toBe('engine-refused')
    const published = await begun(false, 'engine-refused', 'engine-refused')
    await expect.poll(() => published).toEqual(['1'])
  })

  it('a relay that has been closed publishes nothing when the queue becomes available', async () => {
    const declaring = Promise.withResolvers<void>()
    const published = vi.fn()
    const engine = { declare: () => declaring.promise.then(() => ({ append: published })) } as unknown as QueueEngine
    const home = {
      events: async (_limit: number, after = 0) => (after === 0 ? [eventOf(1, 'placed')] : []),
      async deleteEvents() {},
      markEvents,
      skipEvents,
    }
    vi.useFakeTimers({ toFake: ['setTimeout'] })
    onTestFinished(() => void vi.useRealTimers())
    const opening = EventRelay.open({ app: 'shop', target: { engine, topics: { placed: {} } }, failFast: false }, home)
    await vi.advanceTimersByTimeAsync(10_000)
    const relay = await opening
    const closing = relay.close()
    await vi.advanceTimersByTimeAsync(10_000)
    await closing
    declaring.resolve()
    await new Promise(setImmediate)
    expect(published).not.toHaveBeenCalled()
  })
})
