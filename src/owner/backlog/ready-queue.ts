/** What waits in memory, in order of position, and the room that is left there. */
import type { Limits } from '../../app/options.ts'
import { Deque } from '../../std/collections/deque.ts'
import type { CommandState } from '../command.ts'

/** Which commands to read from home. */
export interface ReadRange {
  readonly after: number
  readonly limit: number
  readonly bytesMax: number
}

export class ReadyQueue {
  readonly #limits: Pick<Limits, 'memoryCommandsMax' | 'memoryBytesMax'>
  readonly #commands = new Deque<CommandState>()
  #bytes = 0
  /** Position of the last command that came. */
  #lastPosition = 0

  constructor(limits: Pick<Limits, 'memoryCommandsMax' | 'memoryBytesMax'>) {
    this.#limits = limits
  }

  get length(): number {
    return this.#commands.length
  }

  /** For how many commands there is room; for none once their inputs have reached `memoryBytesMax`. */
  get freeCapacity(): number {
    return this.#bytes < this.#limits.memoryBytesMax ? Math.max(0, this.#limits.memoryCommandsMax - this.length) : 0
  }

  hasCapacity(bytes: number): boolean {
    return this.freeCapacity > 0 && this.#bytes + bytes <= this.#limits.memoryBytesMax
  }

  /** What there is room for of those that come next; null while memory is more than half full. */
  get nextRead(): ReadRange | null {
    const { memoryCommandsMax, memoryBytesMax } = this.#limits
    if (this.length * 2 > memoryCommandsMax || this.#bytes * 2 > memoryBytesMax) return null
    return { after: this.#lastPosition, limit: this.freeCapacity, bytesMax: memoryBytesMax - this.#bytes }
  }

  /** The lowest position that the next command of a batch can have. */
  get nextPosition(): number {
    return this.peek()?.entry.position ?? this.#lastPosition + 1
  }

  peek(): CommandState | undefined {
    return this.#commands.peek()
  }

  push(command: CommandState): void {
    this.#commands.push(command)
    this.#bytes += command.entry.input.length
    this.#lastPosition = command.entry.position
  }

  shift(): void {
    this.#bytes -= this.#commands.shift()?.entry.input.length ?? 0
  }

  /**
   * What came before these of their keys, and is here alone. It goes to home with
   * them: a next owner applies what it finds there before it hears of the rest.
   */
  unpersistedPredecessors(commands: readonly CommandState[]): CommandState[] {
    const lastPositionByKey = new Map<string, number>()
    for (const { stage, entry } of commands) {
      const { key, position } = entry
      if (stage === 'home' || stage === 'ready') lastPositionByKey.set(key, Math.max(position, lastPositionByKey.get(key) ?? 0))
    }
    const predecessors: CommandState[] = []
    // By index, since this comes with each batch while callers want 202: an iterator takes three times as long.
    for (let index = 0; lastPositionByKey.size > 0 && index < this.length; index++) {
      const command = this.#commands.at(index) as CommandState
      if (!command.inHome && command.entry.position < (lastPositionByKey.get(command.entry.key) ?? 0)) predecessors.push(command)
    }
    return predecessors
  }

  [Symbol.iterator](): Iterator<CommandState> {
    return this.#commands[Symbol.iterator]()
  }
}
