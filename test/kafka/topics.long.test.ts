/** Tests Kafka command topics that gain partitions, lose messages, or are deleted and recreated. */
import { cpSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { leaderOf, describeTopics as partitionsOf, partitionsIn, refuseCompacted } from '../../src/components/log/kafka/topics.ts'
import { pause } from '../../src/std/async/backoff.ts'
import { collectEvents, nextEvent, sendCommand } from '../support/apps.ts'
import { expectOnceInOrder, kcat, logHealthMetrics, KafkaFixture, type Settings, skipped, steps, useOwnKafka } from './harness.ts'

describe.skipIf(skipped)(`a command topic${skipped}`, () => {
  const kafka = useOwnKafka(async () => ({ settings: { 'log.cleaner.backoff.ms': 200 } }))

  async function deleteBefore(topic: string, offset: number, index = 0): Promise<void> {
    const { session } = kafka.producer
    const partition = partitionsIn(await partitionsOf(session, [topic]), topic)[index]
    const topics = [{ name: topic, partitions: [{ partitionIndex: index, offset: BigInt(offset) }] }]
    await session.call(leaderOf(partition as never), ({ client, connection }) =>
      client.deleteRecordsV2.api.async(connection, topics, 10_000),
    )
  }

  const grow = (name: string, count: number) =>
    kafka.producer.session.callAny(({ client, connection }) =>
      client.createPartitionsV3.api.async(connection, [{ name, count, assignments: null as never }], 10_000, false),
    )

  const nextGap = async (): Promise<{ readonly message: string; readonly passGap: string }> => {
    const { message, details } = await nextEvent('headrace:notice', (notice) => notice.details?.['code'] === 'log-gap')
    return { message, passGap: details?.['passGap'] as string }
  }

  /**
   * Starts the app, waits until it stops reading because messages are missing from the topic, and stops the app.
   * Returns the notice about this gap.
   */
  async function gapAtStart(scene: KafkaFixture, settings: Settings = {}): ReturnType<typeof nextGap> {
    const [gap, app] = await Promise.all([nextGap(), scene.start(settings)])
    await sendCommand(app, 'step', { key: 'over http', n: -1 }, { id: 'over-http' }).outcome
    await expect.poll(async () => (await logHealthMetrics(app))?.troubleMs).toBeGreaterThan(300)
    await app.stop()
    return gap
  }

  async function readUpTo(scene: KafkaFixture, count: number): Promise<void> {
    const app = await scene.start()
    await scene.waitForRows(count)
    await app.stop()
  }

  const numbers = async (scene: KafkaFixture): Promise<number[]> => (await scene.applied()).flatMap(({ n }) => (n < 0 ? [] : [n]))
  const to = (partition: number, from: number, end: number) => steps(from, end).map((each) => ({ ...each, partition }))

  it('is read from its earliest remaining offset at the first start', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 1 })
    await scene.send(steps(0, 5))
    await deleteBefore(scene.commands, 3)
    await readUpTo(scene, 2)
    expect(await numbers(scene)).toEqual([3, 4])
  })

  it('is also read from partitions that are added later', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 1 })
    await scene.start()
    await scene.send(steps(0, 10))
    await scene.waitForRows(10)
    await grow(scene.commands, 3)
    await scene.send([...to(1, 10, 11), ...to(2, 11, 12)])
    await scene.waitForRows(12)
    expectOnceInOrder(await scene.applied(), 12)
  })

  it('may delete messages that have already been read', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 1 })
    await scene.send(steps(0, 5))
    await readUpTo(scene, 5)
    await deleteBefore(scene.commands, 5)
    await scene.send(steps(5, 7))
    await readUpTo(scene, 7)
  })

  it('that has lost unread commands stops the reader and reports the offsets, until an operator skips that gap', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 1 })
    await scene.send(steps(0, 3))
    await readUpTo(scene, 3)
    await scene.send(steps(3, 10))
    await deleteBefore(scene.commands, 8)
    const { message, passGap } = await gapAtStart(scene)
    expect(message).toBe(
      `Reading from Kafka has stopped. Offsets 3 to 7 of ${scene.commands}/0 were deleted before they were read. To continue without the missing messages, start with passGap=${passGap} in the url.`,
    )
    expect((await gapAtStart(scene, { log: { passGap: 'another' } })).passGap).toBe(passGap)
    expect(await numbers(scene)).toEqual([0, 1, 2])

    const notices = collectEvents('headrace:notice')
    const log = { url: `${kafka.server.url}?passGap=${passGap}` }
    const app = await scene.start({ log })
    await expect.poll(() => numbers(scene)).toEqual([0, 1, 2, 8, 9])
    expect(notices).toMatchObject([{ level: 'error', message: expect.stringMatching(/^Offsets 3 to 7 .* because passGap allows it/) }])
    await app.stop()

    await scene.send(steps(10, 12))
    await deleteBefore(scene.commands, 11)
    expect((await gapAtStart(scene, { log })).message).toContain('Offsets 10 to 10 ')
  })

  it('that was compacted for a while reports the removed commands, and one passGap skips them all', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 1 })
    const configure = (settings: Record<string, string>) => {
      const configs = Object.entries(settings).map(([name, value]) => ({ name, value, configOperation: 0 }))
      const resources = [{ resourceType: 2, resourceName: scene.commands, configs }]
      return kafka.producer.session.callAny(({ client, connection }) =>
        client.incrementalAlterConfigsV1.api.async(connection, resources as never, false),
      )
    }
    const send = (from: number, keys: string) =>
      scene.send(steps(from, from + keys.length).map((each, at) => ({ ...each, key: keys.charAt(at) })))
    await send(0, 'x')
    await readUpTo(scene, 1)
    await configure({ 'cleanup.policy': 'compact', 'segment.ms': '100', 'min.cleanable.dirty.ratio': '0' })
    await send(1, 'baacada')
    // Kafka compacts only closed segments, and closes a segment when a later message arrives.
    await pause(1_000)
    await send(8, 'z')
    await expect.poll(() => kcat(kafka.server, ['-C', '-e', '-q', '-t', scene.commands, '-f', '%k'])).toBe('xbcdaz')
    await configure({ 'cleanup.policy': 'delete' })
    await expect.poll(() => refuseCompacted(kafka.producer.session, [scene.commands])).toEqual([])

    const { message, passGap } = await gapAtStart(scene)
    expect(message).toContain(`Offsets 2 to 3 of ${scene.commands}/0 were removed by compaction before they were read`)
    expect(await numbers(scene)).toEqual([0, 1])
    const notices = collectEvents('headrace:notice')
    await scene.start({ log: { passGap: `another, ${passGap}` } })
    await expect.poll(() => numbers(scene)).toEqual([0, 1, 4, 6, 7, 8])
    expect(notices.map((each) => each.message.slice(0, 14))).toEqual(['Offsets 2 to 3', 'Offsets 5 to 5'])
  })

  it('accepts the passGap value from the first error, even if other partitions were read since then', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 2 })
    await scene.send([...to(0, 0, 1), ...to(1, 1, 2)])
    await readUpTo(scene, 2)
    await scene.send(to(0, 2, 4))
    await deleteBefore(scene.commands, 2)
    const { passGap } = await gapAtStart(scene)
    await scene.send(to(1, 4, 5))
    await gapAtStart(scene)
    await scene.start({ log: { passGap } })
    await expect.poll(async () => (await numbers(scene)).sort(), { timeout: 15_000 }).toEqual([0, 1, 3, 4])
  })

  it('reports a gap in a partition that was empty, and in a partition that was added while no node was running', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 1 })
    const app = await scene.start()
    await expect.poll(async () => (await logHealthMetrics(app))?.behind).toBe(0)
    await app.stop()
    await grow(scene.commands, 2)
    await scene.send([...to(0, 0, 2), ...to(1, 2, 5)])
    await Promise.all([deleteBefore(scene.commands, 1, 0), deleteBefore(scene.commands, 2, 1)])
    const { message, passGap } = await gapAtStart(scene)
    expect(message).toMatch(/Offsets 0 to 0 of \S+\/0 .* Offsets 0 to 1 of \S+\/1 /)
    await scene.start({ log: { passGap } })
    await expect.poll(async () => (await numbers(scene)).sort()).toEqual([1, 4])
  })

  it('that is recreated stops the reader, and is read from the beginning once the gap is skipped', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 2 })
    const app = await scene.start()
    await scene.send([...to(0, 0, 3), ...to(1, 3, 4)])
    await scene.waitForRows(4)
    const gap = nextGap()
    await kafka.producer.session.callAny(({ client, connection }) =>
      client.deleteTopicsV6.api.async(connection, [{ name: scene.commands }], 10_000),
    )
    await kafka.producer.makeTopic(scene.commands, 1)
    await scene.send(to(0, 4, 10))
    const { message, passGap } = await gap
    expect(message).toMatch(/was recreated. Any messages of the old topic in \S+\/0 from offset 3, \S+\/1 from offset 1 to its end/)
    await pause(500)
    await app.stop()
    expect(await scene.count()).toBe(4)
    const passing = await scene.start({ log: { passGap } })
    await scene.waitForRows(10)
    await passing.stop()
    await grow(scene.commands, 2)
    await scene.send(to(1, 10, 11))
    await readUpTo(scene, 11)
    expectOnceInOrder(await scene.applied(), 11)
  })

  it('that has lost its newest messages stops the reader, even if it has grown past the stored offset again', async () => {
    const scenes = [await KafkaFixture.open(kafka, { partitions: 1 }), await KafkaFixture.open(kafka, { partitions: 1 })] as const
    const folderOf = ({ commands }: KafkaFixture): string => join(kafka.server.directory, 'data', `${commands}-0`)
    const withoutIds = (from: number, end: number) => steps(from, end).map((each) => ({ ...each, headers: { type: 'step' } }))
    for (const scene of scenes) {
      await scene.send(withoutIds(0, 3))
      cpSync(folderOf(scene), join(scene.dataDir, 'older'), { recursive: true })
      await scene.send(withoutIds(3, 6))
      await readUpTo(scene, 6)
    }
    await kafka.server.kill()
    for (const scene of scenes) {
      rmSync(folderOf(scene), { recursive: true })
      cpSync(join(scene.dataDir, 'older'), folderOf(scene), { recursive: true })
    }
    await kafka.server.restart()
    for (const [index, scene] of scenes.entries()) {
      const count = index === 0 ? 7 : 12
      await scene.send(withoutIds(6, count))
      const { message, passGap } = await gapAtStart(scene)
      expect(message).toContain('was read up to offset 6, but has lost its messages from offset 3 on')
      await scene.start({ log: { passGap } })
      await expect.poll(() => numbers(scene)).toEqual([...Array(count).keys()])
    }
  })
})
