/**
 * Moves follow-ups from one partition to another, exactly once and in order.
 *
 *   1 The sender stores the follow-up in the commit of its cause, in a lane for the target partition.
 *   2 The sender passes the rows of that lane to the target's owner, one page at a time, until it gets a confirmation.
 *   3 The target stores the rows as its own follow-ups. The same commit records the *mark* of the last row. The target
 *     skips every row up to that mark, so a page may arrive any number of times, and any time later.
 *   4 After the confirmation, the sender's next commit deletes its rows.
 *
 * A mark is the row's `term` and number. The number alone would not do, because a sender whose home has lost commits
 * uses numbers again. The term is the time at which the sender's owner started, or the stored term if that is later.
 * So marks increase whatever the clocks show, and they also increase after lost commits if the clocks are about right.
 */
import type { Definition } from '../../app/definition.ts'
import { applyLane, isOutgoingLane, outgoingLane, type StoredFollowUp } from '../../home/follow-up-contract.ts'
import type { Partition, PartitionLogState } from '../../home/partition-contract.ts'
import type { FollowUpPage } from '../../link/partition-contract.ts'
import { detach } from '../../std/async/detach.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { retry } from '../../std/async/retry.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { CommitPlan } from './commit-plan.ts'
import { sizeOf } from './due-queue.ts'
import type { LoadedFollowUps } from './loaded-follow-ups.ts'
import { laneOf } from './send.ts'

/** The row that reaches the size limit is the last one of its page. */
const pageRowsMax = 512
const pageBytesMax = 1024 ** 2
const retryBaseMs = 20
const retryMaxMs = 1_000

export type Mark = readonly [term: number, number: number]

/** The state that a partition's home stores as the text of `Home.positions`. */
export interface ExchangeState {
  /** The partition that the home belongs to, such as '2 of 4'. */
  readonly partition: string
  readonly term: number
  /** The mark of the last follow-up that was received from each partition. */
  readonly received: Readonly<Record<number, Mark>>
  /** Absent until the partition has connected to a log. */
  readonly log?: PartitionLogState | undefined
}

export function initialState({ index, count }: Pick<Partition, 'index' | 'count'>): ExchangeState {
  return { partition: `${index} of ${count}`, term: 0, received: {} }
}

export const isAfterMark = ({ term = 0, number }: StoredFollowUp, [markTerm, markNumber]: Mark = [0, 0]): boolean =>
  term > markTerm || (term === markTerm && number > markNumber)

export function asReceived({ term: _, ...row }: StoredFollowUp, commands: Definition['commands']): StoredFollowUp {
  const command = commands.get(row.command)
  const lane = command === undefined || row.failure !== undefined ? applyLane : laneOf(command)
  return { ...row, lane, due: row.dueAt > (row.storedAt ?? 0) ? row.dueAt : 0 }
}

export interface CrossPartitionDependencies {
  readonly commands: Definition['commands']
  readonly partition: Partition
  readonly loaded: LoadedFollowUps
  readonly lifetime: Lifetime
  /** Resolves when the target partition has committed the page. */
  readonly deliver: (page: FollowUpPage) => Promise<void>
  /** Called when there is something to commit or to read. */
  readonly wake: () => void
}

export class CrossPartition {
  /** The log's part of the stored state. The command log replaces it after each commit that has changed it. */
  log: PartitionLogState | undefined
  readonly #dependencies: CrossPartitionDependencies
  /** The state as the last commit has left it, with the term of this owner. */
  #state: Omit<ExchangeState, 'log'>
  /** The state as the most recently planned commit would leave it. */
  #planned: Omit<ExchangeState, 'log'>
  #isStateStored = false
  readonly #incoming = new Map<FollowUpPage, PromiseWithResolvers<void>>()
  readonly #busyTargets = new Set<number>()
  /** The numbers of the rows that their targets have confirmed. */
  readonly #delivered: number[] = []

  /** Throws 'data-diverged' if home belongs to another partition. */
  constructor(dependencies: CrossPartitionDependencies, storedText: string | null, now: number) {
    const { partition, lifetime } = dependencies
    const initial = initialState(partition)
    const { log, ...stored } = storedText === null ? initial : (JSON.parse(storedText) as ExchangeState)
    if (stored.partition !== initial.partition)
      throw new HeadraceError(
        'data-diverged',
        `The home of partition ${initial.partition} holds partition ${stored.partition}. Put it back in its place.`,
      )
    this.#dependencies = dependencies
    this.#state = { ...stored, term: Math.max(stored.term, now) }
    this.#planned = this.#state
    this.log = log
    lifetime.onClose(() => {
      for (const confirmation of this.#incoming.values()) confirmation.reject(new HeadraceError('stopping'))
      this.#incoming.clear()
    })
  }

  get needsCommit(): boolean {
    return !this.#isStateStored || this.#incoming.size > 0 || this.#delivered.length > 0
  }

  get isDelivering(): boolean {
    return this.#busyTargets.size > 0
  }

  /** Resolves when a commit has stored the page. Throws 'stopping', or 'not-ready' while the count of partitions is changing. */
  async receive(page: FollowUpPage): Promise<void> {
    const { partition, lifetime, wake } = this.#dependencies
    if (lifetime.isClosed) throw new HeadraceError('stopping')
    if (page.generation !== partition.generation || page.to !== partition.index) throw new HeadraceError('not-ready')
    const confirmation = Promise.withResolvers<void>()
    this.#incoming.set(page, confirmation)
    wake()
    return confirmation.promise
  }

  /** Adds the received pages and the deletions to a commit, after everything that it sends. Returns the function to call after the commit. */
  plan(plan: CommitPlan): () => void {
    const deletedCount = this.#delivered.length
    for (const number of this.#delivered) plan.delete(number)
    for (const { row } of plan.waiting.values()) if (isOutgoingLane(row.lane)) Object.assign(row, { term: this.#state.term })
    const pages = [...this.#incoming.keys()]
    const state = pages.length === 0 ? this.#state : { ...this.#state, received: this.#addPages(plan, pages) }
    this.#planned = state
    if (pages.length > 0 || !this.#isStateStored) plan.positions = this.textWith(this.log)
    return () => {
      this.#state = state
      this.#isStateStored = true
      this.#delivered.splice(0, deletedCount)
      if (pages.length > 0) crashPoint('partition.after-receive')
      for (const page of pages) {
        this.#incoming.get(page)?.resolve()
        this.#incoming.delete(page)
      }
    }
  }

  /** Returns the text that a commit must store if it also stores `log`. Call this after the `plan` of that commit. */
  textWith(log: PartitionLogState | undefined): string {
    return JSON.stringify({ ...this.#planned, log })
  }

  #addPages(plan: CommitPlan, pages: readonly FollowUpPage[]): ExchangeState['received'] {
    const received = { ...this.#state.received }
    for (const { from, rows } of pages)
      for (const row of rows) {
        if (!isAfterMark(row, received[from])) continue
        received[from] = [row.term ?? 0, row.number]
        plan.send({ cancel: [], followUps: [{ row: asReceived(row, this.#dependencies.commands), checked: null }] })
      }
    return received
  }

  /** Sends the next page to each target that has rows in memory, and that has confirmed its previous page. */
  send(): void {
    const { partition, loaded, lifetime } = this.#dependencies
    for (let to = 0; to < partition.count && !lifetime.isClosed; to++) {
      const queue = loaded.queuePairs.get(outgoingLane(to))?.immediate
      if (queue === undefined || queue.size === 0 || this.#busyTargets.has(to)) continue
      const rows: StoredFollowUp[] = []
      let bytes = 0
      for (const { row } of queue.values()) {
        loaded.setStage(row, 'forwarding')
        bytes += sizeOf(row)
        if (rows.push(row) === pageRowsMax || bytes >= pageBytesMax) break
      }
      this.#busyTargets.add(to)
      detach(this.#deliver({ generation: partition.generation, from: partition.index, to, rows }))
    }
  }

  async #deliver(page: FollowUpPage): Promise<void> {
    const { lifetime, deliver, wake } = this.#dependencies
    crashPoint('partition.before-deliver')
    try {
      await retry(() => deliver(page), { shouldRetry: () => true, signal: lifetime.signal, baseMs: retryBaseMs, maxMs: retryMaxMs })
    } catch {
      // The owner has stopped. The next owner sends the rows again.
      return
    }
    crashPoint('partition.after-deliver')
    for (const { number } of page.rows) this.#delivered.push(number)
    this.#busyTargets.delete(page.to)
    this.send()
    wake()
  }
}
