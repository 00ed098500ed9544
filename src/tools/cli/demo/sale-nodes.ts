/**
 * Manages the nodes of the flash sale: either a single node, or several nodes that share a home database in PostgreSQL.
 * Each node is a separate process with its own port. All nodes accept orders, and the owner node applies them. With
 * partitions, each partition has its own owner.
 */
import type { NodeStatus } from '../../../link/contract.ts'
import { pause } from '../../../std/async/backoff.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import type { RemoteOptions } from '../shell/node-requests.ts'
import { remoteNodes } from '../shell/remote-inspections.ts'
import type { Killable } from './node-killer.ts'
import { type NodeOptions, NodeProcess } from './node-process.ts'

const failoverTimeoutMs = 30_000
const pollMs = 50

export class SaleNodes implements Killable {
  readonly all: readonly NodeProcess[]
  ownersKilled = 0
  readonly #partitions: number
  #kills = 0
  #killed: NodeProcess | null = null

  constructor(ports: readonly number[], partitions: number, options: Omit<NodeOptions, 'name' | 'port'>) {
    this.#partitions = partitions
    this.all = ports.map((port, index) => new NodeProcess({ ...options, port, name: `node-${index + 1}` }))
  }

  get urls(): readonly string[] {
    return this.all.map(({ url }) => url)
  }

  /** Starts all nodes. Resolves when they all accept commands, with the startup time in milliseconds. */
  async open(): Promise<number> {
    const startedAt = performance.now()
    const [first, ...others] = this.all
    await first?.start()
    await Promise.all(others.map((node) => node.start()))
    return performance.now() - startedAt
  }

  async close(): Promise<void> {
    await Promise.all(this.all.map((node) => node.stop()))
  }

  /** Returns the status of all nodes, as reported by the first node that responds. Returns an empty list if no node responds. */
  async fetchStatuses(): Promise<readonly NodeStatus[]> {
    for (const node of this.all) {
      if (!node.running) continue
      const response = await remoteNodes(adminAccess(node))
        .list()
        .catch(() => null)
      if (response !== null) return response.nodes
    }
    return []
  }

  /**
   * Returns the node that owns each partition, or an empty list if the app has no partitions. Partitions move one at a
   * time after a node has started, so this first waits up to `spreadMsMax` for them to be spread evenly.
   */
  async partitionOwners(spreadMsMax = 0): Promise<readonly NodeProcess[]> {
    if (this.#partitions === 1) return []
    for (const deadline = performance.now() + spreadMsMax; ; await pause(pollMs)) {
      const owners = await this.#waitForOwners()
      const counts = this.all.map((node) => owners.filter((owner) => owner === node).length)
      if (Math.max(...counts) - Math.min(...counts) <= 1 || performance.now() >= deadline) return owners
    }
  }

  /** Kills one node. Successive calls alternate between the owner and a standby node, or take the owner of each partition in turn. */
  async kill(): Promise<void> {
    const owners = await this.#waitForOwners()
    const owner = owners[this.#kills % owners.length] as NodeProcess
    const others = this.#partitions === 1 ? this.all.filter((node) => node !== owner) : []
    const standby = this.#kills % 2 === 1 ? others[(this.#kills >> 1) % others.length] : undefined
    this.#kills += 1
    if (standby === undefined) this.ownersKilled += 1
    this.#killed = standby ?? owner
    await this.#killed.kill()
  }

  /** Restarts the node that was killed most recently. */
  async start(): Promise<number> {
    return (await this.#killed?.start()) ?? 0
  }

  /** Marks a node as draining, so that it receives no new requests. Then waits until other nodes own everything. */
  async drain(node: NodeProcess): Promise<void> {
    // The drain request is refused until the node knows of another node that could replace it.
    await this.#pollUntil(`drain ${node.name}`, () =>
      remoteNodes(adminAccess(node))
        .act('drain', node.name)
        .catch((error: unknown) => {
          if (error instanceof CliError && error.code === 'node-alone') return null
          throw error
        }),
    )
    // Partitions move one at a time, and each move starts a process.
    await this.#pollUntil(
      `take over from ${node.name}`,
      async () => ((await this.#waitForOwners()).includes(node) ? null : true),
      failoverTimeoutMs * this.#partitions,
    )
  }

  /** Returns the owner of each partition, or the one owner of an app without partitions. During a failover, waits for the new owner. */
  async #waitForOwners(): Promise<readonly NodeProcess[]> {
    if (this.all.length === 1 && this.#partitions === 1) return this.all
    const action = this.#partitions === 1 ? 'take over home' : `report the owners of ${this.#partitions} partitions (SALE_PARTITIONS)`
    return this.#pollUntil(action, async () => {
      const statuses = (await this.fetchStatuses()).filter(({ owner, state }) => owner && state !== 'gone')
      const owners = Array.from({ length: this.#partitions }, (_, index) => {
        const name = statuses.find(({ partitions = [0] }) => partitions.includes(index))?.name
        return this.all.find((node) => node.name === name && node.running)
      })
      return owners.every((node) => node !== undefined) ? owners : null
    })
  }

  async #pollUntil<Found>(action: string, find: () => Promise<Found | null>, timeoutMs = failoverTimeoutMs): Promise<Found> {
    const deadline = performance.now() + timeoutMs
    for (;;) {
      const found = await find()
      if (found !== null) return found
      if (performance.now() > deadline)
        throw new CliError(exitCodes.unavailable, 'node-failed', `No node could ${action} within ${timeoutMs / 1000} s.`)
      await pause(pollMs)
    }
  }
}

/** The nodes inherit this process's environment, so they use the same admin token. */
export const adminAccess = ({ url }: NodeProcess): RemoteOptions => ({ url, adminToken: process.env['HEADRACE_ADMIN_TOKEN'] })
