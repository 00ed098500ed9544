/**
 * Of the values that are set for one key, the last one that was called wins,
 * whatever each has to look up on its way to the store. So one is stored at a time,
 * and of those that come meanwhile only the last, which is then in force for all of
 * them: nobody waits for more than two.
 */
import { type Deferred, deferred } from '../../std/async/deferred.ts'

interface Write<Stored, End> {
  /** Whether it raises the floor; that holds also when a later write has taken its place. */
  readonly raisesFloor: boolean
  /** Rejects when there is nothing that could be stored. */
  store(): Promise<Stored>
  /** Makes it known everywhere. With null, only that whatever was there is old. */
  finish(stored: Stored | null): Promise<End>
}

interface QueuedWrite<Stored, End> extends Write<Stored, End> {
  readonly result: Deferred<End | null>
  hasFailed: boolean
}

interface KeyWrites<Stored, End> {
  /** Whether the write that is being stored raises the floor, and when it is over. */
  raisesFloor: boolean
  whenStored: Promise<void>
  next: QueuedWrite<Stored, End> | null
}

export class LastWriteWins<Stored, End> {
  /** By key, while one is being stored. */
  readonly #byKey = new Map<string, KeyWrites<Stored, End>>()

  /**
   * When what is being stored now cannot land any more, for a change that must not be
   * undone by it. Null when there is nothing to wait for: two that raise the floor
   * (`raisesFloor`) may land in any order.
   */
  whenStored(key: string, raisesFloor: boolean): Promise<void> | null {
    const writes = this.#byKey.get(key)
    if (writes === undefined || (raisesFloor && writes.raisesFloor && writes.next?.raisesFloor !== false)) return null
    return writes.whenStored
  }

  /** Null when a later write has taken the place of this one, and is in force. */
  write(key: string, write: Write<Stored, End>): Promise<End | null> {
    const queued = { ...write, result: deferred<End | null>(), hasFailed: false }
    const writes = this.#byKey.get(key)
    if (writes === undefined) {
      const created: KeyWrites<Stored, End> = { raisesFloor: write.raisesFloor, whenStored: Promise.resolve(), next: null }
      this.#byKey.set(key, created)
      return this.#run(key, created, queued)
    }
    const superseded = writes.next
    writes.next = queued
    superseded?.result.resolve(
      queued.result.promise.then(
        (result) => {
          // A floor is still to be raised; or the store has kept what it had, which the write without a version was to replace.
          const mustFinish = superseded.raisesFloor ? !queued.raisesFloor : queued.raisesFloor && result === null
          return mustFinish ? superseded.finish(null) : null
        },
        (error: unknown) => {
          if (!queued.hasFailed) throw error
          // Nothing took its place. Its value may be gone, but nothing older may stay.
          return superseded.finish(null)
        },
      ),
    )
    return queued.result.promise
  }

  async #run(key: string, writes: KeyWrites<Stored, End>, write: QueuedWrite<Stored, End>): Promise<End | null> {
    const done = deferred<void>()
    writes.raisesFloor = write.raisesFloor
    writes.whenStored = done.promise
    let stored: Stored
    try {
      stored = await write.store()
    } catch (error) {
      write.hasFailed = true
      throw error
    } finally {
      const { next } = writes
      writes.next = null
      if (next === null) this.#byKey.delete(key)
      else next.result.resolve(this.#run(key, writes, next))
      done.resolve()
    }
    return write.finish(stored)
  }
}
