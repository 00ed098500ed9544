/** Runs nodes and Kafka brokers as real processes, and tests what happens when they are killed with SIGKILL or paused with SIGSTOP. */
import { readFileSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import { describe, expect, it } from 'vitest'
import { partitionOfValue } from '../../src/app/routing.ts'
import { describeTopics as partitionsOf, partitionsIn } from '../../src/components/log/kafka/topics.ts'
import { pause } from '../../src/std/async/backoff.ts'
import { logCrashPointNames } from '../../src/std/crash-point.ts'
import { createRandom } from '../../src/std/random.ts'
import { KafkaProducer } from '../../src/tools/dev-servers/kafka-producer.ts'
import { signalIfRunning } from '../../src/tools/dev-servers/signals.ts'
import { testSeed } from '../support/random-seed.ts'
import { type Server, serverMissing, startKafkaCluster } from '../support/dev-servers/servers.ts'
import { get, headrace, type Node, onlyDocument, startNode } from '../cli/headrace.ts'
import { groupForTest } from '../partitions/group.ts'
import { afterTest } from '../support/apps.ts'
import { nightly } from '../support/tiers.ts'
import { waitUntilPublished, expectOnceInOrder, KafkaFixture, skipped, type Step, steps, stepTable, useOwnKafka } from './harness.ts'

const app = fileURLToPath(new URL('app.mjs', import.meta.url))
const noPostgres = serverMissing('postgres')

async function node(scene: KafkaFixture, more: Readonly<Record<string, string>> = {}): Promise<Node> {
  const environment = { STEPS_APP: scene.name, STEPS_URL: scene.database ?? '', STEPS_TABLE: stepTable('sqlite'), ...more }
  const started = await startNode(app, scene.dataDir, ['--queue', scene.kafka.server.url], { environment, timeoutMs: 600_000 })
  afterTest(() => signal(started, 'SIGKILL'))
  return started
}

/** Sends a signal to all processes of a node. */
function signal({ child }: Node, name: NodeJS.Signals): void {
  if (child.exitCode !== null || child.signalCode !== null) return
  const children = readFileSync(`/proc/${child.pid}/task/${child.pid}/children`, 'utf8').split(' ').filter(Boolean)
  // A child exits by itself when its parent is killed.
  for (const pid of [child.pid, ...children]) signalIfRunning(Number(pid), name)
}

async function expectWhole(scene: KafkaFixture, count: number): Promise<void> {
  await scene.waitForRows(count)
  await expect
    .poll(() => scene.query(`select 1 from ${scene.database === null ? '' : 'headrace.'}headrace_event limit 1`), { timeout: 150_000 })
    .toEqual([])
  await expect.poll(async () => (await scene.published()).length).toBeGreaterThanOrEqual(count)
  expectOnceInOrder(await scene.applied(), count)
  expectOnceInOrder(await scene.published(), count)
}

describe.skipIf(skipped)(`a node that uses Kafka${skipped}`, () => {
  const kafka = useOwnKafka()

  const points = [...logCrashPointNames, 'commit.before-decision', 'commit.after-decision']
  const cases = points.map((point, index) => ({ point, home: noPostgres === null && index % 2 === 0 ? 'postgres' : 'sqlite' }))
  it.each(cases)('applies and publishes exactly once when its owner is killed at $point: home in $home', async ({ home, point }) => {
    const scene = await KafkaFixture.open(kafka, { home })
    await scene.send(steps(0, 8_000))
    const doomed = await node(scene, { HEADRACE_CRASH_POINT: `${point}:3` })
    await doomed.line(/SIGKILL/)
    signal(doomed, 'SIGKILL')
    await doomed.ended
    await node(scene)
    await expectWhole(scene, 8_000)
  })

  it('publishes the events of two partitions of the app to one topic, each exactly once although an owner is killed', async () => {
    const scene = await KafkaFixture.open(kafka)
    const environment = { EVENTS_QUEUE: kafka.server.url, EVENTS_TOPIC: scene.events }
    const group = await groupForTest({ layout: 'files', count: 2, environments: [environment] })
    const publishers = async (): Promise<number> => new Set((await scene.published()).map(({ key }) => partitionOfValue(key, 2))).size
    await group.write(async () => {
      await expect.poll(publishers).toBe(2)
      process.kill((await group.untilSpread())[0] as number, 'SIGKILL')
    })
    await group.expectConsistent()
    const acknowledged = [...group.callers.results.values()].sort((a, b) => a.n - b.n)
    await expect.poll(async () => (await scene.published()).length).toBeGreaterThanOrEqual(acknowledged.length)
    // The sort is stable, so it keeps the order of each key.
    const byKey = (events: readonly Step[]): Step[] => events.toSorted((a, b) => a.key.localeCompare(b.key))
    expect(byKey(await scene.published())).toEqual(byKey(acknowledged))
    expect(group.log()).not.toMatch(/fenced/i)
  })

  it('turns a message that crashes its process into a dead event or a dead letter, and applies the other messages', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 1 })
    const bad = (key: string) => ({ key, headers: { type: 'step' }, body: JSON.stringify({ key, n: 0 }) })
    await scene.send([...steps(0, 10), bad('exits in its check'), ...steps(10, 20), bad('exits'), ...steps(20, 30)])
    const { url } = await node(scene)
    await expect.poll(async () => JSON.stringify((await get(`${url}/admin/dead-letters`)).body)).toContain('"key":"exits"')
    await scene.waitForRows(30)
    expectOnceInOrder(await scene.applied(), 30)
    expect((await headrace(['dlq', 'ls', '--events', '--url', url])).stdout).toMatch(/handler-died/)
  })

  it.skipIf(noPostgres)(`that was paused causes no loss or duplicate when it resumes after a failover ${noPostgres ?? ''}`, async () => {
    const scene = await KafkaFixture.open(kafka, { home: 'postgres' })
    const nodes = [await node(scene, { HEADRACE_NODE_NAME: 'a' }), await node(scene, { HEADRACE_NODE_NAME: 'b' })]
    const times = 2
    for (let time = 0; time < times; time++) {
      const owner = async (): Promise<unknown> => (await scene.query<{ node: string }>('select node from headrace.headrace_home'))[0]?.node
      const before = await owner()
      const stopped = nodes[before === 'a' ? 0 : 1] as Node
      await scene.send(steps(time * 20_000, time * 20_000 + 10_000))
      await scene.waitForRows(time * 20_000 + 1_000)
      signal(stopped, 'SIGSTOP')
      await expect.poll(owner).not.toBe(before)
      await scene.send(steps(time * 20_000 + 10_000, time * 20_000 + 20_000))
      await scene.waitForRows(time * 20_000 + 11_000)
      signal(stopped, 'SIGCONT')
      await expect.poll(async () => (await fetch(`${stopped.url}/readyz`)).status).toBe(200)
    }
    await expectWhole(scene, times * 20_000)
  })

  it('applies and publishes each command of a large backlog exactly once, while the broker and the node are killed', {
    timeout: 600_000,
  }, async () => {
    const count = 30_000
    const scene = await KafkaFixture.open(kafka, { partitions: 8 })
    // The messages have no id header, so only their partition and offset distinguish them.
    await scene.send(steps(0, count, 101).map((each) => ({ ...each, headers: { type: 'step' } })))
    let running = await node(scene)
    const random = createRandom(testSeed)
    for (const share of [0.1, ...nightly([0.5])]) {
      await scene.waitForRows(count * share)
      await kafka.server.kill()
      await pause(random.int(100))
      signal(running, 'SIGKILL')
      await running.ended
      expect(await scene.count()).toBeLessThan(count)
      ;[running] = await Promise.all([node(scene), kafka.server.restart()])
    }
    await expectWhole(scene, count)
  })
})

describe.skipIf(skipped)(`three brokers${skipped}`, () => {
  it('lose and duplicate nothing when one broker is killed and another broker is paused', { timeout: 400_000 }, async () => {
    const servers = (await startKafkaCluster(3)) as [Server, Server, Server]
    for (const server of servers) afterTest(() => server.kill().then(() => server.stop()))
    const url = `kafka://${servers.map(({ port }) => `127.0.0.1:${port}`).join()}`
    const producer = await KafkaProducer.open(url)
    afterTest(() => producer.close())
    const scene = await KafkaFixture.open({ server: servers[2], producer }, { partitions: 6 })
    const leaders = partitionsIn(await partitionsOf(producer.session, [scene.events]), scene.events).map(({ leader }) => leader?.port)
    expect(new Set(leaders).size).toBe(3)
    const started = await scene.start({ emits: true, log: { url, timeoutMs: 3_000 }, batchCommandsMax: 32 })

    await scene.send(steps(0, 6_000, 50))
    await scene.waitForRows(500)
    await servers[0].kill()
    await scene.send(steps(6_000, 8_000, 50))
    await scene.waitForRows(8_000)
    await waitUntilPublished(started)

    await servers[0].restart()
    await scene.send(steps(8_000, 14_000, 50))
    await scene.waitForRows(8_500)
    servers[1].pause()
    await pause(6_000)
    servers[1].resume()
    await expectWhole(scene, 14_000)
  })
})

describe.skipIf(skipped)(`the flash sale demo${skipped}`, () => {
  it('passes its checks when its orders arrive through Kafka and processes are killed', async () => {
    const flags = '--queue kafka --orders 1500 --buyers 100 --kill 1 --kill-queue 1 --once --json'
    const ended = await headrace(['demo', 'flash-sale', ...flags.split(' ')], { timeoutMs: 180_000 })
    expect(onlyDocument(ended)).toMatchObject({ ok: true, kills: 1, queueKills: 1 })
  })
})
