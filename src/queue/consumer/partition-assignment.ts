/**
 * How the consumers of a group share its ordered partitions, when all that each
 * of them knows is how many they are.
 *
 * Of p partitions and c consumers, everybody may have p/c, rounded down, of the
 * first c·⌊p/c⌋ partitions, and one of the rest. So all partitions are taken, no
 * two shares differ by more than one, and nobody has to lead.
 */
import { sharedPartition } from '../contract.ts'

export class PartitionAssignment {
  readonly #perConsumer: number
  readonly #firstRemainder: number

  constructor(partitions: number, consumers: number) {
    this.#perConsumer = Math.floor(partitions / consumers)
    this.#firstRemainder = this.#perConsumer * consumers
  }

  /** Whether a consumer that has these partitions may take one more. */
  allows(held: readonly number[], partition: number): boolean {
    const isRemainder = partition >= this.#firstRemainder
    const sameKind = held.filter((each) => each !== sharedPartition && each >= this.#firstRemainder === isRemainder)
    return sameKind.length < (isRemainder ? 1 : this.#perConsumer)
  }

  /** The partitions to give back, of those held; the first ones are kept. */
  excess(held: readonly number[]): number[] {
    const retained: number[] = []
    const surplus: number[] = []
    for (const partition of held) (partition === sharedPartition || this.allows(retained, partition) ? retained : surplus).push(partition)
    return surplus
  }
}
