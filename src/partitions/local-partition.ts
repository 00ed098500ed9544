/**
 * Watches the process that runs one partition on this node.
 *
 *   starting ──joined its home──> standby <──> owner ──stop()──> stopping
 *       │                            └── stalled ──┘
 *       └──> failed
 *
 * A process that has been restarted reports its new address with its next status, so a restart needs no state here.
 */
import { isDeepStrictEqual } from 'node:util'
import type { PartitionStatus, ProcessReport, ProcessState } from '../home/partition-contract.ts'
import type { Link, NodeAddress } from '../link/contract.ts'
import { detach } from '../std/async/detach.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { Wakeup } from '../std/async/wakeup.ts'
import { type HeadraceError, headraceErrorOf } from '../std/errors/errors.ts'
import type { PartitionProcess } from './contract.ts'

const pollMs = 200
const standbyPollMs = 25
/** A process counts as stalled after this long without a healthy status. An owner is replaced after the same time. */
const stalledAfterMs = 2_000
/** A process that has not joined its home after this long counts as stalled too. */
const startMsMax = 90_000

export interface LocalPartitionEvents {
  /** Called when the process has become the owner or a standby, or has a new address or epoch. */
  onChange(): void
  onFailure(error: HeadraceError): void
  /** Returns where the node serves HTTP. The address on which the process listens for other nodes may depend on it. */
  httpAddress?(): NodeAddress | null
}

export class LocalPartition {
  readonly index: number
  readonly path: string
  /** Null until the process has joined its home. */
  link: Link | null = null
  isLeaving = false
  readonly #process: PartitionProcess
  readonly #events: LocalPartitionEvents
  readonly #lifetime = new Lifetime()
  readonly #wakeup = new Wakeup()
  #status: PartitionStatus | null = null
  #healthyAt = performance.now()
  #isChosen = true
  #failure: HeadraceError | null = null

  constructor(index: number, process: PartitionProcess, events: LocalPartitionEvents) {
    this.index = index
    this.path = process.path
    this.#process = process
    this.#events = events
    detach(this.#watch().catch((error: unknown) => this.#fail(headraceErrorOf(error, 'app-failed'))))
    if (process.failure !== undefined) detach(process.failure.then((error) => this.#fail(error)))
  }

  get state(): ProcessState {
    if (this.#failure !== null) return 'failed'
    if (this.#lifetime.isClosed) return 'stopping'
    if (performance.now() - this.#healthyAt > (this.#status === null ? startMsMax : stalledAfterMs)) return 'stalled'
    if (this.#status === null) return 'starting'
    return this.#status.isOwner ? 'owner' : 'standby'
  }

  get report(): ProcessReport {
    const { epoch = 0, address, problem = null, backlog = 0, perSecond = 0 } = this.#status ?? {}
    const { index: partition, state } = this
    return { partition, state, epoch, ...(address && { address }), problem: this.#failure?.message ?? problem, backlog, perSecond }
  }

  /** True if placement has chosen this node for the partition. */
  set isChosen(isChosen: boolean) {
    if (isChosen !== this.#isChosen) this.#wakeup.wake()
    this.#isChosen = isChosen
  }

  /** Keeps the process from counting as stalled. While its database is unreachable, another process would do no better. */
  excuse(): void {
    this.#healthyAt = performance.now()
  }

  stop(withinMs: number): Promise<void> {
    return this.#lifetime.close(() => this.#process.stop(withinMs))
  }

  async #watch(): Promise<void> {
    const link = await this.#process.ready
    const { signal } = this.#lifetime
    this.link = link
    this.excuse()
    while (!signal.aborted) {
      // The request fails while the process is being restarted, and the process then counts as stalled after a while.
      const address = this.#events.httpAddress?.() ?? null
      const status = await link.operations.partitionStatus(this.#isChosen, this.isLeaving, address).catch(() => null)
      if (status !== null && !signal.aborted) this.#observe(status)
      await this.#wakeup.wait({ signal, ms: this.state === 'standby' ? standbyPollMs : pollMs })
    }
  }

  #observe(status: PartitionStatus): void {
    const [before, stateBefore] = [this.#status, this.state]
    this.#status = status
    if (status.isHealthy) this.excuse()
    if (this.state !== stateBefore || status.epoch !== before?.epoch || !isDeepStrictEqual(status.address, before.address))
      this.#events.onChange()
  }

  #fail(error: HeadraceError): void {
    if (this.#lifetime.isClosed || this.#failure !== null) return
    this.#failure = error
    this.#events.onFailure(error)
  }
}
