/**
 * Orders concurrent `set` calls for one key, so that the last call wins, however long each call takes to reach the
 * store.
 *
 * Only one write per key is sent to the store at a time. If several writes arrive in the meantime, only the last write
 * is sent, and it completes on behalf of all of them. So no caller waits for more than two writes.
 */

interface Write<Stored, End> {
  /** The key's floor must be raised even if a later write supersedes this write. */
  readonly raisesFloor: boolean
  /** Sends the value to the store. Rejects if no storable value could be produced. */
  store(): Promise<Stored>
  /** Announces the write to all nodes. If `stored` is null, this only invalidates the key's previous value. */
  finish(stored: Stored | null): Promise<End>
}

interface QueuedWrite<Stored, End> extends Write<Stored, End> {
  readonly result: PromiseWithResolvers<End | null>
  hasFailed: boolean
}

interface KeyWrites<Stored, End> {
  /** True if the write in progress raises the key's version floor. `whenStored` resolves when that write has finished. */
  raisesFloor: boolean
  whenStored: Promise<void>
  next: QueuedWrite<Stored, End> | null
}

export class LastWriteWins<Stored, End> {
  readonly #byKey = new Map<string, KeyWrites<Stored, End>>()

  /**
   * Resolves when the key's write in progress can no longer change the store. An invalidation waits for this, so that
   * the write cannot undo it. Returns null if there is no need to wait, for example if the write and the invalidation
   * both raise the floor, because they may then reach the store in any order.
   */
  whenStored(key: string, raisesFloor: boolean): Promise<void> | null {
    const writes = this.#byKey.get(key)
    if (writes === undefined || (raisesFloor && writes.raisesFloor && writes.next?.raisesFloor !== false)) return null
    return writes.whenStored
  }

  /** Runs or queues a write. Resolves to null if a later write has superseded this write and has taken effect. */
  write(key: string, write: Write<Stored, End>): Promise<End | null> {
    const queued = { ...write, result: Promise.withResolvers<End | null>(), hasFailed: false }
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
          // A superseded write must still invalidate the key in two cases:
          // - It raises the floor, and the later write does not.
          // - It has no version, and the store rejected the later write and kept the old value.
          const mustFinish = superseded.raisesFloor ? !queued.raisesFloor : queued.raisesFloor && result === null
          return mustFinish ? superseded.finish(null) : null
        },
        (error: unknown) => {
          if (!queued.hasFailed) throw error
          // The later write failed. The skipped value may be lost, but older values must still be invalidated.
          return superseded.finish(null)
        },
      ),
    )
    return queued.result.promise
  }

  async #run(key: string, writes: KeyWrites<Stored, End>, write: QueuedWrite<Stored, End>): Promise<End | null> {
    const done = Promise.withResolvers<void>()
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
