/** `headrace balance` puts HAProxy or nginx in front of the nodes of an app, and updates the balancer as nodes join and leave. */
import { type Command, InvalidArgumentError, Option } from 'commander'
import type { Algorithm } from '../../../components/balance/contract.ts'
import type { BalanceOptions } from '../../../components/balance/start.ts'
import { aborted, timedOut, withAbort, withTimeout } from '../../../std/async/timeout.ts'
import { wrapAction } from '../shell/subcommand-runner.ts'
import { exitCodes, exitCodesHelp, usageError } from '../shell/exit-codes.ts'
import { parseAddress, integerParser } from '../shell/flags.ts'
import { printProblem, formatTable, type Terminal } from '../shell/terminal.ts'

interface Flags {
  readonly with: BalanceOptions['program']
  readonly node?: readonly string[]
  readonly adminToken?: string
  readonly host: string
  readonly port: number
  readonly algorithm: Algorithm
  readonly weight?: Readonly<Record<string, number>>
  readonly name: string
  readonly socket?: string
  readonly include?: string
  readonly config?: string
  readonly print?: boolean
}

/** The wait for a clean shutdown if a signal arrives during the start. The balancer exits with this process in any case. */
const abortStartTimeoutMs = 3_000

const help = `
Specify at least one node. Each node reports the addresses of the other nodes,
and nodes that join later are found automatically. If the nodes run on other
machines or as another user, pass their --admin-token.

By default, this command starts the balancer, and the two exit together. It can
also update a balancer that is already running:
  HAProxy  through its runtime socket (--socket), which needs 'level admin'
  nginx    through a file that its http section includes (--include)
--print shows a configuration for either balancer.

Examples:
  headrace balance --node http://10.0.0.5:8080 --host 0.0.0.0 --port 80
  headrace balance --with nginx --node :8081 --node :8082
  headrace balance --node :8081 --algorithm hash:X-Tenant
  headrace balance --node :8081 --socket /run/haproxy/admin.sock
  headrace balance --node :8081 --with nginx \\
    --include /etc/nginx/headrace-nodes.conf
  headrace balance --node :8081 --print >haproxy.cfg
${exitCodesHelp}`

export function addBalance(program: Command): void {
  program
    .command('balance')
    .description("put HAProxy or nginx in front of an app's nodes, and keep its node list current")
    .addOption(new Option('--with <program>', 'the balancer').choices(['haproxy', 'nginx']).default('haproxy'))
    .addOption(new Option('--node <address>', 'address of a node; may be repeated').argParser(collectNodeAddress))
    .addOption(new Option('--admin-token <token>', 'the admin token that the nodes were started with').env('HEADRACE_ADMIN_TOKEN'))
    .option('--host <address>', 'address to listen on; 0.0.0.0 for all addresses', '127.0.0.1')
    .option('--port <n>', 'the TCP port', integerParser(1, 65_535), 8000)
    .addOption(
      new Option('--algorithm <name>', 'balancing algorithm: least-connections, round-robin, or hash:HEADER for caches')
        .argParser(parseAlgorithm)
        .default('least-connections'),
    )
    .addOption(
      new Option('--weight <node=n>', 'relative weight of a node, such as 10.0.0.5:8080=3; may be repeated').argParser(collectWeight),
    )
    .addOption(new Option('--name <name>', 'name of the backend or upstream').argParser(parseBackendName).default('headrace'))
    .addOption(new Option('--socket <path>', 'update a running HAProxy through this runtime socket').conflicts('include'))
    .option('--include <file>', 'update a running nginx that includes this file')
    .option('--config <file>', 'configuration file of the running nginx, if not the default')
    .option('--print', 'print the configuration to stdout and exit')
    .option('--json', 'print the nodes to stdout as JSON lines whenever they change')
    .addHelpText('after', help)
    .action(wrapAction<Flags>(async ({ terminal, options }) => balance(terminal, options), { logs: true }))
}

async function balance(terminal: Terminal, flags: Flags): Promise<number> {
  const { startBalancer, configurationOf } = await import('../../../components/balance/start.ts')
  const options = toBalanceOptions(terminal, flags)
  const listenAddress = { host: flags.host, port: flags.port }
  if (flags.print === true) {
    const text = await configurationOf(options, listenAddress)
    terminal.printJson({ configuration: text })
    if (!terminal.json) terminal.printRaw(text.trimEnd())
    return exitCodes.ok
  }
  const { listenForShutdown } = await import('../shell/shutdown-signals.ts')
  const shutdown = listenForShutdown()
  const starting = startBalancer({ ...options, endpoint: listenAddress })
  const running = await withAbort(starting, shutdown.graceful)
  if (running === aborted) {
    const closed = starting.then(
      (started) => started.close(),
      () => undefined,
    )
    const closeResult = await withAbort(withTimeout(closed, abortStartTimeoutMs), shutdown.immediate)
    const graceful = closeResult !== timedOut && closeResult !== aborted
    terminal.printJson({ event: 'stopped', graceful })
    return graceful ? exitCodes.ok : exitCodes.interrupted
  }
  terminal.printJson({ event: 'ready', url: running.url, pid: process.pid })
  terminal.print(
    running.url === null
      ? `Keeping the node list of ${flags.with} up to date.`
      : `${flags.with} accepts requests at ${terminal.style('cyan', running.url)}`,
  )
  terminal.print(terminal.style('dim', 'Ctrl-C stops it.'))
  const reason = await withAbort(running.failure, shutdown.graceful, () => String(shutdown.graceful.reason))
  if (typeof reason !== 'string') printProblem(terminal, 'error', reason.message)
  const stopped = (await withAbort(running.close(), shutdown.immediate)) !== aborted
  terminal.printJson({ event: 'stopped', graceful: stopped })
  return typeof reason !== 'string' ? exitCodes.failed : stopped ? exitCodes.ok : exitCodes.interrupted
}

function toBalanceOptions(terminal: Terminal, flags: Flags): BalanceOptions {
  const { with: program, node: nodes = [], socket, include, config, print } = flags
  if (nodes.length === 0 && print !== true) throw usageError('No node was specified.', 'Specify at least one: --node http://10.0.0.5:8080')
  if (socket !== undefined && program !== 'haproxy')
    throw usageError('--socket is for HAProxy.', 'To update a running nginx, use --include.')
  if (include !== undefined && program !== 'nginx') throw usageError('--include is for nginx.', 'Add --with nginx.')
  return {
    program,
    nodes,
    adminToken: flags.adminToken,
    name: flags.name,
    algorithm: flags.algorithm,
    weights: flags.weight,
    running: socket !== undefined ? { socket } : include !== undefined ? { include, config } : undefined,
    onNodes: (listed) => {
      terminal.printJson({ event: 'nodes', nodes: listed })
      for (const line of formatTable(listed.map(({ name, url, state }) => [name, url, state]))) terminal.print(line)
    },
    onProblem: (problem) => {
      const { code, message } = (problem ?? {}) as { code?: string; message?: string }
      terminal.printJson({ event: problem === null ? 'well' : 'trouble', ...(problem === null ? {} : { code, message }) })
      if (problem === null) terminal.note('The problem is resolved.')
      else printProblem(terminal, 'warning', String(message))
    },
  }
}

function collectNodeAddress(text: string, previous: readonly string[] = []): readonly string[] {
  return [...previous, parseAddress(text)]
}

function parseAlgorithm(text: string): Algorithm {
  if (text === 'least-connections' || text === 'round-robin') return text
  if (/^hash:[a-z\d][a-z\d-]*$/i.test(text)) return text as Algorithm
  throw new InvalidArgumentError('It must be least-connections, round-robin, or hash: and the name of a header, such as hash:X-Tenant.')
}

function collectWeight(text: string, previous: Readonly<Record<string, number>> = {}): Readonly<Record<string, number>> {
  const [, node = '', weightText = ''] = /^(.+:\d+)=(\d+)$/.exec(text) ?? []
  if (node === '') throw new InvalidArgumentError('It must be a node and a number, such as 10.0.0.5:8080=3.')
  return { ...previous, [node]: integerParser(1, 256)(weightText) }
}

/** The characters are restricted, because the name also becomes part of an nginx variable name. */
function parseBackendName(text: string): string {
  if (!/^[a-z]\w*$/i.test(text)) throw new InvalidArgumentError('It must be a word of letters, digits and underscores.')
  return text
}
