/**
 * Starts a private RocketMQ for a test. The broker and its proxy run in one process, which the test can kill and pause.
 * The name server runs in a second process.
 *
 * The proxy and the replication port cannot be configured to listen only on the loopback address. The proxy therefore
 * requires a secret, which is generated for each name server.
 */
import { randomBytes } from 'node:crypto'
import { writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import { join } from 'node:path'
import { pause } from '../../../src/std/async/backoff.ts'
import { freePort, reservePort } from '../../../src/std/net/free-port.ts'
import { programPath } from '../../../src/tools/dev-servers/binaries.ts'
import { classPath, javaMissing, quickStartJvmArgs } from '../../../src/tools/dev-servers/maven.ts'
import { type Server, startServer } from '../../../src/tools/dev-servers/server-process.ts'

export const rocketmqArtifacts: readonly string[] = [
  'org.apache.rocketmq:rocketmq-proxy:5.5.1',
  'org.apache.rocketmq:rocketmq-namesrv:5.5.1',
]

const startTimeoutMs = 120_000
const stopTimeoutMs = 120_000
const adminMsMax = 30_000
const expireMsMax = 180_000
const proxyReady = /rocketmq-proxy startup successfully/
const accessKey = 'key-of-tests'
/** The request codes of RocketMQ's native protocol. */
const requestCodes = {
  updateTopic: 17,
  updateSettings: 25,
  route: 105,
  updateGroup: 200,
  topicStatus: 202,
  resetOffset: 222,
  deleteExpired: 329,
}

export interface RocketmqServer extends Server {
  /** The port of the name server, and the secret that the connection URL contains. */
  readonly cluster: { readonly port: number; readonly secret: string }
  /** Creates a topic, because RocketMQ clients cannot create topics or consumer groups. Default: a FIFO topic with 4 queues. */
  makeTopic(name: string, options?: { readonly type?: 'FIFO' | 'NORMAL' | undefined; readonly queues?: number | undefined }): Promise<void>
  /** Creates a consumer group. Default: ordered delivery, with a million retries. */
  makeGroup(name: string, options?: { readonly isOrdered?: boolean | undefined; readonly retries?: number | undefined }): Promise<void>
  /** Sets the offset of a consumer group in the first queue of a topic. */
  moveGroup(group: string, topic: string, offset: number): Promise<void>
  /** Deletes all files of the commit log except the newest, and waits until a queue of `topic` has lost messages. */
  expire(topic: string): Promise<void>
}

export interface RocketmqServerOptions {
  /** The paths of the PEM files for TLS. The proxy accepts both TLS and plain text on the same port. */
  readonly tls?: { readonly certificate: string; readonly key: string } | undefined
  /** An existing broker. If set, the new broker registers with the same name server, under the address 127.0.0.2. */
  readonly clusterPeer?: RocketmqServer | undefined
  /** Further settings for `broker.conf`. */
  readonly settings?: object | undefined
}

/** Returns null if RocketMQ can run on this machine, and otherwise a description of the missing requirement. */
export const rocketmqMissing = (): string | null => javaMissing(rocketmqArtifacts)

export async function startRocketmq({ tls, clusterPeer, settings }: RocketmqServerOptions = {}): Promise<RocketmqServer> {
  const jars = await classPath(rocketmqArtifacts)
  const nameServer = clusterPeer === undefined ? await startNameServer(jars) : null
  const cluster = clusterPeer?.cluster ?? { port: nameServer?.port ?? 0, secret: randomBytes(12).toString('hex') }
  const host = clusterPeer === undefined ? '127.0.0.1' : '127.0.0.2'
  let ports: Ports
  let broker: Server
  try {
    broker = await startServer({
      name: 'rocketmq',
      stopSignal: 'SIGTERM',
      readyLine: proxyReady,
      startTimeoutMs,
      stopTimeoutMs,
      async prepare() {
        ports = { broker: await freeBrokerPort(), replicas: await freePort(), remoting: await freePort() }
      },
      command(directory, port) {
        writeSettings(join(directory, 'broker.conf'), { ...brokerSettings(directory, host, ports, cluster.secret), ...settings })
        writeFileSync(join(directory, 'proxy.json'), JSON.stringify(proxySettings(port, ports.remoting, tls)))
        const args = ['-pm', 'local', '-n', `127.0.0.1:${cluster.port}`, '-bc', 'broker.conf', '-pc', 'proxy.json']
        return javaCommand(jars, directory, 'proxy', ['-Xmx768m', 'org.apache.rocketmq.proxy.ProxyStartup', ...args])
      },
      url: (port) => `rocketmq://${accessKey}:${cluster.secret}@127.0.0.1:${port}`,
    })
  } catch (error) {
    await nameServer?.stop()
    throw error
  }
  /**
   * Waits until the name server lists the topic for this broker. A broker that starts quickly can fail to reach its
   * name server. It registers again only after 10 seconds, or when its permission is set, so this function sets the
   * permission.
   */
  const register = async (topic: string): Promise<void> => {
    for (const deadline = performance.now() + adminMsMax; performance.now() < deadline; await pause(50)) {
      const route = await sendAdminRequest('127.0.0.1', cluster.port, requestCodes.route, { topic }).catch(() => '')
      if (route.includes(`"${host}:${ports.broker}"`)) return
      await sendAdminRequest(host, ports.broker, requestCodes.updateSettings, {}, 'brokerPermission=6')
    }
    throw new Error(`The RocketMQ name server still does not list '${topic}' after ${adminMsMax} ms`)
  }
  const stopBroker = broker.stop.bind(broker)
  return Object.assign(broker, {
    cluster,
    async makeTopic(topic: string, { type = 'FIFO', queues = 4 } = {}) {
      const defaultFields = { defaultTopic: 'TBW102', perm: '6', topicFilterType: 'SINGLE_TAG', order: 'false' }
      const topicFields = { topic, readQueueNums: `${queues}`, writeQueueNums: `${queues}`, attributes: `+message.type=${type}` }
      await sendAdminRequest(host, ports.broker, requestCodes.updateTopic, { ...defaultFields, ...topicFields })
      await register(topic)
    },
    async makeGroup(groupName: string, { isOrdered = true, retries = 1_000_000 } = {}) {
      const group = { groupName, consumeMessageOrderly: isOrdered, retryMaxTimes: retries }
      await sendAdminRequest(host, ports.broker, requestCodes.updateGroup, {}, JSON.stringify(group))
    },
    async moveGroup(group: string, topic: string, offset: number) {
      const fields = { group, topic, queueId: '0', offset: `${offset}`, timestamp: '0', isForce: 'true' }
      await sendAdminRequest(host, ports.broker, requestCodes.resetOffset, fields)
    },
    async expire(topic: string) {
      await sendAdminRequest(host, ports.broker, requestCodes.updateSettings, {}, 'fileReservedTime=0')
      await sendAdminRequest(host, ports.broker, requestCodes.deleteExpired, {})
      for (const deadline = performance.now() + expireMsMax; performance.now() < deadline; await pause(500))
        if (/"minOffset":[1-9]/.test(await sendAdminRequest(host, ports.broker, requestCodes.topicStatus, { topic }))) return
      throw new Error(`RocketMQ has deleted no message of '${topic}' after ${expireMsMax} ms`)
    },
    // Kill the processes, because a graceful shutdown takes seconds and the data is deleted anyway.
    async stop() {
      await Promise.all([broker.kill(), nameServer?.kill()])
      await Promise.all([stopBroker(), nameServer?.stop()])
    },
  })
}

/** Starts a RocketMQ proxy in a separate process. The proxy serves all brokers that are registered with the name server. */
export async function startRocketmqProxy({ cluster }: RocketmqServer): Promise<Server> {
  const [jars, remotingPort] = [await classPath(rocketmqArtifacts), await freePort()]
  return startServer({
    name: 'rocketmq-proxy',
    stopSignal: 'SIGTERM',
    readyLine: proxyReady,
    startTimeoutMs,
    command(directory, port) {
      writeFileSync(join(directory, 'proxy.json'), JSON.stringify(proxySettings(port, remotingPort, undefined)))
      const args = ['-pm', 'cluster', '-n', `127.0.0.1:${cluster.port}`, '-pc', 'proxy.json']
      return javaCommand(jars, directory, 'proxy', ['-Xmx256m', 'org.apache.rocketmq.proxy.ProxyStartup', ...args])
    },
    url: (port) => `rocketmq://${accessKey}:${cluster.secret}@127.0.0.1:${port}`,
  })
}

interface Ports {
  readonly broker: number
  readonly replicas: number
  readonly remoting: number
}

function startNameServer(jars: string): Promise<Server> {
  return startServer({
    name: 'rocketmq-names',
    stopSignal: 'SIGTERM',
    readyLine: /The Name Server boot success/,
    startTimeoutMs,
    command(directory, port) {
      writeSettings(join(directory, 'names.conf'), { bindAddress: '127.0.0.1', listenPort: port })
      return javaCommand(jars, directory, 'namesrv', ['-Xmx128m', 'org.apache.rocketmq.namesrv.NamesrvStartup', '-c', 'names.conf'])
    },
    url: (port) => `127.0.0.1:${port}`,
  })
}

/** Returns the Java command that runs a RocketMQ component. The component writes its logs to `logs/rocketmqlogs` in `directory`. */
function javaCommand(jars: string, directory: string, component: string, args: readonly string[]): { program: string; args: string[] } {
  const homes = ['user.home', 'rocketmq.home.dir', 'java.io.tmpdir'].map((name) => `-D${name}=${directory}`)
  const opens = ['java.nio', 'sun.nio.ch', 'jdk.internal.ref'].map((name) => `--add-opens=java.base/${name}=ALL-UNNAMED`)
  const logging = `-Drmq.logback.configurationFile=rmq.${component}.logback.xml`
  return { program: programPath('java'), args: [...quickStartJvmArgs, ...homes, ...opens, logging, '-cp', jars, ...args] }
}

function writeSettings(file: string, settings: object): void {
  const lines = Object.entries(settings).map(([name, value]) => `${name}=${value}\n`)
  writeFileSync(file, lines.join(''))
}

function brokerSettings(directory: string, host: string, ports: Ports, secret: string): object {
  return {
    brokerName: `broker-${ports.broker}`,
    brokerIP1: host,
    brokerIP2: host,
    bindAddress: host,
    listenPort: ports.broker,
    haListenPort: ports.replicas,
    storePathRootDir: join(directory, 'data'),
    mappedFileSizeCommitLog: 64 * 1024 ** 2,
    mappedFileSizeConsumeQueue: 200_000,
    maxHashSlotNum: 50_000,
    maxIndexNum: 200_000,
    // A heavily loaded machine can pause for longer than the default timeouts after which a broker reports that it is busy.
    brokerFastFailureEnable: false,
    osPageCacheBusyTimeOutMills: 30_000,
    autoCreateTopicEnable: false,
    autoCreateSubscriptionGroup: false,
    authenticationMetadataProvider: 'org.apache.rocketmq.auth.authentication.provider.LocalAuthenticationMetadataProvider',
    initAuthenticationUser: JSON.stringify({ username: accessKey, password: secret }),
  }
}

function proxySettings(port: number, remotingPort: number, tls: RocketmqServerOptions['tls']): object {
  return {
    rocketMQClusterName: 'DefaultCluster',
    grpcServerPort: port,
    remotingListenPort: remotingPort,
    grpcShutdownTimeSeconds: 1,
    minInvisibleTimeMillsForRecv: 1_000,
    // The proxy also caches that a topic is missing, for example after a restart, so refresh the cache often.
    topicRouteServiceCacheRefreshSeconds: 1,
    authenticationEnabled: true,
    authenticationMetadataProvider: 'org.apache.rocketmq.proxy.auth.ProxyAuthenticationMetadataProvider',
    ...(tls && { tlsTestModeEnable: false, tlsCertPath: tls.certificate, tlsKeyPath: tls.key }),
  }
}

/** Returns a free port for a broker. A broker also listens on its port minus 2, so that port must be free too. */
async function freeBrokerPort(): Promise<number> {
  const port = await freePort()
  return (await reservePort(port - 2)) ? port : freeBrokerPort()
}

/**
 * Sends one admin request in the same format as `mqadmin`, which would take seconds to start. A request consists of two
 * length fields, a JSON header and a body.
 */
async function sendAdminRequest(host: string, port: number, code: number, extFields: object, body = ''): Promise<string> {
  const header = Buffer.from(JSON.stringify({ code, language: 'JAVA', version: 0, opaque: 1, flag: 0, extFields }))
  const bodyBytes = Buffer.from(body)
  const lengths = Buffer.alloc(8)
  lengths.writeUInt32BE(4 + header.length + bodyBytes.length, 0)
  lengths.writeUInt32BE(header.length, 4)
  const socket = connect({ port, host, signal: AbortSignal.timeout(adminMsMax) })
  socket.write(Buffer.concat([lengths, header, bodyBytes]))
  let response = Buffer.alloc(0)
  for await (const chunk of socket) {
    response = Buffer.concat([response, chunk as Buffer])
    if (response.length >= 8 && response.length >= 4 + response.readUInt32BE(0)) break
  }
  const responseHeader = JSON.parse(response.toString('utf8', 8, 8 + response.readUInt32BE(4))) as { code: number; remark?: string }
  if (responseHeader.code !== 0) throw new Error(`RocketMQ refuses request ${code}: ${responseHeader.remark}`)
  return response.toString('utf8', 8 + response.readUInt32BE(4))
}
