/**
 * A test fixture with nodes that run the partitions of `app.mjs`. It finds out from the outside which process runs which
 * partition, so it does not depend on what the nodes report about themselves. `expectConsistent` checks these invariants:
 *
 * - Every acknowledged command was applied exactly once, and its result matches its place in the counter's sequence.
 * - Every payment has arrived exactly once, and after the earlier payments from the same counter to the same payee.
 * - No query returned a lower count than a command had already returned before the query was sent.
 * - Positions are unique over all partitions, and increase for each key.
 * - Each partition has exactly one process, and the processes are spread evenly over the nodes.
 */
import { randomUUID } from 'node:crypto'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect, vi } from 'vitest'
import { fetchAdmin } from '../../src/connections/admin/fetch-admin.ts'
import { partitionOfValue } from '../../src/app/routing.ts'
import { type Server, startPostgres } from '../support/dev-servers/servers.ts'
import { postgres } from '../../src/entries/postgres.ts'
import { TcpProxy } from '../support/tcp-proxy.ts'
import { type Node, post, startNode, temporaryFolder } from '../cli/headrace.ts'
import { Callers } from '../cluster/callers.ts'
import { signalIfRunning } from '../../src/tools/dev-servers/signals.ts'
import { readServer } from '../crash/servers.ts'
import { type Part, partsOf } from '../process/processes.ts'
import { rowsOf } from '../support/apps.ts'
import { onFinished, poll } from '../support/concurrent.ts'

const app = fileURLToPath(new URL('app.mjs', import.meta.url))

/** A command that is wrongly applied twice gets two rows in `step`, instead of failing on a duplicate key. */
const schema = `
  create table if not exists counter (name text primary key, n bigint not null);
  create table if not exists pool (name text primary key, n bigint not null);
  create table if not exists step (step text primary key, id text not null, name text not null, n bigint not null, position bigint not null)`

export type Layout = 'shared tables' | 'shards' | 'files'
type Environment = Readonly<Record<string, string>>

export interface GroupOptions {
  readonly layout: Layout
  /** The number of partitions. */
  readonly count: number
  /** The environment variables of each node. One node is started per entry. */
  readonly environments: readonly Environment[]
  readonly args?: readonly string[]
}

export interface Member {
  readonly name: string
  readonly node: Node
}

interface Step {
  readonly id: string
  readonly name: string
  readonly n: number
  readonly position: number
}

/** Returns the children of a process that have the given role, or none if the process has exited. */
function childrenOf(pid: number, part: Part): number[] {
  try {
    return partsOf(pid, part)
  } catch {
    return []
  }
}

export class PartitionedGroup {
  /** The nodes that callers send their requests to. */
  readonly members: Member[] = []
  readonly callers = new Callers(this.members)
  /** All nodes reach a shard through its proxy. Empty if the app has no shards. */
  readonly proxies: TcpProxy[] = []
  readonly indexes: readonly number[]
  readonly #options: GroupOptions
  readonly #folder = temporaryFolder()
  readonly #urls: string[] = []
  /** All nodes that were ever started. */
  readonly #started: Member[] = []
  #server: Server | undefined
  #isStopped = false

  constructor(options: GroupOptions) {
    this.#options = options
    this.indexes = Array.from({ length: options.count }, (_, index) => index)
  }

  /** Starts the nodes at the same time, and waits until the partitions are spread. */
  async start(): Promise<void> {
    const { layout, environments } = this.#options
    if (layout !== 'files') await this.#createDatabases()
    await Promise.all(environments.map((environment, place) => this.join(`node-${place + 1}`, environment)))
    await this.untilSpread()
  }

  async #createDatabases(): Promise<void> {
    const server = await startPostgres({ maxPreparedTransactions: 0 })
    const hasShards = this.#options.layout === 'shards'
    this.#server = server
    for (const index of hasShards ? this.indexes : [0]) {
      await readServer(server.url, `create database counters_${index}`)
      const url = new URL(`/counters_${index}`, server.url).href
      const participant = await postgres('counters', { url, schema }).connect()
      await participant.migrate()
      await participant.close()
      this.#urls.push(url)
      if (hasShards) this.proxies.push(await TcpProxy.to(server.port))
    }
  }

  /** Starts a node, which may have the name of a node that has exited. Callers then use it. */
  async join(name: string, environment: Environment = {}): Promise<Member> {
    const { layout, count, args = [] } = this.#options
    const urls = this.#urls.map((url, index) => url.replace(/:\d+\//, `:${this.proxies[index]?.port ?? this.#server?.port}/`))
    const settings = { COUNTERS_URLS: JSON.stringify(urls), COUNTERS_SCHEMA: schema, PARTITION_COUNT: String(count) }
    // A node whose partitions are on a server must need nothing from its own disk.
    const dataDir = layout === 'files' ? this.#folder.path : join(this.#folder.path, randomUUID())
    const node = await startNode(app, dataDir, args, { environment: { ...settings, ...environment, HEADRACE_NODE_NAME: name } })
    const member = { name, node }
    if (this.#isStopped) this.signal(member, 'SIGKILL')
    this.#started.push(member)
    // Callers always need a node to try, so a node that has exited stays listed until its successor is ready.
    const place = this.members.findIndex((each) => each.name === name)
    this.members[place < 0 ? this.members.length : place] = member
    return member
  }

  without(excluded: Member): Member[] {
    return this.members.filter((member) => member !== excluded)
  }

  /** Returns a name that belongs to the partition. */
  keyIn(index: number, prefix = 'counter'): string {
    for (let n = 0; ; n++) if (partitionOfValue(`${prefix}-${n}`, this.indexes.length) === index) return `${prefix}-${n}`
  }

  agentsOf({ node }: Member): number[] {
    return childrenOf(node.child.pid as number, 'owner')
  }

  partitionProcessesOf(member: Member): number[] {
    return this.agentsOf(member).flatMap((agent) => childrenOf(agent, 'owner'))
  }

  /** The processes of the partitions on all nodes, including the nodes that callers no longer use. */
  get partitionProcesses(): number[] {
    return this.#started.flatMap((member) => this.partitionProcessesOf(member))
  }

  /** Returns all processes of a node, each child before its parent. */
  processesOf({ node: { child } }: Member): number[] {
    const treeOf = (pid: number): number[] => [
      ...(['owner', 'reader', 'edge', 'performer'] as const).flatMap((part) => childrenOf(pid, part).flatMap(treeOf)),
      pid,
    ]
    return child.exitCode === null && child.signalCode === null ? treeOf(child.pid as number) : []
  }

  signal(member: Member, signal: NodeJS.Signals): void {
    for (const pid of this.processesOf(member)) signalIfRunning(pid, signal)
  }

  /** Returns the process that applies a command of each partition, or 0 if the command is refused. */
  owners(through = this.members[0] as Member): Promise<number[]> {
    const ownerOf = async (index: number): Promise<number> => {
      const { body } = await post(through.node.url, 'process.id', randomUUID(), { name: this.keyIn(index) })
      return Number(body['result'] ?? 0)
    }
    return Promise.all(this.indexes.map(ownerOf))
  }

  /** Waits until the owners are the only processes of the partitions, and are spread evenly over `nodes`. Returns the owners. */
  async untilSpread(nodes: readonly Member[] = this.members): Promise<number[]> {
    const even = nodes.map((_, place) => this.indexes.filter((index) => index % nodes.length === place).length).sort()
    const check = async (): Promise<number[]> => {
      const owners = await this.owners()
      const shares = nodes.map((member) => this.partitionProcessesOf(member).length).sort()
      expect({ shares, processes: this.partitionProcesses.sort() }).toEqual({ shares: even, processes: owners.toSorted() })
      return owners
    }
    // Unlike `poll`, this also works in `beforeAll`.
    return vi.waitFor(check, { timeout: 90_000, interval: 100 })
  }

  async drain({ name, node }: Member, action: 'drain' | 'resume'): Promise<void> {
    const response = await fetchAdmin(`${node.url}/admin/nodes/${name}/${action}`, { method: 'POST' })
    expect(response.status, await response.text()).toBe(200)
  }

  /** Writes and reads the counters of all partitions through all nodes while `injectFault` runs. */
  write(injectFault: () => Promise<unknown>): Promise<void> {
    return this.callers.load(injectFault, { callers: 6, keys: 12 })
  }

  /** Returns what all nodes have logged so far. */
  log(): string {
    return this.#started.map(({ name, node }) => node.output().replace(/^(?=.)/gm, `${name}: `)).join('')
  }

  /** Returns the rows that a statement selects from the databases of all partitions. */
  async rows<Row>(sql: string): Promise<Row[]> {
    if (this.#options.layout !== 'files') return (await Promise.all(this.#urls.map((url) => readServer<Row>(url, sql)))).flat()
    return this.indexes.flatMap((index) => rowsOf<Row>(join(this.#folder.path, `partition-${index}`, 'counters.sqlite'), sql))
  }

  /** Call this only when every command has its result. */
  async expectConsistent(): Promise<void> {
    const { results, staleReads } = this.callers
    const received = async (): Promise<number> =>
      (await this.rows<{ n: string }>("select n from counter where name like 'payee-%'")).reduce((sum, { n }) => sum + Number(n), 0)
    await poll(received, { interval: 100 }).toBeGreaterThanOrEqual(results.size)
    await this.untilSpread()
    const rows = await this.rows<Step>('select id, name, n, position from step order by position')
    const steps = rows.map((row) => ({ ...row, n: Number(row.n), position: Number(row.position) }))
    const defects = this.log().match(/.*HEADRACE_(DEFECT|LOST_BATCHES).*/g) ?? []
    expect([...staleReads, ...this.#faultsIn(steps), ...defects].slice(0, 10)).toEqual([])
    expect(await received()).toBe(results.size)
  }

  #faultsIn(steps: readonly Step[]): string[] {
    const { results } = this.callers
    const faults: string[] = []
    const unapplied = new Map([...results].flatMap(([id, { key, n }]) => [[id, n] as const, [`${key}#${n}`, null] as const]))
    const last = new Map<string, number>()
    const positions = new Set<number>()
    for (const { id, name, n, position } of steps) {
      if (positions.has(position)) faults.push(`position ${position} was given twice`)
      positions.add(position)
      if (n !== (last.get(name) ?? 0) + 1) faults.push(`step ${id} of ${name} is number ${n}, and follows ${last.get(name)}`)
      last.set(name, n)
      const result = unapplied.get(id)
      if (!unapplied.delete(id)) faults.push(`step ${id} of ${name} was applied twice, or never acknowledged`)
      else if (result !== null && result !== n) faults.push(`${id} was answered with ${result}, and is ${n}`)
      const [payer, payment] = id.split('#')
      if (payment === undefined) continue
      if (Number(payment) < (last.get(`${payer} to ${name}`) ?? 0)) faults.push(`payment ${id} to ${name} was overtaken`)
      last.set(`${payer} to ${name}`, Number(payment))
    }
    return [...faults, ...[...unapplied.keys()].map((id) => `${id} was acknowledged, and is missing`)]
  }

  async stop(): Promise<void> {
    this.#isStopped = true
    this.callers.stop()
    for (const member of this.#started) this.signal(member, 'SIGKILL')
    await Promise.all(this.#started.map(({ node }) => node.ended))
    await Promise.all(this.proxies.map((proxy) => proxy.close()))
    await this.#server?.stop()
    this.#folder.drop()
  }
}

/** Starts a group, and stops it after the test. If the test has failed, prints the end of the log. */
export async function groupForTest(options: GroupOptions): Promise<PartitionedGroup> {
  const group = new PartitionedGroup(options)
  onFinished(({ task }) => {
    if (task.result?.state === 'fail') console.error(group.log().slice(-8_000), group.callers.failures.slice(-5))
    return group.stop()
  })
  await group.start()
  return group
}
