/**
 * The nodes of the sale: one, or several that share a home in PostgreSQL. Each is
 * a process with a port of its own, and takes orders; the owner applies them.
 */
import type { NodeStatus } from '../../link/contract.ts'
import { pause } from '../../std/async/backoff.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import { requestNodeJson } from '../shell/node-requests.ts'
import type { Killable } from './node-killer.ts'
import { type NodeOptions, NodeProcess } from './node-process.ts'

/** Longest time for home to change its owner, in milliseconds. */
const failoverTimeoutMs = 30_000
const pollMs = 50

export class SaleNodes implements Killable {
  readonly all: readonly NodeProcess[]
  /** Kills that hit the owner. */
  ownersKilled = 0
  #kills = 0
  #killed: NodeProcess | null = null

  constructor(count: number, options: Omit<NodeOptions, 'name'>) {
    this.all = Array.from({ length: count }, (_, index) => new NodeProcess({ ...options, name: `node-${index + 1}` }))
  }

  get urls(): readonly string[] {
    return this.all.map(({ url }) => url)
  }

  /** Starts all; gives the milliseconds until they took commands. */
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

  /** What the nodes know of each other; empty while none of them answers. */
  async fetchStatuses(): Promise<readonly NodeStatus[]> {
    for (const node of this.all) {
      if (!node.running) continue
      const response = await requestAdmin<{ readonly nodes: readonly NodeStatus[] }>(node, 'GET', '/admin/nodes').catch(() => null)
      if (response !== null) return response.nodes
    }
    return []
  }

  /** Kills the owner and a node that stands by, in turn. */
  async kill(): Promise<void> {
    const owner = await this.#waitForOwner()
    const others = this.all.filter((node) => node !== owner)
    const standby = this.#kills % 2 === 1 ? others[(this.#kills >> 1) % others.length] : undefined
    this.#kills += 1
    if (standby === undefined) this.ownersKilled += 1
    this.#killed = standby ?? owner
    await this.#killed.kill()
  }

  /** Starts the one that was killed. */
  async start(): Promise<number> {
    return (await this.#killed?.start()) ?? 0
  }

  /** Lets a node want no new requests, and waits until another one owns home. */
  async drain(node: NodeProcess): Promise<void> {
    // Refused until the node has heard of another one that could take its place.
    await this.#pollUntil(`drain ${node.name}`, () =>
      requestAdmin<object>(node, 'POST', `/admin/nodes/${node.name}/drain`).catch((error: unknown) => {
        if (error instanceof CliError && error.code === 'node-alone') return null
        throw error
      }),
    )
    await this.#pollUntil(`take over from ${node.name}`, async () => ((await this.#waitForOwner()) === node ? null : true))
  }

  /** While home changes its owner this waits. */
  async #waitForOwner(): Promise<NodeProcess> {
    if (this.all.length === 1) return this.all[0] as NodeProcess
    return this.#pollUntil('take over home', async () => {
      const name = (await this.fetchStatuses()).find(({ owner, state }) => owner && state !== 'gone')?.name
      return this.all.find((node) => node.name === name && node.running) ?? null
    })
  }

  /** What `find` gives, as soon as that is not null. */
  async #pollUntil<Found>(action: string, find: () => Promise<Found | null>): Promise<Found> {
    const deadline = performance.now() + failoverTimeoutMs
    for (;;) {
      const found = await find()
      if (found !== null) return found
      if (performance.now() > deadline)
        throw new CliError(exitCodes.unavailable, 'node-failed', `No node could ${action} within ${failoverTimeoutMs / 1000} s.`)
      await pause(pollMs)
    }
  }
}

function requestAdmin<Result>({ url }: NodeProcess, method: 'GET' | 'POST', path: string): Promise<Result> {
  // The nodes have the token of this environment, too.
  return requestNodeJson<Result>({ url, adminToken: process.env['HEADRACE_ADMIN_TOKEN'] }, method, path)
}
