/** Tests the start position, the consumer group, the hooks and compression. */
import { describe, expect, it, vi } from 'vitest'
import { fetchFrom } from '../../src/components/log/kafka/fetch.ts'
import { groupOffsets } from '../../src/components/log/kafka/offset-mirror.ts'
import type { Decode, Encode } from '../../src/components/log/kafka/hooks.ts'
import { startOffsets } from '../../src/components/log/kafka/start.ts'
import { describeTopics, offsetsOf, type Partition, partitionsIn } from '../../src/components/log/kafka/topics.ts'
import type { App } from '../../src/entries/index.ts'
import { pause } from '../../src/std/async/backoff.ts'
import { collectEvents, errorOf } from '../support/apps.ts'
import {
  expectOnceInOrder,
  KafkaFixture,
  kcat,
  listDeadEvents,
  openLog,
  skipped,
  spawnKcat,
  type Step,
  steps,
  useKafka,
} from './harness.ts'
import { readNext } from '../support/log-reader.ts'

describe.skipIf(skipped)(`kafkaLog${skipped}`, () => {
  const kafka = useKafka()
  const numbers = async (scene: KafkaFixture) => (await scene.applied()).map(({ n }) => n).sort((a, b) => a - b)
  const to = (partition: number, from: number, end: number) => steps(from, end).map((each) => ({ ...each, partition }))
  const partitionsOf = async (topic: string) => partitionsIn(await describeTopics(kafka.producer.session, [topic]), topic)
  const problemsOf = async (app: App) => (await app.link.operations.troubles())?.map(({ found }) => found).join('\n')
  /** Reads the first partition from the group's offset to the end, commits, and returns the offsets that were read. */
  const consumeAs = (group: string, { commands }: KafkaFixture) =>
    kcat(kafka.server, [
      ...['-C', '-e', '-q', '-t', commands, '-p', '0', '-o', 'stored', '-f', '%o '],
      ...['-X', `group.id=${group}`, '-X', 'auto.offset.reset=earliest', '-X', 'fetch.wait.max.ms=20'],
    ])

  it("with start 'latest' skips old messages, but only at the first start", async () => {
    const scene = await KafkaFixture.open(kafka)
    await scene.send(steps(0, 10))
    await (await scene.start({ log: { start: 'latest' } })).stop()
    await scene.send(steps(10, 13))
    await scene.start({ log: { start: 'latest' } })
    await expect.poll(() => numbers(scene)).toEqual([10, 11, 12])
  })

  it('starts at a time, and at the end of a partition that has no newer message', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 2 })
    await scene.send([...to(0, 0, 2), ...to(1, 2, 4)])
    await pause(5)
    const start = new Date()
    await scene.send(to(0, 4, 6))
    expect((await errorOf(scene.start({ log: { start: '2999-01-01T00:00Z' } }))).message).toMatch(/is in the future/)
    await scene.start({ log: { start } })
    await scene.send(to(1, 6, 7))
    await expect.poll(() => numbers(scene)).toEqual([4, 5, 6])
  })

  it.each(['latest', 'a time'])('starts at %s although a transaction is open before older messages', async (start) => {
    const scene = await KafkaFixture.open(kafka, { partitions: 1 })
    const open = spawnKcat(kafka.server, ['-P', '-t', scene.commands, '-X', `transactional.id=${scene.name}`])
    open.stdin.write(`${'x'.repeat(99)}\n`.repeat(100))
    const partitions = await partitionsOf(scene.commands)
    await expect.poll(async () => (await offsetsOf(kafka.producer.session, partitions, 'end'))[0]).toBeGreaterThan(0)
    await pause(5)
    const offsets = await startOffsets(kafka.producer.session, partitions, start === 'latest' ? start : { time: Date.now() })
    expect(offsets.get(0)).toBeGreaterThan(0)
  })

  it('takes over from a consumer group, and refuses a group without offsets', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 2 })
    const log = { url: `${kafka.server.url}?start=group:${scene.name}` }
    await scene.send([...to(0, 0, 3), ...to(1, 3, 4)])
    expect(await consumeAs(scene.name, scene)).toBe('0 1 2 ')
    await scene.send(to(0, 4, 5))
    expect((await errorOf(scene.start({ log: { start: 'group:typo' } }))).message).toMatch(/'typo', which has no offsets/)
    await scene.start({ log })
    await expect.poll(() => numbers(scene)).toEqual([3, 4])
  })

  it('copies only committed positions to its group, and never reads them back', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 1 })
    const group = `headrace-${scene.name}`
    const partitions = await partitionsOf(scene.commands)
    await scene.send(steps(0, 5))
    const app = await scene.start({
      check: async ({ n }) => (n === 3 ? new Promise(() => undefined) : undefined),
      handlerTimeoutMs: 60_000,
    })
    await expect.poll(async () => (await groupOffsets(kafka.producer.session, group, partitions)).get(0)).toBe(3)
    await app.stop()
    expect(await consumeAs(group, scene)).toBe('3 4 ')
    await scene.start()
    await expect.poll(() => numbers(scene)).toEqual([0, 1, 2, 3, 4])
  })

  it.each([
    { count: 20_000, bytes: 10, sliceMax: 1_000 },
    { count: 200, bytes: 100_000, sliceMax: 11 },
  ])('decodes a compressed backlog of $count messages only as fast as it is read', async ({ count, bytes, sliceMax }) => {
    const scene = await KafkaFixture.open(kafka, { partitions: 1 })
    await kcat(kafka.server, ['-P', '-t', scene.commands, '-z', 'zstd'], `${'x'.repeat(bytes)}\n`.repeat(count))
    const reader = await openLog({ url: kafka.server.url }).reader({ app: scene.name, positions: new Map() })
    const places = new Set<string>()
    while (places.size < count) {
      const entries = await readNext(reader)
      expect(entries.length).toBeLessThanOrEqual(sliceMax)
      for (const { message } of entries) if (message !== null) places.add(message.place)
    }
  })

  it('compresses events with every codec', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 1 })
    const partition = (await partitionsOf(scene.events))[0] as Partition
    const transactionalBit = 16
    for (const [n, compression] of (['none', 'gzip', 'snappy', 'lz4', 'zstd'] as const).entries()) {
      const writer = await openLog({ url: kafka.server.url, compression }).writer({ app: scene.name, topic: scene.events })
      await writer.publish([{ key: 'k', id: `e${n}`, headers: {}, body: JSON.stringify({ key: 'k', n }) }], '')
      const fetch = () => fetchFrom(kafka.producer.session, [{ partition, from: { offset: 2 * n, epoch: -1 } }], 500)
      await expect.poll(async () => (await fetch())[0]?.batches.readInt16BE(21)).toBe(transactionalBit + n)
    }
    expectOnceInOrder(await scene.published(), 5)
  })

  describe('with decode and encode', () => {
    /** The format begins like that of a schema registry. */
    const pack = (step: unknown) => Buffer.from([0, 0, 0, 0, 1, (step as Step).n, ...Buffer.from((step as Step).key)])
    const unpack = (body: Buffer) => (body[0] === 0 ? { n: body[5], key: body.toString('utf8', 6) } : undefined)
    const packed = (from: number, end: number) => steps(from, end).map((each) => ({ ...each, body: pack(JSON.parse(`${each.body}`)) }))

    it('waits while a hook throws, and makes a dead event if a hook returns undefined', async () => {
      const scene = await KafkaFixture.open(kafka, { partitions: 1 })
      const outage = () => Promise.reject(new Error('The registry is down.'))
      const [decode, encode] = [vi.fn<Decode>(outage), vi.fn<Encode>(outage)]
      const notices = collectEvents('headrace:notice')
      await scene.send([...packed(0, 2), ...steps(2, 3), ...packed(3, 4)])
      const app = await scene.start({ emits: true, log: { decode, encode } })
      await expect.poll(() => problemsOf(app)).toMatch(/decode of kafkaLog failed at offset 0 .* The registry is down/)
      expect(decode.mock.calls[0]?.[1]).toEqual({ topic: scene.commands, key: 'k0', headers: { type: 'step', id: 's0' } })
      decode.mockImplementation(async (body) => unpack(body))
      await expect.poll(() => numbers(scene)).toEqual([0, 1, 3])
      await expect.poll(() => notices.map(({ message }) => message).join()).toMatch(/encode of kafkaLog failed/)
      encode.mockImplementation(async (step) => ((step as Step).n === 1 ? undefined : pack(step)))
      await expect.poll(() => kcat(kafka.server, ['-C', '-e', '-q', '-t', scene.events])).toBe('\0\0\0\0\x01\0k0\n\0\0\0\0\x01\x03k3\n')
      expect((await listDeadEvents(app)).map(({ topic }) => topic).sort()).toEqual([scene.commands, scene.events])
    })

    it('publishes a redriven command in the format that the reader expects', async () => {
      const scene = await KafkaFixture.open(kafka, { partitions: 1 })
      const redrive = async (hooks: object, isCommandTopic = true) => {
        const writer = await openLog({ url: kafka.server.url, ...hooks }).writer({ app: scene.name, topic: scene.commands, isCommandTopic })
        await writer.publish([{ key: 'k', id: 'e', headers: {}, body: '{"key":"k","n":1}' }], '')
      }
      expect(await errorOf(redrive({ decode: unpack }))).toMatchObject({ code: 'message-invalid', details: { id: 'e' } })
      await redrive({ decode: unpack, encode: pack })
      await redrive({ encode: pack })
      await redrive({ encode: () => 'from an outbox' }, false)
      await expect
        .poll(() => kcat(kafka.server, ['-C', '-e', '-q', '-t', scene.commands]))
        .toBe('\0\0\0\0\x01\x01k\n{"key":"k","n":1}\nfrom an outbox\n')
    })
  })
})
