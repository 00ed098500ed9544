/** Starts and controls three nodes that share a home in PostgreSQL. */
import { randomUUID } from 'node:crypto'
import { join } from 'node:path'
import { setTimeout as pause } from 'node:timers/promises'
import { endChild, type Node, startNode } from '../embedded/child.ts'
import { childrenOf, load } from '../embedded/load.ts'

/** A node as it appears in the response of GET /admin/nodes. */
interface ListedNode {
  readonly name: string
  readonly state: string
  readonly owner: boolean
}

export const names = ['a', 'b', 'c'] as const
/** The highest order rate that clients in one JavaScript process can send while they share two cores with three nodes. */
const perSecondMax = 500

type EnvironmentOf = (name: string) => Readonly<Record<string, string>>

const token = randomUUID()
const headers = { authorization: `Bearer ${token}` }

export class Group {
  readonly #nodes = new Map<string, Node>()
  readonly #directory: string
  readonly #environmentOf: EnvironmentOf
  readonly #app: URL | undefined

  private constructor(directory: string, environmentOf: EnvironmentOf, app: URL | undefined) {
    this.#directory = directory
    this.#environmentOf = environmentOf
    this.#app = app
  }

  /** Starts the nodes. The default app is the shop of the `embedded` benchmark. */
  static async start(directory: string, environmentOf: EnvironmentOf, app?: URL): Promise<Group> {
    const group = new Group(directory, environmentOf, app)
    for (const name of names) await group.startNode(name)
    return group
  }

  async startNode(name: string): Promise<void> {
    const environment = { ...this.#environmentOf(name), HEADRACE_NODE_NAME: name, HEADRACE_ADMIN_TOKEN: token }
    this.#nodes.set(name, await startNode(join(this.#directory, name), environment, this.#app))
  }

  async #list(): Promise<readonly ListedNode[]> {
    for (const { url } of this.#nodes.values()) {
      const response = await fetch(`${url}/admin/nodes`, { headers }).catch(() => null)
      if (response?.ok === true) return ((await response.json()) as { nodes: ListedNode[] }).nodes
    }
    return []
  }

  /** Waits until all nodes are ready, and returns the names of the owner and of one standby. */
  async roles(): Promise<{ readonly owner: string; readonly standby: string }> {
    for (;;) {
      const ready = (await this.#list()).filter(({ state }) => state === 'ready')
      const owner = ready.find((node) => node.owner)?.name
      const standby = ready.find((node) => !node.owner)?.name
      if (ready.length === this.#nodes.size && owner !== undefined && standby !== undefined) return { owner, standby }
      await pause(50)
    }
  }

  node(name: string): Node {
    return this.#nodes.get(name) as Node
  }

  /** Sends a signal to all processes of a node. Returns a function that resumes these processes with SIGCONT. */
  signal(name: string, signal: NodeJS.Signals): () => void {
    const pid = this.node(name).child.pid as number
    const all = [...childrenOf(pid), pid]
    for (const each of all) process.kill(each, signal)
    return () => {
      for (const each of all) process.kill(each, 'SIGCONT')
    }
  }

  /** Drains the node and then resumes it. If the node was the owner, another node takes over. */
  async drain(name: string): Promise<void> {
    const { url } = this.node(name)
    for (const action of ['drain', 'resume']) {
      await fetch(`${url}/admin/nodes/${name}/${action}`, { method: 'POST', headers })
      await pause(2_000)
    }
  }

  /** Returns 60% of the orders per second that the owner can process for 16 callers, but at most `perSecondMax`. */
  async steadyRate(): Promise<number> {
    const { url, child } = this.node((await this.roles()).owner)
    const peak = () => load({ url, route: '/commands/order.buy', connections: 16, seconds: 2, pid: child.pid as number })
    const { value } = await peak().then(peak)
    // Wait for the orders that were still in flight when the load stopped.
    await pause(500)
    return Math.min(value * 0.6, perSecondMax)
  }

  async close(): Promise<void> {
    await Promise.all([...this.#nodes.values()].map(({ child }) => endChild(child)))
  }
}
