/**
 * Starts a dedicated Kafka cluster for a test, in temporary folders. The cluster has one or more brokers, and each
 * broker is also a controller.
 */
import { execFile } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { delimiter, join } from 'node:path'
import { promisify } from 'node:util'
import { freePort } from '../../std/net/free-port.ts'
import { programPath } from './binaries.ts'
import { classPath, javaMissing, quickStartJvmArgs } from './maven.ts'
import { type Server, startServer } from './server-process.ts'

/** Do not upgrade to Kafka 4.3 or 4.4: in those versions, a broker restart may leave a transaction hanging (KAFKA-20734). */
export const kafkaArtifacts: readonly string[] = [
  'org.apache.kafka:kafka_2.13:4.2.2',
  'org.apache.logging.log4j:log4j-core:2.25.5',
  'org.apache.logging.log4j:log4j-slf4j-impl:2.25.5',
]

const clusterId = 'aGVhZHJhY2UtdGVzdHMtMQ'

const log4jConfig = `appender.out.type=Console
appender.out.name=out
rootLogger.level=WARN
rootLogger.appenderRef.out.ref=out
logger.start.name=kafka.server.KafkaRaftServer
logger.start.level=INFO
`

export interface KafkaListener {
  readonly protocol: 'PLAINTEXT' | 'SSL' | 'SASL_PLAINTEXT' | 'SASL_SSL'
  readonly port: number
  /** The port that the broker advertises to clients, such as the port of a proxy. */
  readonly advertised?: number | undefined
}

export interface KafkaServerOptions {
  /** Additional listeners of the broker, keyed by listener name. */
  readonly listeners?: Readonly<Record<string, KafkaListener>> | undefined
  readonly settings?: Readonly<Record<string, string | number | boolean>> | undefined
  /** Additional arguments for the Kafka tool that formats the broker's data folder, such as `--add-scram`. */
  readonly formatArgs?: readonly string[] | undefined
  /** A folder with further Java classes for the broker. */
  readonly plugins?: string | undefined
  /** If true, the broker starts more slowly but runs at full speed. Use this for benchmarks. */
  readonly isFast?: boolean | undefined
}

/** Returns a description of the missing prerequisites, or null if Kafka can run on this machine. */
export const kafkaMissing = (): string | null => javaMissing(kafkaArtifacts)

export async function startKafka(options: KafkaServerOptions = {}): Promise<Server> {
  return startBroker(1, [await freePort()], options)
}

export async function startBroker(id: number, controllers: readonly number[], options: KafkaServerOptions): Promise<Server> {
  const java = programPath('java')
  const jars = ['-cp', [await classPath(kafkaArtifacts), options.plugins ?? []].flat().join(delimiter)]
  const configure = (directory: string, port: number): string => {
    const settings = Object.entries({
      ...brokerSettings(id, port, controllers, options),
      'log.dirs': join(directory, 'data'),
      ...options.settings,
    })
    writeFileSync(join(directory, 'log4j2.properties'), log4jConfig)
    writeFileSync(join(directory, 'server.properties'), settings.map(([name, value]) => `${name}=${value}\n`).join(''))
    return join(directory, 'server.properties')
  }
  return startServer({
    name: 'kafka',
    stopSignal: 'SIGTERM',
    readyLine: /Kafka Server started/,
    startTimeoutMs: 120_000,
    async prepare(directory) {
      const format = ['format', '--cluster-id', clusterId, '--config', configure(directory, 1), ...(options.formatArgs ?? [])]
      await promisify(execFile)(java, [...quickStartJvmArgs, ...jars, 'kafka.tools.StorageTool', ...format])
    },
    command: (directory, port) => ({
      program: java,
      args: [
        ...(options.isFast === true ? [] : quickStartJvmArgs),
        ...['-Xmx512m', `-Dlog4j2.configurationFile=${join(directory, 'log4j2.properties')}`],
        ...[...jars, 'kafka.Kafka', configure(directory, port)],
      ],
    }),
    url: (port) => `kafka://127.0.0.1:${port}`,
  })
}

function brokerSettings(id: number, port: number, controllers: readonly number[], { listeners = {} }: KafkaServerOptions): object {
  const clientListeners: [string, KafkaListener][] = [['PLAINTEXT', { protocol: 'PLAINTEXT', port }], ...Object.entries(listeners)]
  const all: typeof clientListeners = [...clientListeners, ['CONTROLLER', { protocol: 'PLAINTEXT', port: controllers[id - 1] as number }]]
  const replicas = controllers.length
  const majority = Math.floor(replicas / 2) + 1
  return {
    'process.roles': 'broker,controller',
    'node.id': id,
    'controller.quorum.voters': controllers.map((each, index) => `${index + 1}@127.0.0.1:${each}`).join(),
    'controller.listener.names': 'CONTROLLER',
    'inter.broker.listener.name': 'PLAINTEXT',
    'listeners': all.map(([name, each]) => `${name}://127.0.0.1:${each.port}`).join(),
    'advertised.listeners': clientListeners.map(([name, each]) => `${name}://127.0.0.1:${each.advertised ?? each.port}`).join(),
    'listener.security.protocol.map': all.map(([name, { protocol }]) => `${name}:${protocol}`).join(),
    'auto.create.topics.enable': false,
    'default.replication.factor': replicas,
    'min.insync.replicas': majority,
    'offsets.topic.replication.factor': replicas,
    'offsets.topic.num.partitions': 1,
    'transaction.state.log.replication.factor': replicas,
    'transaction.state.log.min.isr': majority,
    'transaction.state.log.num.partitions': replicas,
    'transaction.abort.timed.out.transaction.cleanup.interval.ms': 1_000,
    'group.initial.rebalance.delay.ms': 0,
    'log.cleaner.dedupe.buffer.size': 8 * 1024 ** 2,
    // A killed broker can rejoin the cluster only after its session has expired, which takes 9 seconds by default.
    'broker.heartbeat.interval.ms': 500,
    'broker.session.timeout.ms': 3_000,
  }
}
