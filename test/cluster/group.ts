/**
 * A test fixture with several nodes on one PostgreSQL server. Callers write and read through all nodes while a fault is
 * injected. At the end, these invariants must hold:
 *
 * - Every acknowledged command was applied exactly once, and its result matches its place in the counter's sequence.
 * - No query returned a lower count than a command had already returned before the query was sent.
 */
import { fileURLToPath } from 'node:url'
import pg from 'pg'
import { fetchAdmin } from '../../src/admin/fetch-admin.ts'
import type { NodeStatus } from '../../src/link/contract.ts'
import { createRandom } from '../../src/std/random.ts'
import { testSeed } from '../../src/testing/random-seed.ts'
import { startPostgres, type Server } from '../../src/dev-servers/test-support/servers.ts'
import { TcpProxy } from '../../src/testing/tcp-proxy.ts'
import { headrace, type Node, startNode } from '../cli/headrace.ts'
import { partsOf } from '../process/processes.ts'
import { temporaryFolder } from '../support/apps.ts'

const app = fileURLToPath(new URL('app.mjs', import.meta.url))

export interface GroupOptions {
  /** The environment variables of each node. One node is started per entry. */
  readonly environments?: readonly Readonly<Record<string, string>>[]
  /** The URL of the queue that commands pass through. */
  readonly queue?: string
  /** The path of the `headrace` main file that the nodes run, to test a different build. */
  readonly main?: string
}

/** A node, together with the proxy through which it reaches home. Tests use the proxy to cut the connection. */
export interface GroupNode {
  readonly name: string
  readonly environment: Readonly<Record<string, string>>
  readonly home: TcpProxy
  node: Node
}

export interface WriteReport {
  /** The result of each command, by command id. */
  readonly results: ReadonlyMap<string, number>
  /** The queries that returned a lower count than a command had already returned. */
  readonly staleReads: readonly string[]
  /** The longest time from the first attempt of a command to its result, in milliseconds. */
  readonly worstMs: number
  /** The attempts that were refused, or that received no response. */
  readonly failures: readonly string[]
}

/** Each time this many results have arrived, the callers switch between sending only table commands and sending a mix of commands. */
const resultsPerPhase = 25

const pause = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms))

export class Group {
  readonly server: Server
  readonly members: GroupNode[] = []
  readonly #options: GroupOptions

  private constructor(server: Server, options: GroupOptions) {
    this.server = server
    this.#options = options
  }

  static async start(options: GroupOptions = {}): Promise<Group> {
    const server = await startPostgres()
    const group = new Group(server, options)
    const migrated = await headrace(['migrate', app], { environment: { COUNTERS_URL: server.url } })
    if (migrated.code !== 0) throw new Error(migrated.stdout + migrated.stderr)
    for (const [place, environment] of (options.environments ?? [{}, {}, {}]).entries()) await group.join(`node-${place + 1}`, environment)
    return group
  }

  async join(name: string, environment: GroupNode['environment'] = {}): Promise<GroupNode> {
    const home = await TcpProxy.to(this.server.port)
    const member = { name, environment, home, node: await this.#startNode({ name, environment, home }) }
    this.members.push(member)
    return member
  }

  #startNode({ name, environment, home }: Omit<GroupNode, 'node'>, port?: string): Promise<Node> {
    const { queue, main } = this.#options
    const url = this.server.url.replace(`:${this.server.port}/`, `:${home.port}/`)
    const args = [...(port === undefined ? [] : ['--port', port]), ...(queue === undefined ? [] : ['--queue', queue])]
    return startNode(app, temporaryFolder(), args, {
      environment: { ...environment, COUNTERS_URL: url, HEADRACE_NODE_NAME: name },
      ...(main === undefined ? {} : { main }),
    })
  }

  /** Restarts a node that has exited, with the same name and port. */
  async restart(member: GroupNode): Promise<void> {
    member.node = await this.#startNode(member, new URL(member.node.url).port)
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

  /** Returns the process ids of a node's edge, owner and reader. */
  processesOf({ node }: GroupNode): number[] {
    const pid = node.child.pid as number
    return [pid, ...partsOf(pid, 'owner'), ...partsOf(pid, 'reader')]
  }

  /** Writes and reads through all nodes. Calls `injectFault` after 100 results, and stops 100 results after `injectFault` has finished. */
  async write(injectFault: () => Promise<unknown>, { callers = 12, keys = 3 } = {}): Promise<WriteReport> {
    const results = new Map<string, number>()
    const known = new Map<string, number>()
    const staleReads: string[] = []
    const failures: string[] = []
    const random = createRandom(testSeed)
    let worstMs = 0
    let isRunning = true
    const requestUntilOk = async (path: string, options: RequestInit = {}): Promise<unknown> => {
      for (;;) {
        const { node, name } = random.pick(this.members)
        try {
          const response = await fetch(`${node.url}${path}`, { ...options, signal: AbortSignal.timeout(20_000) })
          if (response.status === 200) return await response.json()
          failures.push(`${name}: ${response.status} ${await response.text()}`)
        } catch (error) {
          failures.push(`${name}: ${String((error as Error).cause ?? error)}`)
        }
        await pause(20)
      }
    }
    const caller = async (place: number): Promise<void> => {
      for (let turn = 0; isRunning; turn++) {
        const name = `key-${(place + turn) % keys}`
        const id = `${place}-${turn}`
        // Half of the time, all callers send table commands. A batch sends its writes together with its commit only if it
        // consists entirely of table commands.
        const usesTables = Math.floor(results.size / resultsPerPhase) % 2 === 0 || random.chance(0.25)
        const startedAt = performance.now()
        const { result } = (await requestUntilOk(`/commands/counter.${usesTables ? 'bump' : 'add'}`, {
          method: 'POST',
          headers: { 'content-type': 'application/json', 'idempotency-key': id },
          body: JSON.stringify({ name }),
        })) as { result: number }
        worstMs = Math.max(worstMs, performance.now() - startedAt)
        results.set(id, result)
        known.set(name, Math.max(result, known.get(name) ?? 0))
        const least = known.get(name) as number
        const seen = (await requestUntilOk(`/queries/counter.count?name=${name}`)) as number
        if (seen < least) staleReads.push(`${name}: ${seen} after ${least}`)
      }
    }
    const running = Array.from({ length: callers }, (_, place) => caller(place))
    try {
      const more = async (): Promise<void> => {
        for (const least = results.size + 100; results.size < least; ) await pause(20)
      }
      await more()
      await injectFault()
      await more()
    } finally {
      isRunning = false
    }
    await Promise.all(running)
    return { results, staleReads, worstMs, failures }
  }

  /**
   * Compares the database with the results that the callers received. Returns the violated invariants, or an empty
   * array if everything is consistent.
   */
  async faults({ results, staleReads }: WriteReport): Promise<string[]> {
    const client = new pg.Client(this.server.url)
    await client.connect()
    const { rows } = await client.query<{ id: string; name: string; n: string; position: string }>('select * from step order by position')
    const { rows: counters } = await client.query<{ name: string; n: string }>('select * from counter')
    await client.end()
    const faults = [...staleReads]
    const last = new Map<string, number>()
    const steps = new Map(rows.map(({ id, n }) => [id, Number(n)]))
    for (const { id, name, n } of rows) {
      const expected = (last.get(name) ?? 0) + 1
      if (Number(n) !== expected) faults.push(`step ${id} of ${name} is number ${n} in the place of ${expected}`)
      last.set(name, Number(n))
    }
    for (const { name, n } of counters) if (Number(n) !== last.get(name)) faults.push(`${name} is ${n} after ${last.get(name)} steps`)
    for (const [id, n] of results) if (steps.get(id) !== n) faults.push(`${id} was answered with ${n}, and is ${steps.get(id)}`)
    return faults
  }

  async stop(): Promise<void> {
    for (const { home } of this.members) home.heal()
    await Promise.all(this.members.map(({ node }) => node.stop('SIGKILL')))
    await Promise.all(this.members.map(({ home }) => home.close()))
    await this.server.stop()
  }
}
