/**
 * How the consumers of a group share its ordered partitions, when all that each
 * of them knows is how many they are.
 *
 * Of p partitions and c consumers, everybody may have p/c, rounded down, of the
 * first c·⌊p/c⌋ partitions, and one of the rest. So all partitions are taken, no
 * two shares differ by more than one, and nobody has to lead.
 */
import { sharedPartition } from '../contract.ts'

export class Share {
  readonly #each: number
  readonly #firstSpare: number

  constructor(partitions: number, consumers: number) {
    this.#each = Math.floor(partitions / consumers)
    this.#firstSpare = this.#each * consumers
  }

  /** Whether a consumer that has these partitions may take one more. */
  allows(held: readonly number[], partition: number): boolean {
    const isSpare = partition >= this.#firstSpare
    const alike = held.filter((each) => each !== sharedPartition && each >= this.#firstSpare === isSpare)
    return alike.length < (isSpare ? 1 : this.#each)
  }

  /** The partitions to give back, of those held; the first ones are kept. */
  excess(held: readonly number[]): number[] {
    const kept: number[] = []
    const left: number[] = []
    for (const partition of held) (partition === sharedPartition || this.allows(kept, partition) ? kept : left).push(partition)
    return left
  }
}
