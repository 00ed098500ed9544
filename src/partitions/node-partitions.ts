/**
 * Carries out this node's part of the placement: starts and stops the processes of its partitions, announces them, and
 * derives the routes to all owners from the announcements.
 */
import { randomUUID } from 'node:crypto'
import type { Announcement } from '../home/partition-contract.ts'
import type { Route, Routes } from '../link/partition-contract.ts'
import { backoffMs } from '../std/async/backoff.ts'
import { detach } from '../std/async/detach.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { notify } from '../std/diagnostics.ts'
import type { HeadraceError } from '../std/errors/errors.ts'
import type { LiveNode, Membership, PartitionLaunch, PartitionProcess } from './contract.ts'
import { LocalPartition } from './local-partition.ts'
import { ownerOf, place } from './placement.ts'

/** After its process has failed, this node leaves a partition to other nodes for a time within these bounds. */
const retryBaseMs = 2_000
const retryMaxMs = 60_000

export interface NodePartitionsDependencies {
  readonly app: string
  readonly name: string
  readonly commands: readonly string[]
  readonly queries: readonly string[]
  readonly stopTimeoutMs: number
  readonly membership: Membership
  readonly start: (launch: Pick<PartitionLaunch, 'partition' | 'key'>) => PartitionProcess
  readonly onChange: () => void
  /** Returns true if the failure of a process is the end of the node. */
  readonly onFailure: (error: HeadraceError) => boolean
}

export class NodePartitions {
  /** This node, followed by the other live nodes, at the time of the last `update`. */
  nodes: readonly LiveNode[] = []
  isMoving = false
  /** When the stop begins to count, by `performance.now()`. Until then the node takes partitions that no other node can run. */
  leavesAt: number | null = null
  readonly #dependencies: NodePartitionsDependencies
  readonly #life = randomUUID()
  readonly #lifetime = new Lifetime()
  readonly #local = new Map<number, LocalPartition>()
  /** The number of consecutive failures of each partition's process on this node. */
  readonly #failures = new Map<number, number>()
  #generation = 0
  #sequence = 0
  #owners: readonly (Route | null)[] = []

  constructor(dependencies: NodePartitionsDependencies) {
    this.#dependencies = dependencies
  }

  get local(): LocalPartition[] {
    return [...this.#local.values()]
  }

  announcement(): Announcement {
    const { joined, unreachable, isDraining } = this.#dependencies.membership.self
    const { leavesAt } = this
    return {
      life: this.#life,
      sequence: ++this.#sequence,
      joined,
      generation: this.#generation,
      mode: leavesAt !== null && performance.now() >= leavesAt ? 'leaving' : isDraining || leavesAt !== null ? 'draining' : 'ready',
      unreachable,
      processes: this.local.map(({ report }) => report),
    }
  }

  /** Acts on the latest announcements, and returns the routes that follow from them. */
  update(): Omit<Routes, 'version'> {
    const { name, commands, queries, membership } = this.#dependencies
    const { generation, count, rules } = membership.layout
    if (generation !== this.#generation || count !== this.#owners.length) {
      for (const local of this.local) this.#stop(local)
      this.#local.clear()
      this.#owners = []
      this.#generation = generation
    }
    for (const local of this.#local.values()) if (!membership.isSteady(local.index)) local.excuse()
    const others = membership.others.map((node) => (node.generation === generation ? node : { ...node, processes: [], unreachable: [] }))
    this.nodes = [{ ...this.announcement(), name, commands, queries, isProven: true }, ...others]
    const { chosen, isMoving } = place(count, this.nodes)
    this.isMoving = isMoving
    if (!this.#lifetime.isClosed) for (const [index, node] of chosen.entries()) this.#carryOut(index, node)
    // A route stays until there is a better one, because an owner may go on working while its node's heartbeats are late.
    this.#owners = chosen.map((_, index) => this.#routeTo(index) ?? this.#owners[index] ?? null)
    return { generation, count, rules, commands: [...new Set(this.nodes.flatMap((node) => node.commands))].sort(), owners: this.#owners }
  }

  #carryOut(index: number, chosen: string | null): void {
    const { name, membership } = this.#dependencies
    const local = this.#local.get(index)
    if (local === undefined) {
      if (chosen === name && membership.isSteady(index)) this.#start(index)
      return
    }
    local.isChosen = chosen === name
    local.isLeaving = this.nodes[0]?.mode === 'leaving'
    const { state } = local
    if (state === 'owner') this.#failures.delete(index)
    const isSpare = state === 'starting' || state === 'standby' || state === 'stalled'
    if (isSpare && chosen !== name && ownerOf(index, this.nodes)?.node.name === chosen) this.#stop(local)
  }

  #start(index: number): void {
    const { membership, start } = this.#dependencies
    const process = start({ partition: membership.partition(index), key: membership.keyOf(this.#life) })
    const local: LocalPartition = new LocalPartition(index, process, {
      onChange: () => this.#changed(),
      onFailure: (error) => this.#failed(local, error),
      httpAddress: () => membership.httpAddress ?? null,
    })
    this.#local.set(index, local)
    membership.announce()
  }

  #stop(local: LocalPartition, withinMs = this.#dependencies.stopTimeoutMs): void {
    const forget = (): void => {
      if (this.#local.get(local.index) === local) this.#local.delete(local.index)
      this.#changed()
    }
    detach(this.#lifetime.track(local.stop(withinMs).finally(forget)))
  }

  #changed(): void {
    this.#dependencies.onChange()
    this.#dependencies.membership.announce()
  }

  #failed(local: LocalPartition, error: HeadraceError): void {
    const { app, onFailure } = this.#dependencies
    const { index } = local
    if (onFailure(error)) return
    const failures = this.#failures.get(index) ?? 0
    this.#failures.set(index, failures + 1)
    const message = `Partition ${index} cannot run on this node: ${error.message}`
    notify(app, 'error', message, { partition: index })
    this.#lifetime.after(backoffMs(failures, retryBaseMs, retryMaxMs), 'idle', () => this.#stop(local))
    this.#changed()
  }

  #routeTo(index: number): Route | undefined {
    const { node, process } = ownerOf(index, this.nodes) ?? {}
    const local = this.#local.get(index)
    if (local !== undefined && node === this.nodes[0]) return { path: local.path }
    if (node?.isProven !== true || process?.address === undefined) return undefined
    return { ...process.address, key: this.#dependencies.membership.keyOf(node.life) }
  }

  close(withinMs: number): Promise<void> {
    return this.#lifetime.close(() => {
      for (const local of this.local) this.#stop(local, withinMs)
      return this.#lifetime.settled()
    })
  }
}
