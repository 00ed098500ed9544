/**
 * Queues the lines (commands) of bulk requests until the owner has capacity for them. Lines are admitted in their order
 * of arrival, so that lines with the same key keep their order.
 */
import { adjustCount } from '../../std/collections/adjust-count.ts'
import { Deque } from '../../std/collections/deque.ts'
import { HeadraceError } from '../../std/errors/errors.ts'

/** Edges normally enforce their own lower limits first. */
const commandsMax = 1_000_000

export const bulkQueueFullError = new HeadraceError('queue-slow', undefined, { retryAfterMs: 1_000 })

/** After 'queue-full', unlike 'queue-slow', the owner looks up the id. So a repeated request still gets its outcome. */
const behindBulkError = new HeadraceError(
  'queue-full',
  'Earlier commands for this key are waiting for capacity. Send the command again after the pause.',
  { retryAfterMs: 1_000 },
)

/** Returns true if a refusal applies only to this command, and not to the commands queued behind it. */
export const isCommandSpecific = ({ code }: HeadraceError): boolean => code === 'key-blocked'

interface QueuedLine {
  readonly entry: { readonly id: string; readonly key: string }
  /** When the line arrived, on the monotonic clock. */
  readonly takenAt: number
}

export class BulkQueue<Line extends QueuedLine> {
  #commands = new Deque<Line>()
  /** With this index, a lookup by id does not block the owner by scanning the whole queue. */
  readonly #countById = new Map<string, number>()
  readonly #countByKey = new Map<string, number>()
  readonly #waitMsMax: number

  constructor(waitMsMax: number) {
    this.#waitMsMax = waitMsMax
  }

  get isEmpty(): boolean {
    return this.#commands.length === 0
  }

  get isFull(): boolean {
    return this.#commands.length >= commandsMax
  }

  has(id: string): boolean {
    return this.#countById.has(id)
  }

  /** Throws 'queue-full' if lines with this key are waiting. */
  refuseOvertaking(key: string): void {
    if (!this.isEmpty && this.#countByKey.has(key)) throw behindBulkError
  }

  push(command: Line): void {
    this.#commands.push(command)
    this.#count(command, 1)
  }

  /**
   * Dequeues the commands for which there is capacity, in order. A command is dequeued with its refusal if it has
   * waited too long, or if the refusal applies only to this command.
   */
  drain(refusalOf: (command: Line) => HeadraceError | null, onDequeue: (command: Line, refusal: HeadraceError | null) => void): void {
    for (let next = this.#commands.peek(); next !== undefined; next = this.#commands.peek()) {
      const refusal = refusalOf(next)
      const hasTimedOut = performance.now() - next.takenAt > this.#waitMsMax
      if (refusal !== null && !isCommandSpecific(refusal) && !hasTimedOut) return
      this.#commands.shift()
      this.#count(next, -1)
      onDequeue(next, refusal)
    }
  }

  clear(): Line[] {
    const commands = [...this.#commands]
    this.#commands = new Deque()
    this.#countById.clear()
    this.#countByKey.clear()
    return commands
  }

  #count({ entry }: Line, change: 1 | -1): void {
    adjustCount(this.#countById, entry.id, change)
    adjustCount(this.#countByKey, entry.key, change)
  }
}
