import { getEventListeners } from 'node:events'
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import type { Appended, NewMessage, QueueTopic } from '../contract.ts'
import { pause } from '../../../std/async/backoff.ts'
import { withTimeout } from '../../../std/async/timeout.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { checkQueueLimits } from '../options.ts'
import { allPartitions } from '../partition.ts'
import { type Published, TopicProducer } from './topic-producer.ts'

/** Creates a fake topic whose appends stay pending until the test calls `respond()`. */
function slowTopic(partitions = 1): { readonly topic: QueueTopic; readonly sent: string[]; respond(): void } {
  const sent: string[] = []
  let waiting = Promise.withResolvers<void>()
  return {
    topic: {
      name: 'orders',
      partitions,
      async append(messages: readonly NewMessage[]): Promise<Appended[]> {
        sent.push(...messages.map(({ id }) => id))
        await waiting.promise
        return messages.map(() => 'kept')
      },
    } as unknown as QueueTopic,
    sent,
    respond() {
      const now = waiting
      waiting = Promise.withResolvers<void>()
      now.resolve()
    },
  }
}

const message = (id: string): NewMessage => ({ partition: 0, key: '', id, headers: {}, body: '1', publishedAt: 0, availableAt: null })

describe('a producer', () => {
  it('publishes to every partition, whatever the value of appendLanes', async () => {
    const partitions = allPartitions(4)
    for (const appendLanes of [1, 2, 3, 4]) {
      const { topic, sent, respond } = slowTopic(4)
      const producer = new TopicProducer(topic, checkQueueLimits({ appendLanes }), 'refuse')
      const published = partitions.map((partition) => producer.publish({ ...message(`p${partition}`), partition }))
      await expect.poll(() => sent.length).toBe(partitions.length)
      respond()
      await Promise.all(published)
      expect(producer.inFlight).toBe(0)
    }
  })
})

describe('a message that the engine refuses', () => {
  it('fails alone, and the other messages of the same append are stored', async () => {
    const topic = {
      name: 'orders',
      partitions: 1,
      async append(messages: readonly NewMessage[]): Promise<Appended[]> {
        const id = messages.find((each) => each.id.startsWith('large'))?.id
        if (id !== undefined) throw new HeadraceError('message-too-large', `${id} is too large.`, { details: { id } })
        return messages.map(() => 'kept')
      },
    } as unknown as QueueTopic
    const producer = new TopicProducer(topic, checkQueueLimits({}), 'refuse')
    const published = ['a', 'large-1', 'b', 'large-2', 'c'].map((id) => producer.publish(message(id)))
    const results = await Promise.allSettled(published)
    expect(results.map((result) => (result.status === 'fulfilled' ? result.value.id : String(result.reason.message)))).toEqual([
      'a',
      'large-1 is too large.',
      'b',
      'large-2 is too large.',
      'c',
    ])
    expect(producer.inFlight).toBe(0)
  })
})

describe('a producer with a limit on messages in flight', () => {
  it('lets no new publisher overtake a waiting publisher, even at the moment when capacity is freed', async () => {
    const { topic, sent, respond } = slowTopic()
    const producer = new TopicProducer(topic, checkQueueLimits({ inFlightMax: 1 }), 'wait')
    const late: Promise<Published>[] = []
    const first = producer.publish(message('a'))
    const second = producer.publish(message('b'))
    const third = first.then(() => {
      late.push(producer.publish(message('c')))
    })
    await expect.poll(() => sent.length).toBe(1)
    expect(producer.inFlight).toBe(1)
    respond()
    await third
    await expect.poll(() => sent.length).toBe(2)
    respond()
    await second
    await expect.poll(() => sent.length).toBe(3)
    respond()
    await Promise.all(late)
    expect(sent).toEqual(['a', 'b', 'c'])
    expect(producer.inFlight).toBe(0)
  })

  it('releases the capacity of an aborted message exactly once', async () => {
    const { topic, sent, respond } = slowTopic()
    const producer = new TopicProducer(topic, checkQueueLimits({ inFlightMax: 1 }), 'refuse')
    const stop = new AbortController()
    const cancelled = producer.publish(message('a'), stop.signal)
    await expect.poll(() => sent.length).toBe(1)
    stop.abort(new Error('given up'))
    await expect(cancelled).rejects.toThrow('given up')
    expect(producer.inFlight).toBe(0)
    const next = producer.publish(message('b'))
    respond()
    await expect.poll(() => sent.length).toBe(2)
    respond()
    expect(await next).toEqual({ id: 'b', duplicate: false })
    expect(producer.inFlight).toBe(0)
  })
})

const sized = (id: string, bytes: number, partition = 0): NewMessage => ({ ...message(id), partition, body: 'x'.repeat(bytes) })
const codeOf = (work: Promise<unknown>): Promise<unknown> => work.catch((error: HeadraceError) => error.code)

describe('the queue of publishers that wait for capacity', () => {
  it('keeps a large message ahead of a later small message that would fit', async () => {
    const { topic, sent, respond } = slowTopic()
    const producer = new TopicProducer(topic, checkQueueLimits({ inFlightBytesMax: 10_000, appendMessagesMax: 1 }), 'wait')
    const all = [sized('a', 4_000), sized('b', 4_000), sized('large', 7_000), sized('small', 1)].map((each) => producer.publish(each))
    for (let count = 1; count <= all.length; count++) {
      await expect.poll(() => sent.length, { interval: 1 }).toBe(count)
      respond()
    }
    await Promise.all(all)
    expect(sent).toEqual(['a', 'b', 'large', 'small'])
  })

  it('admits as many messages as fit when capacity is freed', async () => {
    const { topic, respond } = slowTopic()
    const producer = new TopicProducer(topic, checkQueueLimits({ inFlightBytesMax: 10_000 }), 'wait')
    const large = producer.publish(sized('large', 9_700))
    const small = Array.from({ length: 20 }, (_, index) => producer.publish(message(`small-${index}`)))
    await pause(0)
    respond()
    await large
    await pause(0)
    expect(producer.inFlight).toBe(20)
    respond()
    await Promise.all(small)
  })

  it('continues when one signal aborts both an in-flight message and the next waiting message', async () => {
    const { topic, sent, respond } = slowTopic()
    const producer = new TopicProducer(topic, checkQueueLimits({ inFlightMax: 1 }), 'wait')
    const request = new AbortController()
    const first = producer.publish(message('first'))
    const both = Promise.allSettled(['a', 'b'].map((id) => producer.publish(message(id), request.signal)))
    const other = producer.publish(message('other'))
    await pause(0)
    respond()
    await first
    await pause(0)
    request.abort()
    await both
    respond()
    await pause(0)
    expect(sent).toEqual(['first', 'a', 'other'])
    respond()
    await other
  })
})

describe('the publish timeout', () => {
  it('applies to sent, unsent and waiting messages while the engine does not respond', async () => {
    const { topic, respond } = slowTopic()
    const producer = new TopicProducer(topic, checkQueueLimits({ publishTimeoutMs: 10, inFlightMax: 2, appendMessagesMax: 1 }), 'wait')
    const codes = Promise.all(['a', 'b', 'c'].map((id) => codeOf(producer.publish(message(id)))))
    expect(await withTimeout(codes, 10_000)).toEqual(['engine-timeout', 'engine-timeout', 'engine-timeout'])
    respond()
    await producer.close()
  })

  it.each([
    ['engine-unavailable', (): Promise<Appended[]> => Promise.reject(new HeadraceError('engine-unavailable'))],
    ['queue-full', async (): Promise<Appended[]> => ['full']],
  ])('interrupts a longer retry delay, and fails with the cause of the retry: %s', async (code, append) => {
    const limits = checkQueueLimits({ publishTimeoutMs: 10, retryBaseMs: 60_000, retryMaxMs: 60_000 })
    const producer = new TopicProducer({ name: 'orders', partitions: 1, append }, limits, 'wait')
    const ends = Promise.all([codeOf(producer.publish(message('a'))), producer.close()])
    expect(await withTimeout(ends, 10_000)).toEqual([code, undefined])
  })
})

describe('many concurrent publishers', () => {
  beforeEach(() => void vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'setImmediate', 'clearImmediate', 'performance'] }))
  afterEach(() => void vi.useRealTimers())

  /** Creates a producer on a fake topic. Each append takes 10 seconds, which is a third of `publishTimeoutMs`. */
  function producerOn(respond: (message: NewMessage, index: number) => Appended, limits = {}, onFull: 'wait' | 'refuse' = 'wait') {
    const append = async (messages: readonly NewMessage[]): Promise<Appended[]> => {
      await new Promise((resolve) => setTimeout(resolve, 10_000))
      return messages.map(respond)
    }
    const all = checkQueueLimits({ inFlightMax: 10, appendMessagesMax: 2, appendLanes: 1, ...limits })
    const producer = new TopicProducer({ name: 'orders', partitions: 4, append }, all, onFull)
    const ends: string[] = []
    const publish = (count: number, partition = 0): void => {
      for (let index = 0; index < count; index++)
        producer.publish(sized(`${partition}-${index}`, 1, partition)).then(
          () => ends.push('kept'),
          ({ code }: HeadraceError) => ends.push(code),
        )
    }
    return { producer, ends, publish }
  }

  it.each([
    ['is slow', (): Appended => 'kept'],
    ['has capacity for only one message at a time', (_: NewMessage, index: number): Appended => (index === 0 ? 'kept' : 'full')],
  ])('keep waiting beyond publishTimeoutMs if the engine makes progress but %s', async (_, respond) => {
    const { ends, publish } = producerOn(respond)
    publish(40)
    await vi.advanceTimersByTimeAsync(600_000)
    expect(ends).toEqual(Array(40).fill('kept'))
  })

  it('all fail once the engine has made no progress for publishTimeoutMs', async () => {
    let capacity = 10
    const { ends, publish } = producerOn(() => (capacity-- > 0 ? 'kept' : 'full'))
    publish(40)
    await vi.advanceTimersByTimeAsync(79_000)
    expect(ends).toEqual(Array(10).fill('kept'))
    await vi.advanceTimersByTimeAsync(13_000)
    expect(ends).toHaveLength(40)
  })

  it('time out on a full partition even while other partitions make progress', async () => {
    const { ends, publish } = producerOn(({ partition }) => (partition === 1 ? 'full' : 'kept'))
    publish(1, 1)
    publish(40)
    await vi.advanceTimersByTimeAsync(60_000)
    expect(ends).toContain('queue-full')
  })

  it('do not get a new timeout on a full partition when they are admitted after waiting', async () => {
    const { ends, publish } = producerOn(({ partition }) => (partition === 1 ? 'full' : 'kept'), {
      appendMessagesMax: 10,
      publishTimeoutMs: 300_000,
    })
    for (let each = 0; each < 30; each++) for (const partition of [1, 0]) publish(1, partition)
    await vi.advanceTimersByTimeAsync(550_000)
    expect(ends).toHaveLength(60)
  })

  it('do not increase their retry delay while a full partition still accepts some messages', async () => {
    const limits = { retryMaxMs: 600_000, publishTimeoutMs: 3_600_000 }
    const { ends, publish } = producerOn((_, index) => (index === 0 ? 'kept' : 'full'), limits)
    publish(40)
    await vi.advanceTimersByTimeAsync(410_000)
    expect(ends).toHaveLength(40)
  })

  it('do not starve any partition', async () => {
    const sent: number[] = []
    const { publish } = producerOn(
      ({ partition }) => {
        sent.push(partition)
        if (partition !== 1) publish(1, partition)
        return 'kept'
      },
      { appendMessagesMax: 1 },
    )
    for (const partition of [0, 1, 2]) publish(1, partition)
    await vi.advanceTimersByTimeAsync(100_000)
    expect(sent).toContain(1)
  })

  it.each(['refuse', 'wait'] as const)(
    'get no timeout extension if onFull is refuse, or if the producer is closing: %s',
    async (onFull) => {
      const { producer, ends, publish } = producerOn(() => 'kept', {}, onFull)
      publish(10)
      await Promise.all([onFull === 'wait' && producer.close(), vi.advanceTimersByTimeAsync(41_000)])
      expect(ends.at(-1)).toBe('engine-timeout')
    },
  )

  it.each([
    ['wait', 'publishersMax', 5],
    ['wait', 'publishersBytesMax', 1_024],
    ['refuse', 'inFlightMax', 5],
    ['refuse', 'inFlightBytesMax', 1_024],
  ] as const)('get an error that names the exceeded limit: %s, %s', async (onFull, option, bound) => {
    const { producer, ends, publish } = producerOn(() => 'kept', { [option]: bound, appendMessagesMax: 10 }, onFull)
    for (let round = 0; round < 2; round++) {
      publish(onFull === 'wait' ? 15 : 5)
      const refused = expect(producer.publish(message('more'))).rejects.toThrow(`${option} (${bound})`)
      await Promise.all([refused, vi.advanceTimersByTimeAsync(100_000)])
    }
    expect(new Set(ends)).toEqual(new Set(['kept']))
  })

  it('add only one abort listener to a shared signal', async () => {
    const { producer } = producerOn(() => 'kept')
    const { signal } = new AbortController()
    const all = Promise.all(['a', 'b', 'c'].map((id) => producer.publish(message(id), signal)))
    expect(getEventListeners(signal, 'abort')).toHaveLength(1)
    await Promise.all([all, vi.advanceTimersByTimeAsync(30_000)])
    expect(getEventListeners(signal, 'abort')).toEqual([])
  })
})
