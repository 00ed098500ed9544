/**
 * A test fixture with several nodes whose home is on one PostgreSQL server. The app may have a further database, the
 * ledger, on a second server. Callers write and read through all nodes while a fault is injected. At the end, these
 * invariants must hold:
 *
 * - Every acknowledged command was applied exactly once in each of its databases, and its result matches its place in
 *   the counter's sequence. No other command was applied.
 * - No query returned a lower count than a command had already returned before the query was sent.
 * - No transaction is left prepared.
 * - No node has reported lost batches or a heuristic outcome.
 */
import { fileURLToPath } from 'node:url'
import { fetchAdmin } from '../../src/connections/admin/fetch-admin.ts'
import type { NodeStatus } from '../../src/link/contract.ts'
import { startMariadb, startPostgres, type Server } from '../support/dev-servers/servers.ts'
import { signalIfRunning } from '../../src/tools/dev-servers/signals.ts'
import { TcpProxy } from '../support/tcp-proxy.ts'
import { headrace, type Node, startNode, temporaryFolder } from '../cli/headrace.ts'
import { type Engine, preparedIn, readServer } from '../crash/servers.ts'
import { partsOf } from '../process/processes.ts'
import { onFinished } from '../support/concurrent.ts'
import { Callers, type LoadOptions, pause, type Source, sourcesOf } from './callers.ts'

const app = fileURLToPath(new URL('app.mjs', import.meta.url))

/** The longest life of a node, in milliseconds. A group may serve a whole matrix of faults. */
const nodeMsMax = 3_600_000
/** How long a branch may stay prepared after the last fault has ended, in milliseconds. */
const resolveMsMax = 30_000

/** Environment variables. An empty LEDGER_URL starts a node whose app does not have the ledger yet. */
type Environment = Readonly<Record<string, string>>

export interface GroupOptions {
  /** The environment variables of each node. One node is started per entry. */
  readonly environments?: readonly Environment[]
  /** The URL of the queue that commands pass through. */
  readonly queue?: string
  /** The path of the `headrace` main file that the nodes run, to test a different build. */
  readonly main?: string
  /** The engine of the ledger. Without it, home is the app's only database. */
  readonly ledger?: Engine
}

/** A node, together with the proxies through which it reaches the servers. Tests use a proxy to cut the connection. */
export interface GroupNode {
  readonly name: string
  readonly home: TcpProxy
  /** Unused if the app has no ledger. */
  readonly ledger: TcpProxy
  /** A change takes effect when the node is restarted. */
  environment: Environment
  node: Node
}

/** A line of a node's log. */
export interface LogLine {
  readonly msg: string
  readonly [field: string]: unknown
}

export class Group {
  readonly server: Server
  readonly members: GroupNode[] = []
  readonly callers = new Callers(this.members)
  /** The nodes that `prepareForReuse` restarts. */
  readonly pendingRestarts: GroupNode[] = []
  readonly #ledgerServer: Server | undefined
  readonly #options: GroupOptions
  readonly #folder = temporaryFolder()
  /** All nodes that were ever started, for their logs. */
  readonly #started: Node[] = []
  #isStopped = false

  private constructor(server: Server, ledgerServer: Server | undefined, options: GroupOptions) {
    this.server = server
    this.#ledgerServer = ledgerServer
    this.#options = options
  }

  static async start(options: GroupOptions = {}): Promise<Group> {
    const { ledger, environments = [{}, {}, {}] } = options
    // Home stores the decisions in ordinary transactions, so it must work without prepared transactions.
    const [server, ledgerServer] = await Promise.all([
      startPostgres({ maxPreparedTransactions: 0 }),
      ledger === undefined ? undefined : { postgres: startPostgres, mariadb: startMariadb }[ledger](),
    ])
    const group = new Group(server, ledgerServer, options)
    try {
      await group.migrate(environments[0])
      for (const [place, environment] of environments.entries()) await group.join(`node-${place + 1}`, environment)
    } catch (error) {
      await group.stop()
      throw error
    }
    return group
  }

  get ledgerServer(): Server {
    if (this.#ledgerServer === undefined) throw new Error('This group has no ledger.')
    return this.#ledgerServer
  }

  async migrate(environment: Environment = {}): Promise<void> {
    const urls = { COUNTERS_URL: this.server.url, LEDGER_URL: this.#ledgerServer?.url ?? '' }
    const migrated = await headrace(['migrate', app], { environment: { ...urls, ...environment } })
    if (migrated.code !== 0) throw new Error(migrated.stdout + migrated.stderr)
  }

  async join(name: string, environment: Environment = {}): Promise<GroupNode> {
    const proxies = { home: await TcpProxy.to(this.server.port), ledger: await TcpProxy.to((this.#ledgerServer ?? this.server).port) }
    const member = { name, environment, ...proxies, node: await this.#startNode({ name, environment, ...proxies }) }
    this.members.push(member)
    return member
  }

  async #startNode({ name, environment, home, ledger }: Omit<GroupNode, 'node'>, port?: string): Promise<Node> {
    const { queue, main } = this.#options
    const through = (proxy: TcpProxy, server?: Server): string => server?.url.replace(`:${server.port}/`, `:${proxy.port}/`) ?? ''
    const urls = { COUNTERS_URL: through(home, this.server), LEDGER_URL: through(ledger, this.#ledgerServer) }
    const args = [...(port === undefined ? [] : ['--port', port]), ...(queue === undefined ? [] : ['--queue', queue])]
    // Each start gets an empty folder, because a node must need nothing from its own disk.
    const node = await startNode(app, `${this.#folder.path}/${this.#started.length}`, args, {
      environment: { ...urls, ...environment, HEADRACE_NODE_NAME: name },
      timeoutMs: nodeMsMax,
      ...(main === undefined ? {} : { main }),
    })
    if (this.#isStopped) {
      await node.stop('SIGKILL')
      throw new Error(`The group was stopped while ${name} was starting.`)
    }
    this.#started.push(node)
    return node
  }

  /** Restarts a node that has exited, with the same name and port. */
  async restart(member: GroupNode): Promise<void> {
    member.node = await this.#startNode(member, new URL(member.node.url).port)
  }

  /** Prepares the group for another fault. Call this after `faults`, because a restart could hide a violation. */
  async prepareForReuse(): Promise<void> {
    for (const member of this.pendingRestarts.splice(0)) {
      await member.node.stop()
      await this.restart(member)
    }
  }

  without(...excluded: readonly GroupNode[]): GroupNode[] {
    return this.members.filter((member) => !excluded.includes(member))
  }

  async nodes(): Promise<NodeStatus[]> {
    for (const { node } of this.members) {
      const response = await fetchAdmin(`${node.url}/admin/nodes`, { signal: AbortSignal.timeout(1_000) }).catch(() => null)
      if (response?.ok === true) return ((await response.json()) as { nodes: NodeStatus[] }).nodes
    }
    return []
  }

  /** Drains or resumes the named node. Tries all nodes repeatedly until one of them accepts the request. */
  async drain(name: string, draining: boolean): Promise<void> {
    const path = `/admin/nodes/${name}/${draining ? 'drain' : 'resume'}`
    for (;;) {
      for (const { node } of this.members) {
        const response = await fetchAdmin(node.url + path, { method: 'POST', signal: AbortSignal.timeout(2_000) }).catch(() => null)
        if (response?.ok === true) return
      }
      await pause(20)
    }
  }

  /** Waits until a live node owns home, and returns that node. */
  async owner(): Promise<GroupNode> {
    for (;;) {
      const owner = (await this.nodes()).find((each) => each.owner && each.state !== 'gone')
      const member = this.members.find(({ name }) => name === owner?.name)
      if (member !== undefined) return member
      await pause(20)
    }
  }

  /** Returns the name of the node that took over home last. Asks no node, because a frozen node would not respond. */
  async ownerInHome(): Promise<string | undefined> {
    return (await readServer<{ node: string }>(this.server.url, 'select node from headrace.headrace_home'))[0]?.node
  }

  /** Returns the process ids of a node's edge, owner and reader. */
  processesOf({ node }: GroupNode): number[] {
    const pid = node.child.pid as number
    return [pid, ...partsOf(pid, 'owner'), ...partsOf(pid, 'reader')]
  }

  /** Sends a signal to all processes of a node. The owner process gets the signal first. */
  signal(member: GroupNode, signal: NodeJS.Signals): void {
    const owners = partsOf(member.node.child.pid as number, 'owner')
    for (const pid of new Set([...owners, ...this.processesOf(member)])) signalIfRunning(pid, signal)
  }

  /** Writes and reads through all nodes while `injectFault` runs. If the app has a ledger, most commands write to both databases. */
  write(injectFault: () => Promise<unknown>, options: LoadOptions = {}): Promise<void> {
    const families = this.#ledgerServer === undefined ? (['counter'] as const) : (['both', 'both', 'both', 'counter', 'ledger'] as const)
    return this.callers.load(injectFault, { families, ...options })
  }

  /** Returns the warnings and errors that the nodes have logged so far. */
  log(): LogLine[] {
    const lines = this.#started.flatMap((node) => node.output().split('\n'))
    return lines.filter((line) => /^\{.*"msg":.*\}$/.test(line)).map((line) => JSON.parse(line) as LogLine)
  }

  /** Describes what the callers and the nodes have seen last. Callers retry forever, so a timeout alone does not say why they wait. */
  describe(): string {
    const { results, failures } = this.callers
    const nodes = this.members.map(({ name, node: { child, output } }) => {
      const exit = child.exitCode ?? child.signalCode
      return `${name} ${exit === null ? 'is running' : `has exited (${exit})`}:\n${output().slice(-2_000)}`
    })
    return [`${results.size} commands were acknowledged. The last failed requests:`, ...failures.slice(-10), ...nodes].join('\n')
  }

  /** Returns the value of a counter as the ledger's server shows it. */
  async countInLedger(key: string): Promise<number> {
    const [row] = await readServer<{ n: string }>(this.ledgerServer.url, `select n from counter where name = '${key}'`)
    return Number(row?.n ?? 0)
  }

  /**
   * Compares the databases with the results that the callers received. Returns the violated invariants, or an empty
   * array if everything is consistent. Call this only when every command has its result.
   */
  async faults(): Promise<string[]> {
    const faults = [...this.callers.staleReads, ...(await this.#faultsIn('counter', this.server))]
    if (this.#ledgerServer !== undefined) faults.push(...(await this.#faultsIn('ledger', this.#ledgerServer)), ...(await this.#inDoubt()))
    const reports = this.log().filter((line) => 'lostTo' in line || 'ahead' in line || /heuristic/i.test(JSON.stringify(line)))
    const defects = this.#started.flatMap((node) => node.output().match(/.*HEADRACE_(DEFECT|LOST_BATCHES).*/g) ?? [])
    return [...faults, ...reports.map(({ msg }) => `false report: ${msg}`), ...defects]
  }

  async #faultsIn(source: Source, { url }: Server): Promise<string[]> {
    const rows = await readServer<{ id: string; name: string; n: string }>(url, 'select * from step order by position')
    const counters = await readServer<{ name: string; n: string }>(url, 'select * from counter')
    const { results } = this.callers
    const faults: string[] = []
    const last = new Map<string, number>()
    const steps = new Map<string, number>()
    for (const { id, name, n } of rows) {
      const expected = (last.get(name) ?? 0) + 1
      if (Number(n) !== expected) faults.push(`step ${id} of ${name} is number ${n} in the place of ${expected}`)
      if (!results.has(id)) faults.push(`step ${id} of ${name} was never acknowledged`)
      if (steps.has(id)) faults.push(`step ${id} of ${name} was applied twice`)
      steps.set(id, Number(n))
      last.set(name, Number(n))
    }
    for (const { name, n } of counters) if (Number(n) !== last.get(name)) faults.push(`${name} is ${n} after ${last.get(name)} steps`)
    for (const [id, { key, n }] of results)
      if (sourcesOf(key).includes(source) && steps.get(id) !== n) faults.push(`${id} was answered with ${n}, and is ${steps.get(id)}`)
    return faults.map((fault) => `in ${source}: ${fault}`)
  }

  async #inDoubt(): Promise<string[]> {
    for (const deadline = performance.now() + resolveMsMax; ; await pause(50)) {
      const prepared = await preparedIn(this.ledgerServer.url)
      if (prepared.length === 0 || performance.now() > deadline) return prepared.map((gid) => `${gid} is still prepared`)
    }
  }

  async stop(): Promise<void> {
    this.#isStopped = true
    this.callers.stop()
    const proxies = this.members.flatMap(({ home, ledger }) => [home, ledger])
    for (const proxy of proxies) proxy.heal()
    // Kill the child processes too, because a frozen child would not notice that its parent has died.
    for (const member of this.members)
      if (member.node.child.exitCode === null && member.node.child.signalCode === null) this.signal(member, 'SIGKILL')
    await Promise.all(this.members.map(({ node }) => node.ended))
    await Promise.all(proxies.map((proxy) => proxy.close()))
    await Promise.all([this.server.stop(), this.#ledgerServer?.stop()])
    this.#folder.drop()
  }
}

/** Starts a group, and stops it after the test. */
export function groupForTest(options: GroupOptions = {}): Promise<Group> {
  const starting = Group.start(options)
  onFinished(() => stopGroup(starting))
  return starting
}

/** Stops a group, even if the test has timed out during the start. A start that fails has stopped its group already. */
export async function stopGroup(starting: Promise<Group> | undefined): Promise<void> {
  await (await starting?.catch(() => undefined))?.stop()
}
