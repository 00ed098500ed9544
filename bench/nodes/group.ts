/** Three nodes on one PostgreSQL, and orders that come to all of them at a steady rate. */
import { randomUUID } from 'node:crypto'
import { join } from 'node:path'
import { setTimeout as pause } from 'node:timers/promises'
import type { Server } from '../../src/testing/servers/index.ts'
import { endChild, type Node, startNode } from '../embedded/child.ts'
import { childrenOf } from '../embedded/load.ts'
import { buyerOf } from '../embedded/shop.ts'

/** As GET /admin/nodes tells of it. */
interface ListedNode {
  readonly name: string
  readonly state: string
  readonly owner: boolean
}

const token = randomUUID()
const headers = { authorization: `Bearer ${token}` }

export class Group {
  readonly #nodes = new Map<string, Node>()
  readonly #directory: string
  readonly #server: Server

  private constructor(directory: string, server: Server) {
    this.#directory = directory
    this.#server = server
  }

  static async start(directory: string, server: Server): Promise<Group> {
    const group = new Group(directory, server)
    for (const name of ['a', 'b', 'c']) await group.startNode(name)
    return group
  }

  async startNode(name: string): Promise<void> {
    const environment = { BENCH_URL: this.#server.url, HEADRACE_NODE_NAME: name, HEADRACE_ADMIN_TOKEN: token }
    this.#nodes.set(name, await startNode(join(this.#directory, name), environment))
  }

  async #list(): Promise<readonly ListedNode[]> {
    for (const { url } of this.#nodes.values()) {
      const answer = await fetch(`${url}/admin/nodes`, { headers }).catch(() => null)
      if (answer?.ok === true) return ((await answer.json()) as { nodes: ListedNode[] }).nodes
    }
    return []
  }

  /** The names of the owner and of a standby, as soon as all nodes are there. */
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

  /** Kills the whole node, and starts it again. */
  async kill(name: string): Promise<void> {
    const pid = this.node(name).child.pid as number
    this.#nodes.delete(name)
    for (const each of [...childrenOf(pid), pid]) process.kill(each, 'SIGKILL')
    await pause(4_000)
    await this.startNode(name)
  }

  /** Lets another node be the owner. */
  async drain(name: string): Promise<void> {
    const { url } = this.node(name)
    for (const verb of ['drain', 'resume']) {
      await fetch(`${url}/admin/nodes/${name}/${verb}`, { method: 'POST', headers })
      await pause(2_000)
    }
  }

  /** Orders come to the nodes in turn until `change` has ended; who gets no outcome asks the next node. Resolves with the longest wait, in milliseconds. */
  async orders(perSecond: number, change: () => Promise<void>): Promise<{ readonly worstMs: number; readonly orders: number }> {
    const startedAt = performance.now()
    let ended = false
    let worstMs = 0
    const sent: Promise<void>[] = []
    const changing = pause(1_000)
      .then(change)
      .finally(() => {
        ended = true
      })
    while (!ended) {
      const due = ((performance.now() - startedAt) / 1_000) * perSecond
      while (sent.length < due) {
        const dueAt = startedAt + (sent.length * 1_000) / perSecond
        const answered = (): void => {
          worstMs = Math.max(worstMs, performance.now() - dueAt)
        }
        sent.push(this.#order(sent.length).then(answered))
      }
      await pause(2)
    }
    await changing
    await Promise.all(sent)
    return { worstMs, orders: sent.length }
  }

  async #order(number: number): Promise<void> {
    const options = {
      method: 'POST',
      headers: { 'content-type': 'application/json', 'idempotency-key': randomUUID() },
      body: JSON.stringify({ sku: 'hot', buyer: buyerOf(number), quantity: 1 }),
    }
    for (let turn = number; ; turn++) {
      const nodes = [...this.#nodes.values()]
      const { url } = nodes[turn % nodes.length] as Node
      const answer = await fetch(`${url}/commands/order.buy`, options).catch(() => null)
      await answer?.text().catch(() => null)
      if (answer?.status === 200) return
      await pause(10)
    }
  }

  async close(): Promise<void> {
    await Promise.all([...this.#nodes.values()].map(({ child }) => endChild(child)))
  }
}
