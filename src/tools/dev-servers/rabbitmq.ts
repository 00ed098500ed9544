/**
 * Starts a dedicated RabbitMQ server for a test, in a temporary folder. The server has its own node name, ports, Erlang
 * cookie and name service (epmd). It loads no plugins, and ignores the machine's RabbitMQ configuration.
 *
 * The name service is a separate process that runs until `stop` is called.
 */
import { execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, mkdirSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { promisify } from 'node:util'
import { freePort } from '../../std/net/free-port.ts'
import { programPath } from './binaries.ts'
import { cancelKillAtExit, killAtExit } from './reaper.ts'
import { type Server, type ServerSpec, startServer } from './server-process.ts'

export interface RabbitmqServerOptions {
  /** Settings to write to rabbitmq.conf, such as `{ max_message_size: 1_048_576 }`. */
  readonly settings?: Readonly<Record<string, string | number>> | undefined
  /**
   * The virtual hosts to create at startup, in addition to `/`. This adds almost no startup time, whereas
   * `ctl('add_vhost', name)` takes a second.
   */
  readonly virtualHosts?: readonly string[] | undefined
  /** Where the temporary folder of the server is created. Default: the system's folder for temporary files. */
  readonly parentFolder?: string | undefined
}

export interface RabbitmqServer extends Server {
  /**
   * Runs `rabbitmqctl` against this server and returns its output, for example `ctl('add_vhost', 'shop')`. A call takes
   * one or two seconds.
   */
  ctl(...args: readonly string[]): Promise<string>
}

const ctlTimeoutMs = 60_000
/** The timeout is long because RabbitMQ needs several seconds of CPU time to start, and the machine may be busy. */
const startTimeoutMs = 180_000
const cookie = 'HEADRACETESTS'
const run = promisify(execFile)

/**
 * Starts RabbitMQ with the user `guest` (password `guest`) and the virtual host `/`. The data survives `restart`, both
 * after a graceful stop and after SIGKILL (`hard`).
 */
export async function startRabbitmq(options: RabbitmqServerOptions = {}): Promise<RabbitmqServer> {
  const [epmdPort, distributionPort] = [await freePort(), await freePort()]
  const epmd = spawn(programPath('epmd'), ['-port', String(epmdPort), '-address', '127.0.0.1'], { stdio: 'ignore' })
  await once(epmd, 'spawn')
  const epmdPid = epmd.pid as number
  killAtExit(epmdPid)
  const stopEpmd = (): void => {
    epmd.kill('SIGKILL')
    cancelKillAtExit(epmdPid)
  }
  const spec: ServerSpec = {
    name: 'rabbitmq',
    parentFolder: options.parentFolder,
    stopSignal: 'SIGTERM',
    startTimeoutMs,
    readyLine: /Server startup complete/,
    prepare: (directory) => configure(directory, options),
    command: (directory, port) => ({
      program: '/usr/bin/env',
      args: [
        ...environmentVariables(directory, epmdPort),
        `RABBITMQ_NODE_PORT=${port}`,
        'RABBITMQ_NODE_IP_ADDRESS=127.0.0.1',
        `RABBITMQ_DIST_PORT=${distributionPort}`,
        // With this variable, the start script replaces itself with the server process, instead of running the server as a child.
        'detached=true',
        unwrappedScriptPath('rabbitmq-server'),
      ],
    }),
    url: (port) => `amqp://guest:guest@127.0.0.1:${port}`,
  }
  try {
    const server = await startServer(spec)
    const stop = server.stop.bind(server)
    return Object.assign(server, {
      async ctl(...args: readonly string[]): Promise<string> {
        const { stdout } = await run(
          '/usr/bin/env',
          [...environmentVariables(server.directory, epmdPort), unwrappedScriptPath('rabbitmqctl'), '-q', ...args],
          {
            timeout: ctlTimeoutMs,
          },
        )
        return stdout
      },
      async stop(): Promise<void> {
        await stop().finally(stopEpmd)
      },
    })
  } catch (error) {
    stopEpmd()
    throw error
  }
}

function configure(directory: string, { settings = {}, virtualHosts = [] }: RabbitmqServerOptions): void {
  const definitions = join(directory, 'definitions.json')
  const hosts = ['/', ...virtualHosts]
  writeFileSync(
    definitions,
    JSON.stringify({
      users: [{ name: 'guest', password: 'guest', tags: 'administrator' }],
      vhosts: hosts.map((name) => ({ name })),
      permissions: hosts.map((vhost) => ({ user: 'guest', vhost, configure: '.*', write: '.*', read: '.*' })),
    }),
  )
  const lines = {
    'loopback_users': 'none',
    'load_definitions': definitions,
    'disk_free_limit.absolute': '50MB',
    'vm_memory_high_watermark.absolute': '1GB',
    'raft.wal_max_size_bytes': 16 * 1024 ** 2,
    'log.console': 'true',
    'log.console.level': 'info',
    'log.file': 'false',
    ...settings,
  }
  writeFileSync(
    join(directory, 'rabbitmq.conf'),
    Object.entries(lines)
      .map(([name, value]) => `${name} = ${value}\n`)
      .join(''),
  )
  writeFileSync(join(directory, 'env.conf'), '')
  writeFileSync(join(directory, 'enabled_plugins'), '[].\n')
  writeFileSync(join(directory, '.erlang.cookie'), cookie, { mode: 0o400 })
  for (const folder of ['mnesia', 'log', 'schema', 'generated']) mkdirSync(join(directory, folder))
}

function environmentVariables(directory: string, epmdPort: number): string[] {
  return [
    `HOME=${directory}`,
    // A server that is killed during startup writes a crash dump, by default into the working directory of the tests.
    `ERL_CRASH_DUMP=${join(directory, 'erl_crash.dump')}`,
    `ERL_EPMD_PORT=${epmdPort}`,
    'ERL_EPMD_ADDRESS=127.0.0.1',
    // The port of epmd makes the node name unique on this machine.
    `RABBITMQ_NODENAME=headrace${epmdPort}@localhost`,
    `RABBITMQ_CONF_ENV_FILE=${join(directory, 'env.conf')}`,
    `RABBITMQ_CONFIG_FILE=${join(directory, 'rabbitmq.conf')}`,
    `RABBITMQ_ENABLED_PLUGINS_FILE=${join(directory, 'enabled_plugins')}`,
    `RABBITMQ_MNESIA_BASE=${join(directory, 'mnesia')}`,
    `RABBITMQ_LOG_BASE=${join(directory, 'log')}`,
    `RABBITMQ_SCHEMA_DIR=${join(directory, 'schema')}`,
    `RABBITMQ_GENERATED_CONFIG_DIR=${join(directory, 'generated')}`,
    'RABBITMQ_LOGS=-',
    // Turn off busy waiting in the Erlang schedulers, because the tests share a small machine.
    'RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS=+S 2:2 +sbwt none +sbwtdcpu none +sbwtdio none -kernel inet_dist_use_interface {127,0,0,1}',
    'LC_ALL=C',
  ]
}

/** On Debian, the script on PATH is a wrapper that enforces the user and the folders of the system service. */
function unwrappedScriptPath(name: 'rabbitmq-server' | 'rabbitmqctl'): string {
  const found = programPath(name)
  const debian = join('/usr/lib/rabbitmq/bin', name)
  return dirname(found) === '/usr/sbin' && existsSync(debian) ? debian : found
}
