/**
 * Of the values that are set for one key, the last one that was called wins,
 * whatever each has to look up on its way to the store. So one is stored at a time,
 * and of those that come meanwhile only the last, which is then in force for all of
 * them: nobody waits for more than two.
 */
import { type Deferred, deferred } from '../../std/async/deferred.ts'

interface Write<Stored, End> {
  /** Whether it raises the floor; that holds also when a later write has taken its place. */
  readonly raises: boolean
  /** Rejects when there is nothing that could be stored. */
  store(): Promise<Stored>
  /** Makes it known everywhere. With null, only that whatever was there is old. */
  finish(stored: Stored | null): Promise<End>
}

interface Waiting<Stored, End> extends Write<Stored, End> {
  readonly end: Deferred<End | null>
  refused: boolean
}

interface Line<Stored, End> {
  /** Whether the write that is being stored raises the floor, and when it is over. */
  raises: boolean
  stored: Promise<void>
  next: Waiting<Stored, End> | null
}

export class LastWins<Stored, End> {
  /** By key, while one is being stored. */
  readonly #lines = new Map<string, Line<Stored, End>>()

  /**
   * When what is being stored now cannot land any more, for a change that must not be
   * undone by it. Null when there is nothing to wait for: two that raise the floor
   * (`raises`) may land in any order.
   */
  stored(key: string, raises: boolean): Promise<void> | null {
    const line = this.#lines.get(key)
    if (line === undefined || (raises && line.raises && line.next?.raises !== false)) return null
    return line.stored
  }

  /** Null when a later write has taken the place of this one, and is in force. */
  write(key: string, write: Write<Stored, End>): Promise<End | null> {
    const waiting = { ...write, end: deferred<End | null>(), refused: false }
    const line = this.#lines.get(key)
    if (line === undefined) {
      const own: Line<Stored, End> = { raises: write.raises, stored: Promise.resolve(), next: null }
      this.#lines.set(key, own)
      return this.#run(key, own, waiting)
    }
    const before = line.next
    line.next = waiting
    before?.end.resolve(
      waiting.end.promise.then(
        (end) => {
          // A floor is still to be raised; or the store has kept what it had, which the write without a version was to replace.
          const isLeft = before.raises ? !waiting.raises : waiting.raises && end === null
          return isLeft ? before.finish(null) : null
        },
        (error: unknown) => {
          if (!waiting.refused) throw error
          // Nothing took its place. Its value may be gone, but nothing older may stay.
          return before.finish(null)
        },
      ),
    )
    return waiting.end.promise
  }

  async #run(key: string, line: Line<Stored, End>, write: Waiting<Stored, End>): Promise<End | null> {
    const over = deferred<void>()
    line.raises = write.raises
    line.stored = over.promise
    let stored: Stored
    try {
      stored = await write.store()
    } catch (error) {
      write.refused = true
      throw error
    } finally {
      const { next } = line
      line.next = null
      if (next === null) this.#lines.delete(key)
      else next.end.resolve(this.#run(key, line, next))
      over.resolve()
    }
    return write.finish(stored)
  }
}
