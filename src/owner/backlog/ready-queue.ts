/** Holds the commands that wait in memory, in order of position, and tracks how much memory capacity is left. */
import type { Limits } from '../../app/options.ts'
import { Deque } from '../../std/collections/deque.ts'
import type { CommandState } from '../command-state.ts'

export interface ReadRange {
  readonly after: number
  readonly limit: number
  readonly bytesMax: number
}

export class ReadyQueue {
  readonly #limits: Pick<Limits, 'memoryCommandsMax' | 'memoryBytesMax'>
  readonly #commands = new Deque<CommandState>()
  #bytes = 0
  #lastPosition = 0

  constructor(limits: Pick<Limits, 'memoryCommandsMax' | 'memoryBytesMax'>) {
    this.#limits = limits
  }

  get length(): number {
    return this.#commands.length
  }

  /** The number of commands that can still be added. It is zero once the queued inputs have reached `memoryBytesMax`. */
  get freeCapacity(): number {
    return this.#bytes < this.#limits.memoryBytesMax ? Math.max(0, this.#limits.memoryCommandsMax - this.length) : 0
  }

  hasCapacity(bytes: number): boolean {
    return this.freeCapacity > 0 && this.#bytes + bytes <= this.#limits.memoryBytesMax
  }

  /** The range to read from home, limited to the free capacity. Null while the queue is more than half full. */
  get nextRead(): ReadRange | null {
    const { memoryCommandsMax, memoryBytesMax } = this.#limits
    if (this.length * 2 > memoryCommandsMax || this.#bytes * 2 > memoryBytesMax) return null
    return { after: this.#lastPosition, limit: this.freeCapacity, bytesMax: memoryBytesMax - this.#bytes }
  }

  /** A lower bound for the position of the next command that is taken into a batch. */
  get nextPosition(): number {
    return this.peek()?.entry.position ?? this.#lastPosition + 1
  }

  peek(index = 0): CommandState | undefined {
    return this.#commands.at(index)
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
   * Returns the commands that exist only in memory and come before one of the given commands with the same key. They
   * must be persisted together with the given commands, because a new owner applies the commands in home before it
   * receives the resent commands.
   */
  unpersistedPredecessors(commands: readonly CommandState[]): CommandState[] {
    const lastPositionByKey = new Map<string, number>()
    for (const { stage, entry } of commands) {
      const { key, position } = entry
      if (stage === 'home' || stage === 'ready') lastPositionByKey.set(key, Math.max(position, lastPositionByKey.get(key) ?? 0))
    }
    const predecessors: CommandState[] = []
    // An iterator takes three times as long, and this loop runs for every batch while callers request 202 responses.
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
