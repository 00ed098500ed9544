/**
 * The calls of one key that come while a transaction is on its way share the next one.
 *
 *   waiting ──> in a round ──> answered, or failed with its round
 *      └── put off ──┘ when it must queue and this client does not listen
 *
 * What must hold:
 * - No round waits for the inbox or fails with it: holders need none.
 * - A call that is put off stays in front of those that came after it.
 */
import { type Deferred, deferred } from '../../std/async/deferred.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Rounds } from '../../std/async/coalescer.ts'
import type { Change } from './state.ts'
import type { LockStore } from './store.ts'
import type { EtcdLockWake } from './notifications.ts'

/** Calls that wait for the next transaction of one key. */
const callsMax = 50_000

/** Runs again after each conflict; what it has found last is true. `mayBeDone` is that of `LockStore.change`. */
export type Work = (change: Change, mayBeDone: boolean, mayQueue: boolean) => 'answered' | 'must-listen'

interface Call {
  readonly what: string
  readonly work: Work
  readonly done: Deferred<Change>
  /** Of the inbox, for this call. One that is lost after it has opened tells a gap, so the call may queue all the same. */
  opening: 'unasked' | 'asked' | 'opened' | 'failed'
}

interface Lane {
  calls: Call[]
  readonly rounds: Rounds
}

export class Lanes {
  readonly #store: LockStore
  readonly #wake: EtcdLockWake
  readonly #lanes = new Map<string, Lane>()

  constructor(store: LockStore, wake: EtcdLockWake) {
    this.#store = store
    this.#wake = wake
  }

  /** Gives the change in which `work` was answered. */
  async run(what: string, key: string, work: Work): Promise<Change> {
    const lane: Lane = this.#lanes.get(key) ?? { calls: [], rounds: new Rounds(() => this.#round(key, lane)) }
    if (lane.calls.length >= callsMax)
      throw new HeadraceError('lock-queue-full', `${callsMax} calls for the lock ${JSON.stringify(key)} are already queued for etcd.`)
    this.#lanes.set(key, lane)
    const done = deferred<Change>()
    lane.calls.push({ what, work, done, opening: 'unasked' })
    lane.rounds.ask()
    return await done.promise
  }

  async #round(key: string, lane: Lane): Promise<void> {
    const calls = lane.calls.splice(0).filter(({ opening }) => opening !== 'failed')
    const [first] = calls
    const mayQueue = this.#wake.isListening || first?.opening === 'opened'
    let putOff: Call[] = []
    try {
      if (first === undefined) return
      const change = await this.#store.change(first.what, key, (tried, mayBeDone) => {
        putOff = calls.filter(({ work }) => work(tried, mayBeDone, mayQueue) === 'must-listen')
      })
      const unanswered = putOff.length === 0 ? null : new Set(putOff)
      for (const call of calls) if (unanswered?.has(call) !== true) call.done.resolve(change)
      if (unanswered !== null) this.#putOff(lane, putOff)
      // If that fails, the waiters that are left ask again by themselves.
      if (change.isUnfinished) detach(this.run('serving a lock', key, serve).catch(() => {}))
    } catch (error) {
      for (const { done } of calls) done.reject(error)
    } finally {
      if (lane.calls.length === 0 && this.#lanes.get(key) === lane) this.#lanes.delete(key)
    }
  }

  #putOff(lane: Lane, calls: readonly Call[]): void {
    lane.calls = [...calls, ...lane.calls]
    const unasked = calls.filter(({ opening }) => opening === 'unasked')
    for (const call of unasked) call.opening = 'asked'
    if (unasked.length > 0) detach(this.#open(lane, unasked))
  }

  async #open(lane: Lane, calls: readonly Call[]): Promise<void> {
    try {
      await this.#wake.open()
      for (const call of calls) call.opening = 'opened'
    } catch (error) {
      for (const call of calls) {
        call.opening = 'failed'
        call.done.reject(error)
      }
    }
    lane.rounds.ask()
  }
}

const serve: Work = (change) => {
  change.serve()
  return 'answered'
}
