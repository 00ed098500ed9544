/**
 * Where lines of bulk requests wait for room. They come in as they stand, so
 * that lines of one key keep their order.
 */
import { Deque } from '../../std/collections/deque.ts'
import type { HeadraceError } from '../../std/errors/errors.ts'

/** Commands that wait here at once. Edges let fewer in, by their own limits. */
const commandsMax = 1_000_000

/** Refusals that concern one command, and no others behind it. */
export const isCommandSpecific = ({ code }: HeadraceError): boolean => code === 'key-blocked'

interface QueuedLine {
  readonly entry: { readonly id: string }
  /** When it came, on the monotonic clock. */
  readonly takenAt: number
}

export class BulkQueue<Line extends QueuedLine> {
  #commands = new Deque<Line>()
  /** How many wait under each id: whoever asks for one must not hold up the owner by a walk through all. */
  readonly #countById = new Map<string, number>()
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

  push(command: Line): void {
    const { id } = command.entry
    this.#commands.push(command)
    this.#countById.set(id, (this.#countById.get(id) ?? 0) + 1)
  }

  /** Gives away those for whom there is room, and with a refusal those that have waited for too long. */
  drain(refusalOf: (command: Line) => HeadraceError | null, onDequeue: (command: Line, refusal: HeadraceError | null) => void): void {
    for (let next = this.#commands.peek(); next !== undefined; next = this.#commands.peek()) {
      const refusal = refusalOf(next)
      const hasTimedOut = performance.now() - next.takenAt > this.#waitMsMax
      if (refusal !== null && !isCommandSpecific(refusal) && !hasTimedOut) return
      this.#commands.shift()
      const { id } = next.entry
      const others = (this.#countById.get(id) ?? 1) - 1
      if (others === 0) this.#countById.delete(id)
      else this.#countById.set(id, others)
      onDequeue(next, refusal)
    }
  }

  /** Gives away everybody who waits here. */
  clear(): Line[] {
    const commands = [...this.#commands]
    this.#commands = new Deque()
    this.#countById.clear()
    return commands
  }
}
