/**
 * Batches lock calls for etcd. All calls for a key that arrive while a transaction is in flight share the next
 * transaction, which is called a *round*. Each key has its own queue of pending calls.
 *
 *   waiting ──> in a round ──> resolved, or failed with its round
 *      └─ postponed ─┘ if the call must wait for the lock, and this client is not listening for notifications
 *
 * Invariants:
 * - No round waits for the client's inbox (`notifications.ts`) to open, or fails because it cannot be opened. Lock
 *   holders need no inbox.
 * - A postponed call stays ahead of the calls that arrived after it.
 */
import { detach } from '../../../std/async/detach.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { Coalescer } from '../../../std/async/coalescer.ts'
import type { StateChange } from './state-change.ts'
import type { LockStore } from './store.ts'
import type { EtcdLockNotifications } from './notifications.ts'

const callsMax = 50_000

/**
 * Applies one call to a lock's state. The function runs again after each compare-and-set conflict, and only the result
 * of its last run is valid. `mayBeDone` is true if the previous attempt may have been written, although etcd did not
 * confirm it (see `LockStore.change`).
 */
export type BatchedWork = (change: StateChange, mayBeDone: boolean, mayQueue: boolean) => 'answered' | 'must-listen'

interface Call {
  readonly operation: string
  readonly work: BatchedWork
  readonly done: PromiseWithResolvers<StateChange>
  /**
   * Once the inbox has opened, the call may queue for the lock. This is safe even if the inbox is lost later, because
   * all waiters then repeat their requests.
   */
  inboxState: 'unasked' | 'asked' | 'opened' | 'failed'
}

interface KeyQueue {
  calls: Call[]
  readonly coalescer: Coalescer
}

export class CallBatcher {
  readonly #store: LockStore
  readonly #notifications: EtcdLockNotifications
  readonly #queues = new Map<string, KeyQueue>()

  constructor(store: LockStore, notifications: EtcdLockNotifications) {
    this.#store = store
    this.#notifications = notifications
  }

  /** Adds `work` to the key's next round. Returns the change of the round that completed the call. */
  async run(operation: string, key: string, work: BatchedWork): Promise<StateChange> {
    const queue: KeyQueue = this.#queues.get(key) ?? { calls: [], coalescer: new Coalescer(() => this.#runBatch(key, queue)) }
    if (queue.calls.length >= callsMax)
      throw new HeadraceError('lock-queue-full', `${callsMax} calls for the lock ${JSON.stringify(key)} are already queued for etcd.`)
    this.#queues.set(key, queue)
    const done = Promise.withResolvers<StateChange>()
    queue.calls.push({ operation, work, done, inboxState: 'unasked' })
    queue.coalescer.trigger()
    return await done.promise
  }

  async #runBatch(key: string, queue: KeyQueue): Promise<void> {
    const calls = queue.calls.splice(0).filter(({ inboxState }) => inboxState !== 'failed')
    const [first] = calls
    const mayQueue = this.#notifications.isListening || first?.inboxState === 'opened'
    let postponed: Call[] = []
    try {
      if (first === undefined) return
      const change = await this.#store.change(first.operation, key, (attempt, mayBeDone) => {
        postponed = calls.filter(({ work }) => work(attempt, mayBeDone, mayQueue) === 'must-listen')
      })
      const unresolved = postponed.length === 0 ? null : new Set(postponed)
      for (const call of calls) if (unresolved?.has(call) !== true) call.done.resolve(change)
      if (unresolved !== null) this.#postpone(queue, postponed)
      // Serve the remaining waiters in another round. If that round fails, the waiters poll the engine themselves.
      if (change.isUnfinished) detach(this.run('serving a lock', key, serveWaiters).catch(() => {}))
    } catch (error) {
      for (const { done } of calls) done.reject(error)
    } finally {
      if (queue.calls.length === 0 && this.#queues.get(key) === queue) this.#queues.delete(key)
    }
  }

  #postpone(queue: KeyQueue, calls: readonly Call[]): void {
    queue.calls = [...calls, ...queue.calls]
    const needingInbox = calls.filter(({ inboxState }) => inboxState === 'unasked')
    for (const call of needingInbox) call.inboxState = 'asked'
    if (needingInbox.length > 0) detach(this.#openInbox(queue, needingInbox))
  }

  async #openInbox(queue: KeyQueue, calls: readonly Call[]): Promise<void> {
    try {
      await this.#notifications.open()
      for (const call of calls) call.inboxState = 'opened'
    } catch (error) {
      for (const call of calls) {
        call.inboxState = 'failed'
        call.done.reject(error)
      }
    }
    queue.coalescer.trigger()
  }
}

const serveWaiters: BatchedWork = (change) => {
  change.serveWaiters()
  return 'answered'
}
