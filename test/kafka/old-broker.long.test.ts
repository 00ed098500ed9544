/** Tests Kafka 2.8 with ZooKeeper. `setups.long.test.ts` tests the same request versions on a current broker. */
import { execFile } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { expect, it } from 'vitest'
import { programPath } from '../../src/tools/dev-servers/binaries.ts'
import { KafkaProducer } from '../../src/tools/dev-servers/kafka-producer.ts'
import { classPath, quickStartJvmArgs } from '../../src/tools/dev-servers/maven.ts'
import { startServer } from '../../src/tools/dev-servers/server-process.ts'
import { afterTest } from '../support/apps.ts'
import { expectOnceInOrder, KafkaFixture, skipped, steps, waitUntilPublished } from './harness.ts'

it.skipIf(skipped)(`two brokers of Kafka 2.8 carry commands and events, and their own tool shows the lag${skipped}`, async () => {
  const java = programPath('java')
  const jvm = [...quickStartJvmArgs, '-cp', await classPath(['org.apache.kafka:kafka_2.13:2.8.2', 'org.slf4j:slf4j-simple:1.7.36'])]
  const start = async (main: string, readyLine: RegExp, settings: (data: string, port: number) => string[]) => {
    const server = await startServer({
      ...{ name: 'kafka', stopSignal: 'SIGTERM', readyLine, startTimeoutMs: 120_000 },
      command(directory, port) {
        writeFileSync(join(directory, 'settings'), settings(join(directory, 'data'), port).join('\n'))
        return { program: java, args: [...jvm, main, join(directory, 'settings')] }
      },
      url: (port) => `kafka://127.0.0.1:${port}`,
    })
    afterTest(() => server.kill().then(() => server.stop()))
    return server
  }
  const zookeeper = await start('org.apache.zookeeper.server.ZooKeeperServerMain', /binding to port/, (data, port) => [
    ...[`dataDir=${data}`, `clientPort=${port}`, 'clientPortAddress=127.0.0.1', 'admin.enableServer=false'],
  ])
  const startBroker = (id: number) =>
    start('kafka.Kafka', /KafkaServer id=\d\] started/, (data, port) => [
      ...[
        `broker.id=${id}`,
        `log.dirs=${data}`,
        `listeners=PLAINTEXT://127.0.0.1:${port}`,
        `zookeeper.connect=127.0.0.1:${zookeeper.port}`,
      ],
      ...['offsets.topic', 'transaction.state.log'].flatMap((name) => [`${name}.replication.factor=2`, `${name}.num.partitions=1`]),
    ])
  // The first broker becomes the controller.
  const [server, other] = [await startBroker(1), await startBroker(2)]
  const producer = await KafkaProducer.open(server.url)
  afterTest(() => producer.close())
  const scene = await KafkaFixture.open({ server, producer })
  for (const end of [500, 1_000]) {
    await scene.send(steps(end - 500, end))
    const app = await scene.start({ emits: true, log: { url: other.url, compression: 'zstd' } })
    await scene.waitForRows(end)
    await waitUntilPublished(app)
    const describe = ['--bootstrap-server', `127.0.0.1:${server.port}`, '--describe', '--group', `headrace-${scene.name}`]
    const table = async () => (await promisify(execFile)(java, [...jvm, 'kafka.admin.ConsumerGroupCommand', ...describe])).stdout
    await expect.poll(async () => (await table()).match(/commands +\d +(\d+) +\1 +0 /g)).toHaveLength(3)
    await app.stop()
  }
  expectOnceInOrder(await scene.applied(), 1_000)
  expectOnceInOrder(await scene.published(), 1_000)
})
