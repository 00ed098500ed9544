/** Tests brokers as others set them up: with mistakes, with policies and quotas, and with older request versions. */
import { execFile } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { afterAll, beforeAll, describe, expect, it, vi } from 'vitest'
import { programPath } from '../../src/tools/dev-servers/binaries.ts'
import { kafkaArtifacts } from '../../src/tools/dev-servers/kafka.ts'
import { classPath, quickStartJvmArgs } from '../../src/tools/dev-servers/maven.ts'
import { freePort } from '../support/dev-servers/servers.ts'
import { collectEvents, errorOf } from '../support/apps.ts'
import { expectOnceInOrder, KafkaFixture, openLog, skipped, steps, useOwnKafka, waitUntilPublished } from './harness.ts'
import { startVersionProxy } from './version-proxy.ts'

const olderVersions = {
  'Redpanda': { Produce: 7, Fetch: 11, Metadata: 7, ListOffsets: 4, FindCoordinator: 3, InitProducerId: 3, CreateTopics: 5 },
  'Kafka 2.8': { Fetch: 12, Metadata: 11, ListOffsets: 6, FindCoordinator: 3 },
  'Event Hubs': { Produce: 7, Fetch: 6, Metadata: 5 },
  'the oldest supported broker': {
    ...{ Produce: 3, Fetch: 4, Metadata: 4, ListOffsets: 2, FindCoordinator: 1, InitProducerId: 0, CreateTopics: 2 },
    ...{ AddPartitionsToTxn: 0, EndTxn: 0, DescribeConfigs: 1, OffsetCommit: 3, OffsetFetch: 3 },
  },
}

describe.skipIf(skipped)(`a broker${skipped}`, () => {
  let proxy: Awaited<ReturnType<typeof startVersionProxy>>
  let misadvertised = 0
  let plugins = ''
  const kafka = useOwnKafka(async () => {
    plugins = mkdtempSync(join(tmpdir(), 'headrace-kafka-'))
    const compile = ['-cp', await classPath(kafkaArtifacts), 'com.sun.tools.javac.Main', '-proc:none', '-d', plugins]
    await promisify(execFile)(programPath('java'), [...quickStartJvmArgs, ...compile, join(import.meta.dirname, 'SegmentPolicy.java')])
    const port = await freePort()
    proxy = await startVersionProxy(port)
    misadvertised = await freePort()
    return {
      plugins,
      listeners: {
        OLD: { protocol: 'PLAINTEXT', port, advertised: proxy.port },
        WRONG: { protocol: 'PLAINTEXT', port: misadvertised, advertised: await freePort() },
      },
      settings: {
        'create.topic.policy.class.name': 'SegmentPolicy',
        'transaction.state.log.replication.factor': 3,
        'quota.window.num': 2,
      },
    }
  })
  afterAll(() => {
    proxy?.close()
    rmSync(plugins, { recursive: true, force: true })
  })

  it('with wrong advertised.listeners fails the first start, and the error names the setting', async () => {
    const scene = await KafkaFixture.open(kafka)
    const { message } = await errorOf(scene.start({ log: { url: `kafka://127.0.0.1:${misadvertised}` } }))
    expect(message).toMatch(/ECONNREFUSED.* set its advertised.listeners/)
  })

  it('that is alone and has the default replication for transactions is told which settings to change', async () => {
    const scene = await KafkaFixture.open(kafka)
    const log = openLog({ url: kafka.server.url, timeoutMs: 1_000 })
    await expect
      .poll(async () => (await errorOf(log.writer({ app: scene.name, topic: scene.events }))).message)
      .toMatch(/the cluster has 1.* transaction.state.log.replication.factor=1 and transaction.state.log.min.isr=1/)
  })

  it('that refuses a topic has its own explanation passed on', async () => {
    const scene = await KafkaFixture.open(kafka)
    const { message } = await errorOf(openLog({ url: kafka.server.url }).writer({ app: 'forbidden', topic: scene.events }))
    expect(message).toMatch(/POLICY_VIOLATION\). Ask the platform team. You can also create the topic yourself/)
    expect(message).toContain('--partitions 1 --config cleanup.policy=compact --config segment.bytes=52428800')
  })

  it('that is too old is refused, and the error names the versions', async () => {
    const scene = await KafkaFixture.open(kafka)
    proxy.newest = { Metadata: 3 }
    const { message } = await errorOf(scene.start({ log: { url: `kafka://127.0.0.1:${proxy.port}` } }))
    expect(message).toBe('Kafka offers versions 0 to 3 of the request Metadata, but Headrace needs a version from 4 to 12.')
  })

  describe('with transactions', () => {
    beforeAll(() => kafka.producer.makeTopic('__transaction_state', 1, { 'cleanup.policy': 'compact' }))

    it.each(Object.entries(olderVersions))('and the request versions of %s works, also across an upgrade', async (_, older) => {
      const scene = await KafkaFixture.open(kafka, { partitions: 1 })
      const second = `${scene.name}.second`
      await kafka.producer.makeTopic(second, 1)
      const log = { url: `kafka://127.0.0.1:${proxy.port}`, topics: [scene.commands, second] }
      for (const [round, newest] of [older, {}, older].entries()) {
        proxy.newest = newest
        // Without an id header, a message gets its id from its offset, which is the same in both topics.
        const messages = steps(2 * round, 2 * round + 2).map((each) => ({ ...each, headers: { type: 'step' } }))
        await Promise.all([scene.send(messages.slice(0, 1)), kafka.producer.send(second, messages.slice(1))])
        const app = await scene.start({ emits: true, log })
        await scene.waitForRows(2 * round + 2)
        await waitUntilPublished(app)
        await app.stop()
      }
      expectOnceInOrder(await scene.applied(), 6)
      await expect.poll(async () => (await scene.published()).length).toBe(6)
    })

    async function setQuota(clientId: string, key: string, value: number): Promise<void> {
      const entries = [{ entities: [{ entityType: 'client-id', entityName: clientId }], ops: [{ key, value, remove: false }] }]
      await kafka.producer.session.callAny(({ client, connection }) =>
        client.alterClientQuotasV1.api.async(connection, entries as never, false),
      )
      // The controller confirms the quota before the broker has learned of it.
      const components = [{ entityType: 'client-id', matchType: 0, match: clientId }]
      const described = () =>
        kafka.producer.session.callAny(({ client, connection }) =>
          client.describeClientQuotasV0.api.async(connection, components as never, false),
        )
      await expect.poll(async () => (await described()).entries).toHaveLength(1)
    }

    it('and a producer quota gets all events, although its throttle time is longer than the timeout', async () => {
      const scene = await KafkaFixture.open(kafka, { partitions: 1 })
      await setQuota(`headrace-${scene.name}`, 'producer_byte_rate', 20_000)
      const notices = collectEvents('headrace:notice')
      const writer = await openLog({ url: kafka.server.url, timeoutMs: 5_000 }).writer({ app: scene.name, topic: scene.events })
      const eventOf = (n: number) => ({
        key: 'k',
        id: `e${n}`,
        headers: {},
        body: JSON.stringify({ key: 'k', n, pad: 'x'.repeat(150_000) }),
      })
      expect(writer.pageBytesMax).toBeUndefined()
      await writer.publish([eventOf(0)], '')
      expect(writer.pageBytesMax).toBe(450 * 1024)
      await writer.publish([eventOf(1)], '')
      expectOnceInOrder(await scene.published('read_uncommitted'), 2)
      expect(notices).toMatchObject([{ message: expect.stringContaining(`throttles the client 'headrace-${scene.name}'`) }])
    })

    it('and a consumer quota that is too small for one batch is reported, and delivers the other partitions', async () => {
      const scene = await KafkaFixture.open(kafka, { partitions: 2 })
      await setQuota(scene.name, 'consumer_byte_rate', 50_000)
      // The broker averages the rate over a window of varying length, so the batch must exceed the quota by far.
      await scene.send([250_000, 1].map((bytes, partition) => ({ key: '', body: 'x'.repeat(bytes), partition })))
      const log = openLog({ url: kafka.server.url, clientId: scene.name, timeoutMs: 1_000 })
      const reader = await vi.waitFor(() => log.reader({ app: scene.name, positions: new Map() }), 60_000)
      const seen = { sizes: [] as unknown[], isReported: false }
      await expect
        .poll(async () => {
          for (const { message } of await reader.read()) if (message !== null) seen.sizes.push(message.body?.length)
          if (reader.trouble?.message.includes('consumer_byte_rate')) seen.isReported = true
          return seen
        })
        .toEqual({ sizes: [1], isReported: true })
    })

    it('and a consumer quota delivers all commands without an error', async () => {
      const scene = await KafkaFixture.open(kafka, { partitions: 1 })
      await setQuota(scene.name, 'consumer_byte_rate', 50_000)
      for (let n = 0; n < 4; n++) await scene.send([{ key: '', body: 'x'.repeat(30_000) }])
      const notices = collectEvents('headrace:notice')
      const reader = await openLog({ url: kafka.server.url, clientId: scene.name }).reader({ app: scene.name, positions: new Map() })
      for (let count = 0; count < 4;) {
        count += (await reader.read()).filter(({ message }) => message !== null).length
        expect(reader.trouble).toBe(null)
      }
      expect(notices).toMatchObject([{ message: expect.stringContaining('has reached a quota') }])
    })
  })
})
